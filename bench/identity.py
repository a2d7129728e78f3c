"""Benchmark of logins, token validations and offline verifications per second.

Keystone is measured too, if it is available. Logins and validations use HTTP against a running
service, with full responses including the catalog.

Offline verification is the check that other services perform, without HTTP or a lookup. It runs in
this process and verifies each token once, so that no cache applies.
"""

from __future__ import annotations

import gc
import itertools
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from bench.load import LoadStats, run
from bench.processes import cpu_seconds, memory_bytes
from bench.quantile import percentiles_ms
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.revocation import USER, Revocation, RevocationList
from core.auth.token import NONCE_BYTES, encrypt_identity, key_of
from core.env import Env
from ringstack.object_client.connection import Failed, Pool, Response

OFFLINE_COUNT = 40_000
REVOCATIONS = 1_000


class Account(NamedTuple):
    """An identity service and the credentials for it. `url` is the base URL, without `/v3`."""

    name: str
    url: str
    user: str
    password: str
    project: str
    pids: list[int]


class Figure(NamedTuple):
    """The result of one case on one service."""

    service: str
    case: str
    rate: float
    p50_ms: float
    p99_ms: float
    errors: int
    cpu_share: float  # Average number of cores in use.

    def to_json(self) -> dict[str, Any]:
        """Return the figure as `--json` prints it."""
        return self._asdict()


def login_body(account: Account) -> bytes:
    """Return the body of a project-scoped password login."""
    domain = {"id": "default"}
    user = {"name": account.user, "domain": domain, "password": account.password}
    return json.dumps(
        {
            "auth": {
                "identity": {"methods": ["password"], "password": {"user": user}},
                "scope": {"project": {"name": account.project, "domain": domain}},
            }
        }
    ).encode()


class Client:
    """A client that logs in and validates tokens at one service."""

    def __init__(self, account: Account) -> None:
        self._pool = Pool(account.url)
        path = account.url.partition("//")[2].partition("/")[2]
        self._path = f"/{path}/v3/auth/tokens" if path else "/v3/auth/tokens"
        self._body = login_body(account)
        self._login_head = (
            f"POST {self._path} HTTP/1.1\r\nHost: {self._pool.host}\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(self._body)}\r\n\r\n"
        ).encode()

    async def login(self, number: int) -> Response:
        """Send one login request."""
        del number
        return await self._pool.exchange(self._login_head, self._body)

    async def tokens(self, count: int) -> list[str]:
        """Obtain `count` new tokens, or raise Failed."""
        responses = [await self.login(number) for number in range(count)]
        return [response.expect(201).fields["x-subject-token"] for response in responses]

    def validation(self, tokens: list[str]) -> Callable[[int], Any]:
        """Return a load action that sends validation requests, cycling through `tokens`.

        Each request uses one token as both `X-Auth-Token` and `X-Subject-Token`.
        """
        heads = [
            (
                f"GET {self._path} HTTP/1.1\r\nHost: {self._pool.host}\r\n"
                f"X-Auth-Token: {token}\r\nX-Subject-Token: {token}\r\n\r\n"
            ).encode()
            for token in tokens
        ]

        async def action(number: int) -> Response:
            return await self._pool.exchange(heads[number % len(heads)])

        return action

    def close(self) -> None:
        """Close the connections."""
        self._pool.close()


def status_is(expected: int) -> Callable[[int, Response], str | None]:
    """Return a check that accepts only responses with the `expected` status."""

    def check(number: int, response: Response) -> str | None:
        del number
        return None if response.status == expected else f"status {response.status}"

    return check


async def measure(account: Account, *, seconds: float, connections: int) -> list[Figure]:
    """Measure logins and validations at one service.

    Raises:
        Failed: No request succeeds.
    """
    client = Client(account)
    try:
        tokens = await client.tokens(8)
        cases = (
            ("log-in", client.login, 201),
            ("validation", client.validation(tokens), 200),
        )
        figures = []
        for case, action, status in cases:
            await run(
                action,
                status_is(status),
                iter(range(connections)),
                connections=connections,
                seconds=1,
            )
            cpu = cpu_seconds(account.pids)
            stats = await run(
                action,
                status_is(status),
                itertools.count(),
                connections=connections,
                seconds=seconds,
            )
            used = (cpu_seconds(account.pids) - cpu) / stats.seconds
            figures.append(make_figure(account.name, case, stats, used))
    finally:
        client.close()
    if not any(result.rate for result in figures):
        raise Failed("NoAnswers", f"{account.name} returned no successful response")
    return figures


def make_figure(service: str, case: str, stats: LoadStats, cpu_share: float) -> Figure:
    """Summarize the statistics of a load run as a Figure: rate, p50, p99 and error count."""
    p50_ms, p99_ms = percentiles_ms(stats.latencies)
    return Figure(service, case, stats.rate, p50_ms, p99_ms, sum(stats.errors.values()), cpu_share)


class _MemoryKeyring(Keyring):
    """An in-memory keyring with one key."""

    def __init__(self, secret: bytes) -> None:
        super().__init__(Path("/nonexistent"))
        self.key = key_of(secret)
        self.keys = {self.key.fingerprint: self.key}


def measure_offline(env: Env, count: int = OFFLINE_COUNT) -> list[Figure]:
    """Measure offline verification in this process, on one core.

    One case verifies `count` distinct tokens, and the other verifies one token `count` times.
    """
    keys = _MemoryKeyring(env.random_bytes(32))
    revoked = RevocationList()
    for number in range(REVOCATIONS):
        revoked.add(Revocation(number, USER, env.random_bytes(16).hex(), 1))
    now_us = env.wall_us()
    tokens = [
        encrypt_identity(keys.key, env.random_bytes(NONCE_BYTES), typical_identity(env, now_us))
        for _ in range(count)
    ]
    verifier = Authenticator(env, keys, revoked)
    gc.collect()
    figures = []
    for case, presented in (("offline, new", tokens), ("offline, known", tokens[:1] * count)):
        stats = LoadStats()
        clock = time.perf_counter
        started = clock()
        for token in presented:
            began = clock()
            verifier.verify(token)
            stats.latencies.append(clock() - began)
        stats.seconds = clock() - started
        figures.append(make_figure("ringstack", case, stats, 1.0))
    return figures


def typical_identity(env: Env, now_us: int) -> Identity:
    """Return the identity of a typical project member."""
    return Identity(
        user_id=env.random_bytes(16).hex(),
        user_name="somebody",
        user_domain_id="default",
        project_id=env.random_bytes(16).hex(),
        project_name="something",
        project_domain_id="default",
        roles=("member", "reader"),
        methods=("password",),
        issued_us=now_us,
        expires_us=now_us + 3_600_000_000,
        audit_ids=("AAAAAAAAAAAAAAAAAAAAAA",),
    )


class Report(NamedTuple):
    """All figures of a run, and the memory usage of each service in bytes."""

    figures: list[Figure]
    memory: dict[str, int]

    @property
    def errors(self) -> int:
        """The number of failed requests."""
        return sum(result.errors for result in self.figures)

    def ratio(self, case: str, peer: str) -> float | None:
        """Return Ringstack's rate divided by the peer's, or None if either is missing."""
        rates = {result.service: result.rate for result in self.figures if result.case == case}
        if not rates.get(peer) or "ringstack" not in rates:
            return None
        return rates["ringstack"] / rates[peer]

    def to_json(self) -> dict[str, Any]:
        """Return the report as `--json` prints it."""
        return {
            "figures": [result.to_json() for result in self.figures],
            "memory_bytes": self.memory,
        }


def bench(env: Env, accounts: list[Account], *, seconds: float, connections: int) -> Report:
    """Measure each service in turn, then offline verification in this process."""
    import uvloop

    async def measure_all() -> list[Figure]:
        results: list[Figure] = []
        for account in accounts:
            results += await measure(account, seconds=seconds, connections=connections)
        return results

    figures = uvloop.run(measure_all())
    memory = {account.name: memory_bytes(account.pids) for account in accounts}
    return Report(figures + measure_offline(env), memory)


def show(report: Report) -> None:
    """Print the report as a table."""
    from rich.console import Console
    from rich.table import Table

    table = Table(box=None)
    for name in ("service", "case", "per second", "p50 ms", "p99 ms", "cores", "errors"):
        table.add_column(name, justify="left" if name in {"service", "case"} else "right")
    for result in report.figures:
        table.add_row(
            result.service,
            result.case,
            f"{result.rate:,.0f}" if result.rate >= 100 else f"{result.rate:.1f}",
            f"{result.p50_ms:.3f}",
            f"{result.p99_ms:.3f}",
            f"{result.cpu_share:.2f}",
            str(result.errors),
        )
    console = Console()
    console.print(table)
    for peer in dict.fromkeys(
        result.service for result in report.figures if result.service != "ringstack"
    ):
        for case in ("log-in", "validation"):
            ratio = report.ratio(case, peer)
            if ratio is not None:
                console.print(f"{case}: {ratio:.1f} times {peer}'s")
    for name, size in report.memory.items():
        console.print(f"memory of {name}: {size / 2**20:.0f} MiB")

"""`ringstack bench mixed`: runs headless locust and summarises its results.

The benchmark first stores the objects. Locust rounds latencies (to two digits above 100 ms), which
is precise enough for percentiles.
"""

from __future__ import annotations

import csv
import importlib.util
import json
import os
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

from bench import load
from bench.key import KEY_COUNT, key_body, key_name
from bench.object import remove_container
from bench.target import Target
from core.errors import failure_reason
from core.installation import Installation
from ringstack.cli.cloud.env import local_variables
from ringstack.object_client.clients import Client
from ringstack.object_client.connection import Failed, Response

ROOT = Path(__file__).parent.parent
REQUIREMENTS = ROOT / "requirements/bench.txt"
FILL_CONNECTIONS = 16
STOP_TIMEOUT_S = 60


class RequestResult(NamedTuple):
    """The results for one request type on one API. Latencies are in milliseconds."""

    what: str
    requests: int
    failures: int
    rate: float
    p50_ms: float
    p99_ms: float


class MixedReport(NamedTuple):
    """The results of a run. `cpu_ms` is the server processes' CPU time per request."""

    lines: list[RequestResult]
    seconds: float
    clients: int
    cpu_ms: float
    memory_bytes: int
    reasons: dict[str, int]

    @property
    def failures(self) -> int:
        """The number of failed requests."""
        return sum(line.failures for line in self.lines)

    def to_json(self) -> dict[str, Any]:
        """Return the report as plain data."""
        return {
            "clients": self.clients,
            "seconds": self.seconds,
            "requests": sum(line.requests for line in self.lines),
            "failures": self.failures,
            "reasons": self.reasons,
            "server_cpu_ms_per_request": round(self.cpu_ms, 3),
            "memory_bytes": self.memory_bytes,
            "requests_by_kind": [line._asdict() for line in self.lines],
        }


def has_locust() -> bool:
    """Return True if locust can be imported."""
    return importlib.util.find_spec("locust") is not None


def install_locust() -> None:
    """Install the pinned locust version into the virtual environment, or raise Failed."""
    pip_arguments = ["-r", str(REQUIREMENTS)] if REQUIREMENTS.exists() else ["locust"]
    if sys.prefix == sys.base_prefix:
        raise Failed("NoLocust", f"locust is missing: pip install {' '.join(pip_arguments)}")
    command = [sys.executable, "-m", "pip", "install", "-q", "--disable-pip-version-check"]
    if subprocess.run([*command, *pip_arguments], check=False).returncode:
        raise Failed(
            "NoLocust", f"locust could not be installed: pip install {' '.join(pip_arguments)}"
        )


async def fill(client: Client, container: str) -> None:
    """Create the container and upload all `KEY_COUNT` benchmark objects, or raise Failed."""
    (await client.create_container(container)).expect()

    async def put(number: int) -> Response:
        return (await client.put(container, key_name(number), key_body(number))).expect()

    stats = await load.run(
        put,
        lambda _number, _response: None,
        iter(range(KEY_COUNT)),
        connections=FILL_CONNECTIONS,
        seconds=600,
    )
    if stats.errors:
        raise Failed("NotFilled", f"could not store the objects: {dict(stats.errors)}")


async def prepare(target: Target, container: str) -> None:
    """Connect to the target and fill a container, or raise Failed."""
    async with target.client as client:
        await fill(client, container)


async def clean(target: Target, container: str) -> None:
    """Empty and delete the container."""
    async with target.client:
        await remove_container(target, container)


def new_container_name() -> str:
    """Return a random container name."""
    return f"bench-mixed-{secrets.token_hex(4)}"


def run(
    installation: Installation, target: Target, container: str, *, seconds: float, clients: int
) -> MixedReport:
    """Run locust on a filled container and return the report, or raise Failed."""
    cpu = target.cpu_seconds()
    entries, reasons = run_locust(installation, container, seconds=seconds, clients=clients)
    cpu = target.cpu_seconds() - cpu
    lines = [result_of(entry) for entry in sorted(entries, key=lambda entry: str(entry["name"]))]
    requests = sum(line.requests for line in lines)
    cpu_ms = 1000 * cpu / requests if requests else 0.0
    return MixedReport(lines, seconds, clients, cpu_ms, target.memory_bytes(), reasons)


def run_locust(
    installation: Installation, container: str, *, seconds: float, clients: int
) -> tuple[list[dict[str, Any]], dict[str, int]]:
    """Run locust and return its statistics per request type and its failure counts.

    Raises:
        Failed: Locust produced no readable results.
    """
    command = [sys.executable, "-m", "locust", "-f", str(ROOT / "bench" / "locustfile.py")]
    command += ["--headless", "--json", "--only-summary", "--loglevel", "ERROR"]
    command += ["-u", str(clients), "-r", str(clients), "-t", f"{max(1, round(seconds))}s"]
    environment = {
        **os.environ,
        **local_variables(installation),
        "BENCH_CONTAINER": container,
        "PYTHONPATH": str(ROOT),
    }
    with tempfile.TemporaryDirectory() as directory:
        command += ["--csv", f"{directory}/run"]
        process = subprocess.run(
            command,
            capture_output=True,
            text=True,
            check=False,
            cwd=ROOT,
            timeout=seconds + STOP_TIMEOUT_S,
            env=environment,
        )
        try:
            return json.loads(process.stdout), read_failures(Path(directory) / "run_failures.csv")
        except (json.JSONDecodeError, OSError):
            raise Failed(
                "LocustFailed", f"locust: {failure_reason(process.returncode, process.stderr)}"
            ) from None


def read_failures(path: Path) -> dict[str, int]:
    """Parse locust's failure CSV into counts by reason."""
    with path.open(newline="") as file:
        return {
            f"{row['Name']}: {row['Error']}": int(row["Occurrences"])
            for row in csv.DictReader(file)
        }


def result_of(entry: dict[str, Any]) -> RequestResult:
    """Convert a locust statistics entry to a `RequestResult`."""
    requests = int(entry["num_requests"])
    span = float(entry["last_request_timestamp"] or 0) - float(entry["start_time"] or 0)
    times = {float(ms): int(number) for ms, number in entry["response_times"].items()}
    return RequestResult(
        str(entry["name"]),
        requests,
        int(entry["num_failures"]),
        requests / span if span > 0 else 0.0,
        quantile_of(times, 0.50),
        quantile_of(times, 0.99),
    )


def quantile_of(times: dict[float, int], share: float) -> float:
    """Return the nearest-rank quantile of a histogram of values."""
    rank = share * sum(times.values())
    cumulative = 0
    for value in sorted(times):
        cumulative += times[value]
        if cumulative >= rank:
            return value
    return 0.0

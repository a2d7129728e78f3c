"""Control plane workload for a real cloud while its processes are killed and paused.

The users (`sim.plane.users`) and the invariants are those of the simulated control plane. Users
send HTTP requests, and the checker reads the services' database tables. `ringstack check cloud`
covers the state on hosts and in the ring.
"""

from __future__ import annotations

import asyncio
import random
import sqlite3
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import closing

from blockd.backup.swift_target import ACCOUNT
from core.auth.keyring import Keyring
from core.auth.service_token import ServiceIdentity
from core.http.client import Client
from core.installation import Installation, host_of
from core.real import RealEnv
from core.sql.database import Database
from ringstack.apid.check.compare import open_facts_database
from ringstack.apid.check.facts import COLUMNS, JOB
from ringstack.apid.check.gather import Values, fetch_rows
from sim.plane import rules
from sim.plane.driver import DELETE_ORDER, create_initial_resources
from sim.plane.invariant_checker import EXISTING_IDS_QUERY, OBSERVED_TABLES
from sim.plane.ledger import Ledger
from sim.plane.sim_cloud import token_for
from sim.plane.users import Caller, User

OBSERVED_COLUMNS = {
    **COLUMNS,
    **dict.fromkeys(("block_job", "compute_job", "image_job"), f"{JOB}, attempts"),
    "block_transfer": "id, accepted",
    "block_volume": COLUMNS["block_volume"] + ", multiattach",
    "image_image": COLUMNS["image_image"] + ", owner",
    "network_floatingip": COLUMNS["network_floatingip"] + ", fixed_ip_address",
}
PROJECTS = ("demo", "other")
POLL_INTERVAL_S = 1.0
IDLE_TIMEOUT_S = 300.0  # Operations that take longer than this count as stuck.
STEPS_PER_BATCH = 10


class EventLog:
    """Event log that reports timestamped lines to a callback."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self.violations: list[str] = []
        self._print = report

    def note(self, *parts: object) -> None:
        self.log_detail(" ".join(map(str, parts)))

    def log_detail(self, line: str) -> None:
        self._print(f"{time.strftime('%H:%M:%S')} {line}")


class LiveCloudUnderTest:
    """Running cloud as seen by the test users."""

    def __init__(
        self, installation: Installation, endpoints: Sequence[str], world: EventLog
    ) -> None:
        self._installation, self._endpoints = installation, endpoints
        self.world = world
        self._env = RealEnv()

    def pick_endpoint(self, rng: random.Random) -> str:
        return rng.choice(self._endpoints)

    def token(self, project: str) -> str:
        return token_for(project, self._installation, self._env)

    async def left(self) -> list[str]:
        """Return the leftover backup objects and partial image files."""
        config, keyring = self._installation.config(), Keyring(self._installation.keys)
        keyring.load()
        client = Client(f"http://{host_of(config)}:{config.object_port}{ACCOUNT}")
        headers = {"X-Auth-Token": ServiceIdentity(self._env, keyring).token()}
        reply = await client.call("GET", "?format=json", headers=headers)
        self.world.note("GET", ACCOUNT, reply.status, reply.json())
        if reply.status not in {200, 404}:
            return [f"cannot list backup objects: {reply.status}"]
        containers = reply.json() if reply.status == 200 else ()
        files = (self._installation.data / "scratch").rglob("*")
        return [
            *(
                f"{container['count']} objects in {container['name']}"
                for container in containers
                if container["count"]
            ),
            *(f"file {path}" for path in files if path.is_file()),
        ]

    async def write_disks(self, rng: random.Random) -> AsyncIterator[tuple[str, bytes]]:
        """Yield nothing, because these hosts run no guests that could write."""
        del rng
        no_writes: tuple[tuple[str, bytes], ...] = ()
        for disk_write in no_writes:
            yield disk_write


class LiveChecker:
    """Checker that runs the simulator's invariant queries on the live database."""

    def __init__(self, database: Database, ledger: Ledger) -> None:
        self._database, self._ledger = database, ledger
        self._deleted: set[str] = set()

    def record_deleted(self, name: str) -> None:
        self._deleted.add(name)

    async def check_invariants(self) -> list[str]:
        return await self.check(rules.ALWAYS)

    async def check(self, queries: Mapping[str, str]) -> list[str]:
        """Run the invariant queries and return each violation as `rule: detail`."""
        with closing(await self._observe()) as db:
            return [
                f"{name}: {detail}"
                for name, query in queries.items()
                for (detail,) in db.execute(query)
            ]

    async def rows(self, query: str) -> list[Values]:
        """Return the rows of a query on the current state."""
        with closing(await self._observe()) as db:
            return db.execute(query).fetchall()

    async def _observe(self) -> sqlite3.Connection:
        """Copy the current tables and the results reported to users into SQLite."""
        ledger = self._ledger
        facts: dict[str, list[Values]] = {
            "gone": [(name,) for name in self._deleted],
            "made": [
                (kind, name, ledger.may_be_deleted(name))
                for kind, names in ledger.created.items()
                for name in names
            ],
        }
        async with self._database.read() as db:
            for table, columns in OBSERVED_COLUMNS.items():
                facts[table] = await fetch_rows(db, table, columns)
        state_db = open_facts_database(facts, OBSERVED_COLUMNS, OBSERVED_TABLES, rules.VIEWS)
        state_db.execute(f"INSERT INTO seen.there {EXISTING_IDS_QUERY}")
        return state_db


class LiveDriver:
    """Workload driver for one running cloud, from initial setup to final cleanup."""

    def __init__(self, cloud: LiveCloudUnderTest, database: Database, seed: int) -> None:
        self.cloud, self.ledger = cloud, Ledger()
        self.checker = LiveChecker(database, self.ledger)
        self._random = random.Random(seed)

    def _caller(self, kind: type[Caller], project: str) -> Caller:
        caller_random = random.Random(self._random.getrandbits(64))
        return kind(self.cloud, self.ledger, self.checker, project, caller_random)

    async def create_initial_resources(self) -> None:
        """Create the resources that users start with."""
        await create_initial_resources(self._caller(Caller, "admin"), PROJECTS)

    async def run_users(self, users: int, seconds: float) -> None:
        """Run `users` concurrent random workloads for `seconds`."""
        until = time.monotonic() + seconds

        async def days(user: Caller) -> None:
            assert isinstance(user, User)
            while time.monotonic() < until:
                await user.run(STEPS_PER_BATCH)

        callers = [self._caller(User, PROJECTS[index % len(PROJECTS)]) for index in range(users)]
        await asyncio.gather(*map(days, callers))

    async def wait_until_idle(self) -> tuple[float, list[str]]:
        """Wait for all operations to finish.

        Returns:
            The seconds waited and the operations that are still stuck.
        """
        began = time.monotonic()
        while True:
            stuck = await self.checker.check(IDLE_RULES)
            took_s = time.monotonic() - began
            if not stuck or took_s > IDLE_TIMEOUT_S:
                return took_s, stuck
            self.cloud.world.note("operations still in progress:", *stuck)
            await asyncio.sleep(POLL_INTERVAL_S)

    async def delete_everything(self) -> list[str]:
        """Delete all resources as an administrator and return the leftovers.

        It takes two passes, because resources in use during the first pass are free in the second.
        """
        admin = self._caller(Caller, "admin")
        for (name,) in await self.checker.rows(rules.PENDING_TRANSFERS):
            await admin.request("volume", "DELETE", f"/volume-transfers/{name}")
        for _ in range(2):
            for kind in DELETE_ORDER:
                resource_rows = await self.checker.rows(rules.TO_DELETE[kind])
                for (name,) in resource_rows:
                    await admin.remove(kind, str(name))
                if resource_rows:
                    await self.wait_until_idle()
        return await self.checker.check(LEFTOVER_RULES) + await self.cloud.left()


def _rules(queries: Mapping[str, str], names: Iterable[str]) -> dict[str, str]:
    return {name: queries[name] for name in names}


IDLE_RULES = {name: query for name, query in rules.STUCK.items() if "seen." not in query}
IDLE_RULES["work"] += " WHERE kind != 'image.hash'"  # No request waits for image hashing.
DURABILITY_RULES = _rules(
    rules.WHEN_IDLE,
    (
        "lost",
        "acknowledged delete lost",
        "volume created for a server but not recorded as its disk",
    ),
)
LEFTOVER_RULES = {
    **{
        f"left in {table}": f"SELECT id FROM {table}"  # noqa: S608 - our own names
        for table in (
            *("block_volume", "block_snapshot", "block_backup", "block_attachment"),
            "work",
        )
    },
    **_rules(rules.EMPTY, ("server left", "port left")),
}

"""Users of all services of a cloud of real processes, which are killed and paused meanwhile.

The users are those of the simulated control plane (`sim.plane.users`), and so are the rules. They ask over HTTP; the judge reads the
services' tables. What hosts and the ring have is compared by `ringstack check cloud`.
"""

from __future__ import annotations

import asyncio
import random
import sqlite3
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import closing

from apid.check.compare import opened
from apid.check.facts import COLUMNS, JOB
from apid.check.gather import Values, rows_of
from blockd.backup.swift_target import ACCOUNT
from core.api.client import Client
from core.auth.keyring import Keyring
from core.auth.service_token import ServiceIdentity
from core.installation import Installation, host_of
from core.real import RealEnv
from core.sql.database import Database
from sim.plane import rules
from sim.plane.judge import SEEN, THERE
from sim.plane.ledger import Ledger
from sim.plane.site import token_for
from sim.plane.stage import ORDER, furnish
from sim.plane.users import Caller, User

READ = {
    **COLUMNS,
    **dict.fromkeys(("block_work", "compute_work", "image_work"), f"{JOB}, attempts"),
    "block_volume": COLUMNS["block_volume"] + ", multiattach",
    "image_image": COLUMNS["image_image"] + ", owner",
    "network_floatingip": COLUMNS["network_floatingip"] + ", fixed_ip_address",
}
PROJECTS = ("demo", "other")
LOOK_S = 1.0
REST_S = 300.0  # then it is stuck
STEPS_AT_ONCE = 10


class EventLog:
    """What happened, for whoever follows it."""

    def __init__(self, say: Callable[[str], None]) -> None:
        self.wrong: list[str] = []
        self._say = say

    def note(self, *what: object) -> None:
        """See `sim.plane.users.Notes`."""
        self.remember(" ".join(map(str, what)))

    def remember(self, line: str) -> None:
        """See `sim.plane.users.Notes`."""
        self._say(f"{time.strftime('%H:%M:%S')} {line}")


class LivePlace:
    """The cloud as its users know it: `doors` are addresses of its API processes."""

    def __init__(self, installation: Installation, doors: Sequence[str], world: EventLog) -> None:
        self._installation, self._doors = installation, doors
        self.world = world
        self._env = RealEnv()

    def door(self, rng: random.Random) -> str:
        """See `sim.plane.users.CloudUnderTest`."""
        return rng.choice(self._doors)

    def token(self, who: str) -> str:
        """See `sim.plane.users.CloudUnderTest`."""
        return token_for(who, self._installation, self._env)

    async def left(self) -> list[str]:
        """Objects of backups, and files of half an image."""
        config, keyring = self._installation.config(), Keyring(self._installation.keys)
        keyring.load()
        client = Client(f"http://{host_of(config)}:{config.object_port}{ACCOUNT}")
        headers = {"X-Auth-Token": ServiceIdentity(self._env, keyring).token()}
        reply = await client.call("GET", "?format=json", headers=headers)
        self.world.note("GET", ACCOUNT, reply.status, reply.json())
        if reply.status not in {200, 404}:
            return [f"objects of backups cannot be listed: {reply.status}"]
        every = reply.json() if reply.status == 200 else ()
        files = (self._installation.data / "scratch").rglob("*")
        return [
            *(f"{one['count']} objects in {one['name']}" for one in every if one["count"]),
            *(f"file {path}" for path in files if path.is_file()),
        ]

    async def write_disks(self, rng: random.Random) -> AsyncIterator[tuple[str, bytes]]:
        """Hosts without machines have no guests that write."""
        del rng
        nobody: tuple[tuple[str, bytes], ...] = ()
        for one in nobody:
            yield one


class LiveJudge:
    """Reads the tables of the running cloud, and asks of them what the simulator asks."""

    def __init__(self, database: Database, ledger: Ledger) -> None:
        self._database, self._ledger = database, ledger
        self._gone: set[str] = set()

    def told_gone(self, name: str) -> None:
        """See `sim.plane.users.Observer`."""
        self._gone.add(name)

    async def glance(self) -> list[str]:
        """See `sim.plane.users.Observer`."""
        return await self.check(rules.ALWAYS)

    async def check(self, named: Mapping[str, str]) -> list[str]:
        """What is wrong by these rules, each as `rule: what`."""
        with closing(await self._look()) as db:
            return [
                f"{name}: {what}" for name, query in named.items() for (what,) in db.execute(query)
            ]

    async def rows(self, query: str) -> list[Values]:
        """What a query finds."""
        with closing(await self._look()) as db:
            return db.execute(query).fetchall()

    async def _look(self) -> sqlite3.Connection:
        """What is there now, and what users were told before."""
        ledger = self._ledger
        facts: dict[str, list[Values]] = {
            "gone": [(name,) for name in self._gone],
            "made": [
                (kind, name, ledger.may_go(name))
                for kind, names in ledger.made.items()
                for name in names
            ],
        }
        async with self._database.read() as db:
            for table, columns in READ.items():
                facts[table] = await rows_of(db, table, columns)
        found = opened(facts, READ, SEEN, rules.VIEWS)
        found.execute(f"INSERT INTO seen.there {THERE}")
        return found


class LiveStage:
    """Users of one running cloud, from furnishing it to nothing being left."""

    def __init__(self, place: LivePlace, database: Database, seed: int) -> None:
        self.place, self.ledger = place, Ledger()
        self.judge = LiveJudge(database, self.ledger)
        self._random = random.Random(seed)

    def _caller(self, kind: type[Caller], project: str) -> Caller:
        own = random.Random(self._random.getrandbits(64))
        return kind(self.place, self.ledger, self.judge, project, own)

    async def furnish(self) -> None:
        """What users begin with."""
        await furnish(self._caller(Caller, "admin"), PROJECTS)

    async def work(self, users: int, seconds: float) -> None:
        """Let so many do something at random until the time is over."""
        until = time.monotonic() + seconds

        async def days(user: Caller) -> None:
            assert isinstance(user, User)
            while time.monotonic() < until:
                await user.work(STEPS_AT_ONCE)

        every = [self._caller(User, PROJECTS[at % len(PROJECTS)]) for at in range(users)]
        await asyncio.gather(*map(days, every))

    async def rest(self) -> tuple[float, list[str]]:
        """Seconds until nothing was on its way any more, and what still is when that never came."""
        began = time.monotonic()
        while True:
            stuck = await self.judge.check(AT_REST)
            took_s = time.monotonic() - began
            if not stuck or took_s > REST_S:
                return took_s, stuck
            self.place.world.note("not at rest:", *stuck)
            await asyncio.sleep(LOOK_S)

    async def clear(self) -> list[str]:
        """An administrator deletes everything, twice: what was held at first is free then. What is left."""
        admin = self._caller(Caller, "admin")
        for _ in range(2):
            for kind in ORDER:
                found = await self.judge.rows(rules.TO_DELETE[kind])
                for (name,) in found:
                    await admin.remove(kind, str(name))
                if found:
                    await self.rest()
        return await self.judge.check(NOTHING_LEFT) + await self.place.left()


def _rules(named: Mapping[str, str], names: Iterable[str]) -> dict[str, str]:
    return {name: named[name] for name in names}


AT_REST = {name: query for name, query in rules.STUCK.items() if "seen." not in query}
AT_REST["work"] += " WHERE kind != 'image.hash'"  # nobody waits for it
KEPT = _rules(
    rules.RESTING, ("lost", "forgotten", "volume made for a server that does not know it")
)
NOTHING_LEFT = {
    **{
        f"left in {table}": f"SELECT id FROM {table}"  # noqa: S608 - our own names
        for table in (
            *("block_volume", "block_snapshot", "block_backup", "block_attachment"),
            "work",
        )
    },
    **_rules(rules.EMPTY, ("server left", "port left")),
}

"""A whole compute service in the test's own process: real routes, real SQL, real services below it, hosts without machines.

The worker and the hosts' agents run in the site's loop whenever a test waits for something (`settle`).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import authd.migrations
import blockd.app
import blockd.db.job_queue
import imaged.job_queue
from authd.credential.vault import Vault
from computed.agent.api_client import LinkedApi
from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.freezer import Freezer
from computed.agent.loop import Agent, Orders
from computed.agent.nvram import NvramStore
from computed.app import make_app, prepare, worker_of
from computed.contract import Capacity, DesiredHostState, HostReport
from computed.db import servers
from computed.hostsync import desired_state, observed_state
from computed.placement import app as placement
from computed.rules import RULES
from computed.service import Service
from computed.subscriptions import subscribe
from core.api.client import Reply as ClientReply
from core.api.fault import unauthorized
from core.api.in_process_client import InProcessClient
from core.auth import keyring as keys
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.policy import Policy
from core.auth.revocation import RevocationList
from core.auth.token import audit_text, seal
from core.errors import NotFound, Refused, Unavailable
from core.http.server import Request
from core.rpc import service_wire as wire
from core.rpc.service_client import ServiceLink
from core.rpc.service_server import caller_of, request_of
from core.sql import rows
from core.sql.callbacks import Callbacks
from core.sql.database import Connection, Database, migrate
from tests.support.compute_dependencies import IMAGE, NETWORK, Images, Networks, Volumes
from tests.support.databases import opened
from tests.support.identity_harness import FakeClockEnv, Reply, reply_of
from tests.support.task_cleanup import end_all

ROLES = {
    "admin": ("admin", "manager", "member", "reader"),
    "member": ("member", "reader"),
    "reader": ("reader",),
    "service": ("service", "admin", "member", "reader"),
}
PROJECTS = {"admin": "a" * 32, "demo": "d" * 32, "other": "e" * 32, "service": "f" * 32}


__all__ = ["IMAGE", "NETWORK", "PROJECTS", "ComputeHarness"]


class Killed(BaseException):
    """The process dies here."""


class Steps:
    """Counts what neighbours are asked; at `die_at` the process dies, before or after it is done."""

    def __init__(self) -> None:
        self.count = 0
        self.die_at = -1
        self.after = False
        self.names: list[str] = []
        self.meanwhile: dict[str, Callable[[], None]] = {}  # what happens at a step by its name

    def step(self, name: str) -> None:
        self.count += 1
        self.names.append(name)
        if name in self.meanwhile:
            self.meanwhile.pop(name)()
        if self.count == self.die_at:
            raise Killed(name)


class FakeLine(NamedTuple):
    """`computed.remote.ConsoleLine` without an agent between."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def read(self) -> bytes:
        if data := await self.reader.read(1 << 16):
            return data
        raise NotFound("NoLine", "the machine has closed its console")

    async def write(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()


class FakeDaemons:
    """`computed.remote.Daemons` over the hosts of a site."""

    def __init__(self, site: ComputeHarness) -> None:
        self._site = site

    async def freeze(self, host: str, server_id: str, lease_id: str) -> None:
        await self._site.freezers[host].freeze(server_id, lease_id)

    async def thaw(self, host: str, server_id: str, lease_id: str) -> bool:
        return await self._site.freezers[host].thaw(server_id, lease_id)

    async def log(self, host: str, server_id: str) -> bytes:
        return await self._site.fakes[host].console_log(server_id)

    @contextlib.asynccontextmanager
    async def console(self, host: str, server_id: str, kind: str) -> AsyncIterator[FakeLine]:
        connection = await self._site.fakes[host].console(server_id, kind)
        reader, writer = await asyncio.open_connection(sock=connection)
        try:
            yield FakeLine(reader, writer)
        finally:
            writer.close()

    async def diagnostics(self, host: str, server_id: str) -> dict[str, Any]:
        return await self._site.fakes[host].diagnostics(server_id)

    async def set_password(self, host: str, server_id: str, user: str, password: str) -> None:
        await self._site.fakes[host].set_password(server_id, user, password)


class LocalApi:
    """The Compute API as an agent of this process speaks to it."""

    def __init__(self, service: Service, host: str) -> None:
        self._service = service
        self._host = host
        self.down = False

    async def wanted(self, seen: str, wait_s: float) -> DesiredHostState:
        while True:
            feed = self._service.wanted.of(self._host)
            mark = feed.mark
            found = await desired_state.tell(self._service, self._host)
            if found.version != seen:
                return found
            await feed.wait(wait_s, mark)

    async def report(self, told: HostReport) -> None:
        if self.down:
            raise Unavailable("Down", "cut off")
        async with self._service.database.write() as db:
            await observed_state.hear(db, self._service, self._host, told)


class NearLink(ServiceLink):
    """A link of a host to the API in this process."""

    def __init__(self, site: ComputeHarness, host: str) -> None:
        self.app, self._node = site.app, host

    async def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        headers: dict[str, str] | None = None,
        timeout_s: float = 0.0,
    ) -> ClientReply:
        del timeout_s
        head = wire.CallHead(method, path, tuple((headers or {}).items()), "", self._node)
        found = reply_of(await self.app.handle(request_of(head, body or b"")))
        return ClientReply(found.status, found.headers, found.raw)


class ComputeHarness:
    """The API behind one method, `call`."""

    def __init__(self, directory: Path, url: str = "", *, hosts: int = 2) -> None:
        self.directory = directory
        self.loop, self.env, self.database = self._ground(url)
        keys.create(directory / "keys", self.env)
        self.keyring = Keyring(directory / "keys")
        self.keyring.load()
        self.steps = Steps()
        self._tokens: dict[str, str] = {}
        self.fakes: dict[str, FakeHypervisor] = {}
        self.freezers: dict[str, Freezer] = {}
        self.apis: dict[str, LocalApi] = {}
        self.agents: dict[str, Agent] = {}
        self.policy_file = directory / "policy" / "compute.yaml"
        verifier = Authenticator(self.env, self.keyring, RevocationList())

        async def authenticate(request: Request) -> Identity | None:
            token = request.header("x-auth-token")
            try:
                return caller_of(request) if token is None else verifier.verify(token)
            except Refused:
                raise unauthorized() from None

        apps, callbacks = InProcessClient(), Callbacks()
        self.run(
            migrate(self.database, authd.migrations.SCHEMA)
        )  # images are counted against limits
        self.networks = Networks(self, authenticate, callbacks)
        self.images = Images(self, authenticate, callbacks)
        self.volumes = Volumes(self, self.images, authenticate, callbacks)
        self.service = Service(
            self.env,
            self.database,
            Policy(RULES, self.policy_file),
            self.networks.api,
            self.volumes.api,
            self.images.api,
            FakeDaemons(self),
            apps,
            Vault(directory / "vault", self.env),
            "node1",
        )
        self.run(prepare(self.service))
        subscribe(self.service, callbacks)
        self.app = make_app(self.service, authenticate, "http://cloud.test:5000")
        below = (self.networks.app, self.volumes.app, self.images.app)
        placed = placement.make_app(self.service, authenticate, "http://cloud.test:5000")
        self.apps = {one.prefix: one for one in (self.app, placed, *below)}
        apps.add(*self.apps.values())
        self.worker = worker_of(self.service)
        self.networks.begin()
        self.images.add(IMAGE, name="tiny", min_disk=1)
        self._count_writes()
        for number in range(hosts):
            self.add_host(f"host{number + 1}")
        for name, ram, disk in (("1", 512, 1), ("2", 1024, 2)):
            sizes = {"name": f"f{name}", "id": name, "ram": ram, "vcpus": 1, "disk": disk}
            self.admin("POST", "/flavors", {"flavor": sizes})

    def _ground(self, url: str) -> tuple[asyncio.AbstractEventLoop, FakeClockEnv, Database]:
        """Where it runs: in real time."""
        return asyncio.new_event_loop(), FakeClockEnv(), opened(self.directory, url)

    def _count_writes(self) -> None:
        """A process may die after each of its write transactions."""
        plain = self.database.write

        @contextlib.asynccontextmanager
        async def write() -> AsyncIterator[Connection]:
            async with plain() as db:
                yield db
            self.steps.step("written")

        self.database.write = write  # type: ignore[method-assign]

    def refuse_jobs(self) -> None:
        """The last thing that an action writes fails from now on."""
        trigger = (
            f"CREATE TRIGGER refuse BEFORE INSERT ON {servers.JOBS.table.name}"
            " BEGIN SELECT RAISE(ABORT, 'no job'); END"
        )
        self._execute(trigger)

    def accept_jobs(self) -> None:
        """As before `refuse_jobs`."""
        self._execute("DROP TRIGGER refuse")

    def watch(self) -> None:
        """Remember every state that a server is in from now on, however short."""
        self._execute("CREATE TABLE seen (vm_state TEXT, task_state TEXT)")
        self._execute(
            f"CREATE TRIGGER watch AFTER UPDATE OF vm_state, task_state ON {servers.TABLE.name}"
            " BEGIN INSERT INTO seen VALUES (NEW.vm_state, NEW.task_state); END"
        )

    def seen(self) -> list[tuple[str, str | None]]:
        """States since the last look."""

        async def run() -> list[tuple[str, str | None]]:
            async with self.database.write() as db:
                found = (await db.exec_driver_sql("SELECT vm_state, task_state FROM seen")).all()
                await db.exec_driver_sql("DELETE FROM seen")
            return [(vm_state, task_state) for vm_state, task_state in found]

        states: list[tuple[str, str | None]] = self.run(run())
        return states

    def _execute(self, statement: str) -> None:
        async def run() -> None:
            async with self.database.write() as db:
                await db.exec_driver_sql(statement)

        self.run(run())

    @contextlib.contextmanager
    def at_work(self) -> Iterator[Callable[[], None]]:
        """The workers go on while the test asks for more, and the hosts once they are called."""

        async def begin(*loops: Callable[[], Awaitable[None]]) -> list[asyncio.Future[None]]:
            return [asyncio.ensure_future(one()) for one in loops]

        workers = (self.worker, self.volumes.worker, self.images.worker)
        tasks = self.run(begin(*(one.run_for_ever for one in workers)))
        try:
            hosts = [one.run_for_ever for one in self.agents.values()]
            yield lambda: tasks.extend(self.run(begin(*hosts)))
        finally:
            self.run(self._stop(tasks))

    @contextlib.contextmanager
    def hurry(self, name: str) -> Iterator[None]:
        """Time flies for whoever waits for a server's host; it takes no leap, which would be a nap of the API."""

        async def run() -> None:
            while True:
                await asyncio.sleep(0.02)
                self.env.advance(4)
                self.service.reported.wake(name)

        flying = self.loop.create_task(run())
        try:
            yield
        finally:
            flying.cancel()

    def wait_for(self, holds: Callable[[], bool]) -> None:
        """Let what is at work go on until something is so."""
        for _ in range(1000):
            if holds():
                return
            self.run(asyncio.sleep(0.005))
        raise AssertionError("it never came")

    def rest(self) -> None:
        """Let what is at work go on until nothing is left to be done."""
        self.wait_for(lambda: not self.run(self._pending()))

    def _workers(self) -> list[asyncio.Task[None]]:
        """What works beside the APIs."""
        loops = (
            self.worker.run_for_ever(),
            self.volumes.worker.run_for_ever(),
            self.images.worker.run_for_ever(),
        )
        return [asyncio.create_task(one) for one in loops]

    def add_host(self, name: str, **sizes: Any) -> FakeHypervisor:
        """A host that reports at once and lives in the site's loop."""
        values = {"vcpus": 4, "memory_mb": 4096, "disk_gb": 100, "hypervisor_type": "QEMU", **sizes}
        capacity = Capacity(**values, hypervisor_version=7, hostname=name)
        fake = FakeHypervisor(self.env, capacity)
        api = LocalApi(self.service, name)
        files = self.directory / f"files-{name}"
        files.mkdir()
        memory = NvramStore(files, LinkedApi(NearLink(self, name), name))
        orders = Orders(self.directory / f"{name}.json")
        agent = Agent(name, fake, api, orders, memory=memory)
        self.fakes[name], self.apis[name], self.agents[name] = fake, api, agent
        self.freezers[name] = Freezer(lambda _: fake, files)
        self.run(agent.act())
        return fake

    def run(self, work: Any) -> Any:
        """Await in the site's loop."""
        return self.loop.run_until_complete(work)

    def report(self, name: str) -> None:
        """A host looks and tells, news or not."""
        self.agents[name]._told = None
        self.run(self.agents[name].act())

    def settle(self, timeout_s: float = 20) -> None:
        """Let worker and hosts run until no work is left."""
        self.run(self._settle(timeout_s))

    async def _settle(self, timeout_s: float) -> None:
        tasks = self._workers()
        tasks += [
            asyncio.create_task(agent.run_for_ever())
            for name, agent in self.agents.items()
            if not self.apis[name].down
        ]
        self.service.wake()
        try:
            async with asyncio.timeout(timeout_s):
                while await self._pending():
                    done, _ = await asyncio.wait(tasks, timeout=0.01)
                    for task in done:
                        task.result()
        finally:
            await self._stop(tasks)

    def die_at(self, step: int) -> bool:
        """Run until a neighbour is asked for the `step`-th time from now, and die there; whether that was reached.

        The process that comes after has the same node, and nothing of the one before but what SQL and neighbours hold.
        """
        self.steps.count, self.steps.die_at = 0, step
        try:
            self.run(self._until_dead())
            died = self.steps.count >= step
        finally:
            self.steps.die_at = -1
        self.begin_anew()
        return died

    def begin_anew(self) -> None:
        """The process that comes after one that has died: it takes over what that was at."""
        self.worker = worker_of(self.service)
        self.volumes.worker = blockd.app.worker_of(self.volumes.service)

    async def _until_dead(self) -> None:
        tasks = self._workers()
        tasks += [asyncio.create_task(agent.run_for_ever()) for agent in self.agents.values()]
        self.service.wake()
        asyncio.get_running_loop().set_exception_handler(lambda *_: None)  # the dead tell nobody
        try:
            async with asyncio.timeout(20):
                while self.steps.count < self.steps.die_at and await self._pending():
                    await asyncio.sleep(0.005)
        finally:
            await self._stop(tasks)

    async def _stop(self, tasks: Sequence[asyncio.Future[None]]) -> None:
        """Cancel them while none of them is in the middle of a transaction, which would outlive it in this process."""
        async with self.database._writing:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _pending(self) -> int:
        soon_us = self.env.wall_us() + 60_000_000  # what is promised for later is not waited for
        jobs = (blockd.db.job_queue.JOBS.table, imaged.job_queue.JOBS.table)
        async with self.database.read() as db:
            others = [await rows.count(db, one, one.c.lease_us < soon_us) for one in jobs]
            return await servers.JOBS.pending(db) + sum(others)

    def close(self) -> None:
        """Let go of the database. Nobody has ever asked a host for a machine that libvirt would refuse."""
        self.run(self._end())
        for thread in threading.enumerate():  # SQLite answers from threads, to a loop that is open
            if "_connection_worker_thread" in thread.name:
                thread.join(0.05)
        self.loop.close()
        assert [one for fake in self.fakes.values() for one in fake.refused] == []

    async def _end(self) -> None:
        await end_all(self.database)

    def token(self, who: str) -> str:
        """`admin`, `demo` (a member), `demo:reader`, `other`, `service`, …: project and, after a colon, persona."""
        if who not in self._tokens:
            project, _, persona = who.partition(":")
            persona = persona or (project if project in {"admin", "service"} else "member")
            now_us = self.env.wall_us()
            identity = Identity(
                user_id=f"{persona[0]}" * 31 + project[0],
                user_name=who,
                user_domain_id="default",
                project_id=PROJECTS[project],
                project_name=project,
                project_domain_id="default",
                roles=ROLES[persona],
                methods=("password",),
                issued_us=now_us,
                expires_us=now_us + 10**13,
                audit_ids=(audit_text(self.env.random_bytes(16)),),
            )
            assert self.keyring.primary is not None
            self._tokens[who] = seal(self.keyring.primary, self.env.random_bytes(12), identity)
        return self._tokens[who]

    def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        who: str | None = "demo",
        version: str | None = "2.96",
        raw: bytes | None = None,
        prefix: str = "/compute/v2.1",
        content_type: str = "application/json",
    ) -> Reply:
        """One request; `path` is below the prefix. `who=None` sends no token."""
        parts = urlsplit(path)
        data = raw if raw is not None else (b"" if body is None else json.dumps(body).encode())
        sent = {b"host": b"cloud.test:5000", b"content-type": content_type.encode()}
        if who is not None:
            sent[b"x-auth-token"] = self.token(who).encode()
        if version is not None and " " in version:  # another service's, with its name
            sent[b"openstack-api-version"] = version.encode()
        elif version is not None and prefix.startswith(("/compute", "/placement")):
            sent[b"openstack-api-version"] = f"compute {version}".encode()
        request = Request(method, prefix + parts.path, parts.query, sent)
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(self.run(self.apps["/" + prefix.split("/")[1]].handle(request)))

    def admin(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        """A call by an administrator."""
        return self.call(method, path, body, who="admin", **options)

    def begin(self, *, who: str = "demo", **attributes: Any) -> str:
        """Ask for a server; its id."""
        asked = {
            "name": "one",
            "flavorRef": "1",
            "imageRef": IMAGE,
            "networks": [{"uuid": NETWORK}],
            **attributes,
        }
        hints = asked.pop("hints", None)
        body = {"server": {key: value for key, value in asked.items() if value is not None}}
        if hints:
            body["os:scheduler_hints"] = hints
        reply = self.call("POST", "/servers", body, who=who)
        assert reply.status == 202, reply
        return str(reply.body["server"]["id"])

    def boot(self, **attributes: Any) -> dict[str, Any]:
        """A server that runs (or could not be built)."""
        name = self.begin(**attributes)
        self.settle()
        return self.show(name)

    def show(self, name: str) -> dict[str, Any]:
        """A server as an administrator sees it."""
        reply = self.admin("GET", f"/servers/{name}")
        assert reply.status == 200, reply
        found: dict[str, Any] = reply.body["server"]
        return found

    def act(self, name: str, action: str, body: Any = None, **options: Any) -> Reply:
        """An action, and all that follows from it."""
        reply = self.call("POST", f"/servers/{name}/action", {action: body}, **options)
        self.settle()
        return reply

    def status(self, name: str) -> str:
        """Status of a server, or `gone`."""
        reply = self.admin("GET", f"/servers/{name}")
        return "gone" if reply.status == 404 else str(reply.body["server"]["status"])

"""In-process compute harness with real routes, SQL and underlying services.

Hosts use fake hypervisors. The workers and host agents run in the harness's loop only while a test
waits (`run_until_idle`).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar
from urllib.parse import urlsplit

import authd.migrations
import blockd.app
import blockd.db.job_queue
import blockd.migrations
import blockd.worker
import imaged.job_queue
import imaged.migrations
import networkd.migrations
from authd.vault import Vault
from computed.agent.api_client import ComputeApiClient
from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.fake_migrator import FakeMigrator
from computed.agent.freezer import Freezer
from computed.agent.loop import Agent, CommandLog
from computed.agent.nvram import NvramStore
from computed.app import API
from computed.contract import Capacity, DesiredHostState, HostReport
from computed.db import servers
from computed.hostsync import desired_state, observed_state
from computed.migrations import SCHEMA
from computed.placement import app as placement
from computed.rules import RULES
from computed.service import Service
from computed.subscriptions import subscribe
from computed.worker import create_worker
from core.api.fault import unauthorized
from core.api.in_process_client import InProcessClient
from core.auth import keyring as keys
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.policy import Policy
from core.auth.revocation import RevocationList
from core.auth.token import audit_text, encrypt_identity
from core.errors import NotFound, Refused, Unavailable
from core.http.client import Reply as ClientReply
from core.http.server import Request
from core.rpc import service_wire as wire
from core.rpc.service_client import ServiceLink
from core.rpc.service_server import caller_of, request_of
from core.sql import rows
from core.sql.callbacks import Callbacks
from core.sql.database import Connection, Database, Schema
from core.sql.schema_upgrade import migrate
from tests.support.databases import open_database
from tests.support.services.compute_dependencies import IMAGE, NETWORK, Images, Networks, Volumes
from tests.support.services.identity_harness import FakeClockEnv, Reply, reply_of
from tests.support.task_cleanup import cancel_tasks_and_close

ROLES = {
    "admin": ("admin", "manager", "member", "reader"),
    "member": ("member", "reader"),
    "reader": ("reader",),
    "service": ("service", "admin", "member", "reader"),
}
PROJECTS = {"admin": "a" * 32, "demo": "d" * 32, "other": "e" * 32, "service": "f" * 32}


__all__ = ["IMAGE", "NETWORK", "PROJECTS", "ComputeHarness"]
T = TypeVar("T")


class Killed(BaseException):
    """A simulated crash of the process."""


class CrashPoints:
    """A counter of calls to other services that crashes the process at step `die_at`.

    Steps occur both before and after a call.
    """

    def __init__(self) -> None:
        self.count = 0
        self.die_at = -1
        self.after = False
        self.names: list[str] = []
        self.meanwhile: dict[str, Callable[[], None]] = {}  # One-time callbacks by step name.

    def step(self, name: str) -> None:
        self.count += 1
        self.names.append(name)
        if name in self.meanwhile:
            self.meanwhile.pop(name)()
        if self.count == self.die_at:
            raise Killed(name)


class FakeConsoleConnection(NamedTuple):
    """A `computed.remote.ConsoleConnection` that connects directly, without an agent."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def read(self) -> bytes:
        if data := await self.reader.read(1 << 16):
            return data
        raise NotFound("NoLine", "the guest closed its console")

    async def write(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()


class FakeDaemons:
    """A `computed.remote.HostAgents` backed by the harness's fake hosts."""

    def __init__(self, harness: ComputeHarness) -> None:
        self._harness = harness

    async def freeze(self, host: str, server_id: str, lease_id: str) -> None:
        await self._harness.freezers[host].freeze(server_id, lease_id)

    async def thaw(self, host: str, server_id: str, lease_id: str) -> bool:
        return await self._harness.freezers[host].thaw(server_id, lease_id)

    async def log(self, host: str, server_id: str) -> bytes:
        return await self._harness.fakes[host].console_log(server_id)

    @contextlib.asynccontextmanager
    async def console(
        self, host: str, server_id: str, kind: str
    ) -> AsyncIterator[FakeConsoleConnection]:
        connection = await self._harness.fakes[host].console(server_id, kind)
        reader, writer = await asyncio.open_connection(sock=connection)
        try:
            yield FakeConsoleConnection(reader, writer)
        finally:
            writer.close()

    async def diagnostics(self, host: str, server_id: str) -> dict[str, Any]:
        return await self._harness.fakes[host].diagnostics(server_id)

    async def set_password(self, host: str, server_id: str, user: str, password: str) -> None:
        await self._harness.fakes[host].set_password(server_id, user, password)


class LocalApi:
    """The Compute API for an in-process agent, called without HTTP."""

    def __init__(self, service: Service, host: str) -> None:
        self._service = service
        self._host = host
        self.down = False

    async def poll_desired_state(self, known_version: str, wait_s: float) -> DesiredHostState:
        while True:
            feed = self._service.desired_state_changed.of(self._host)
            mark = feed.mark
            host_state = await desired_state.prepare_to_send(
                self._service, self._host, known_version
            )
            if host_state.version != known_version:
                return host_state
            await feed.wait(wait_s, mark)

    async def report(self, host_report: HostReport) -> None:
        if self.down:
            raise Unavailable("Down", "cut off")
        async with self._service.database.write() as db:
            await observed_state.apply_report(db, self._service, self._host, host_report)


class InProcessLink(ServiceLink):
    """A host's service link to the in-process API."""

    def __init__(self, harness: ComputeHarness, host: str) -> None:
        self.app, self._node = harness.app, host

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
        reply = reply_of(await self.app.handle(request_of(head, body or b"")))
        return ClientReply(reply.status, reply.headers, reply.raw)


class ComputeHarness:
    """A harness for the Compute API; send requests with `call`."""

    schemas: tuple[Schema, ...] = (
        authd.migrations.SCHEMA,
        blockd.migrations.SCHEMA,
        imaged.migrations.SCHEMA,
        networkd.migrations.SCHEMA,
        SCHEMA,
    )

    def __init__(self, directory: Path, url: str = "", *, hosts: int = 2) -> None:
        self.directory = directory
        self.loop, self.env, self.database = self._create_runtime(url)
        keys.create(directory / "keys", self.env)
        self.keyring = Keyring(directory / "keys")
        self.keyring.load()
        self.steps = CrashPoints()
        self._tokens: dict[str, str] = {}
        self.fakes: dict[str, FakeHypervisor] = {}
        self._migrators: dict[str, FakeMigrator] = {}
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
        )  # Image limits are stored in the identity tables.
        self.networks = Networks(self, authenticate, callbacks)
        self.images = Images(self, authenticate, callbacks)
        self.volumes = Volumes(self, self.images, authenticate, callbacks)
        self.service = Service(
            self.env,
            self.database,
            Policy(RULES, self.policy_file),
            "node1",
            self.networks.api,
            self.volumes.api,
            self.images.api,
            FakeDaemons(self),
            apps,
            Vault(directory / "vault", self.env),
        )
        self.run(migrate(self.database, SCHEMA))
        subscribe(self.service, callbacks)
        self.app = API.create_app(self.service, authenticate, "http://cloud.test:5000")
        dependency_apps = (self.networks.app, self.volumes.app, self.images.app)
        placement_app = placement.API.create_app(
            self.service, authenticate, "http://cloud.test:5000"
        )
        self.apps = {
            api_app.prefix: api_app for api_app in (self.app, placement_app, *dependency_apps)
        }
        apps.add(*self.apps.values())
        self.worker = create_worker(self.service)
        self.networks.begin()
        self.images.add(IMAGE, name="tiny", min_disk=1)
        self._count_writes()
        for number in range(hosts):
            self.add_host(f"host{number + 1}")
        for name, ram, disk in (("1", 512, 1), ("2", 1024, 2)):
            sizes = {"name": f"f{name}", "id": name, "ram": ram, "vcpus": 1, "disk": disk}
            self.admin("POST", "/flavors", {"flavor": sizes})

    def _create_runtime(self, url: str) -> tuple[asyncio.AbstractEventLoop, FakeClockEnv, Database]:
        """Create the event loop, environment and database, running in real time."""
        database = open_database(self.directory, url, schemas=self.schemas)
        return asyncio.new_event_loop(), FakeClockEnv(), database

    def _count_writes(self) -> None:
        """Make every write transaction a step at which the process can crash."""
        original_write = self.database.write

        @contextlib.asynccontextmanager
        async def write() -> AsyncIterator[Connection]:
            async with original_write() as db:
                yield db
            self.steps.step("written")

        self.database.write = write  # type: ignore[method-assign]

    def fail_job_inserts(self) -> None:
        """Make job inserts fail, since the job is the last thing that an action writes."""
        trigger = (
            f"CREATE TRIGGER refuse BEFORE INSERT ON {servers.JOBS.table.name}"
            " BEGIN SELECT RAISE(ABORT, 'no job'); END"
        )
        self._execute(trigger)

    def allow_job_inserts(self) -> None:
        """Undo `fail_job_inserts`."""
        self._execute("DROP TRIGGER refuse")

    def watch(self) -> None:
        """Start recording every server state, however briefly it lasts."""
        self._execute("CREATE TABLE seen (vm_state TEXT, task_state TEXT)")
        self._execute(
            f"CREATE TRIGGER watch AFTER UPDATE OF vm_state, task_state ON {servers.TABLE.name}"
            " BEGIN INSERT INTO seen VALUES (NEW.vm_state, NEW.task_state); END"
        )

    def recorded_states(self) -> list[tuple[str, str | None]]:
        """Return and clear the states recorded since the previous call."""

        async def run() -> list[tuple[str, str | None]]:
            async with self.database.write() as db:
                state_rows = (
                    await db.exec_driver_sql("SELECT vm_state, task_state FROM seen")
                ).all()
                await db.exec_driver_sql("DELETE FROM seen")
            return [(vm_state, task_state) for vm_state, task_state in state_rows]

        states: list[tuple[str, str | None]] = self.run(run())
        return states

    def _execute(self, statement: str) -> None:
        async def run() -> None:
            async with self.database.write() as db:
                await db.exec_driver_sql(statement)

        self.run(run())

    @contextlib.contextmanager
    def at_work(self) -> Iterator[Callable[[], None]]:
        """Run the workers in the background; call the yielded function to start the hosts."""

        async def begin(*loops: Callable[[], Awaitable[None]]) -> list[asyncio.Future[None]]:
            return [asyncio.ensure_future(run_loop()) for run_loop in loops]

        workers = (self.worker, self.volumes.worker, self.images.worker)
        tasks = self.run(begin(*(job_worker.run_forever for job_worker in workers)))
        try:
            hosts = [agent.run_forever for agent in self.agents.values()]
            yield lambda: tasks.extend(self.run(begin(*hosts)))
        finally:
            self.run(self._stop(tasks))

    @contextlib.contextmanager
    def fast_forward(self, name: str) -> Iterator[None]:
        """Fast-forward the clock for jobs that wait on a server's host.

        The steps are small, because a large jump would look like a pause of the API process.
        """

        async def run() -> None:
            while True:
                await asyncio.sleep(0.02)
                self.env.advance(4)
                self.service.observed_state_changed.wake(name)

        clock_task = self.loop.create_task(run())
        try:
            yield
        finally:
            clock_task.cancel()

    def wait_for(self, condition: Callable[[], bool]) -> None:
        """Run background tasks until a condition is true."""
        for _ in range(1000):
            if condition():
                return
            self.run(asyncio.sleep(0.005))
        raise AssertionError("it never came")

    def wait_for_jobs(self) -> None:
        """Run background tasks until no job is pending."""
        self.wait_for(lambda: not self.run(self._pending()))

    def _workers(self) -> list[asyncio.Task[None]]:
        """Start the compute, volume and image workers."""
        loops = (
            self.worker.run_forever(),
            self.volumes.worker.run_forever(),
            self.images.worker.run_forever(),
        )
        return [asyncio.create_task(coroutine) for coroutine in loops]

    def add_host(self, name: str, **sizes: Any) -> FakeHypervisor:
        """Add a fake host that runs in the harness's loop, and send its first report."""
        values = {"vcpus": 4, "memory_mb": 4096, "disk_gb": 100, "hypervisor_type": "QEMU", **sizes}
        capacity = Capacity(**values, hypervisor_version=7, hostname=name)
        fake = FakeHypervisor(self.env, capacity, self._migrators)
        api = LocalApi(self.service, name)
        files = self.directory / f"files-{name}"
        files.mkdir()
        memory = NvramStore(files, ComputeApiClient(InProcessLink(self, name), name))
        commands = CommandLog(self.directory / f"{name}.json")
        agent = Agent(name, fake, api, commands, nvram=memory)
        self.fakes[name], self.apis[name], self.agents[name] = fake, api, agent
        self.freezers[name] = Freezer(lambda _: fake, files)
        self.run(agent.reconcile_once())
        return fake

    def restart_agent(self, name: str) -> None:
        """Replace a host's agent as after a crash. Its guests are unaffected."""
        self.run(self.agents[name].migrations.close())
        commands = CommandLog(self.directory / f"{name}.json")
        self.agents[name] = Agent(name, self.fakes[name], self.apis[name], commands)

    def run(self, coroutine: Awaitable[T]) -> T:
        """Run a coroutine in the harness's event loop."""
        return self.loop.run_until_complete(coroutine)

    def report(self, name: str) -> None:
        """Make a host reconcile and report, even if nothing has changed."""
        self.agents[name]._last_report = None
        self.run(self.agents[name].reconcile_once())

    def run_until_idle(self, timeout_s: float = 120) -> None:
        """Run the workers and hosts until no job is pending."""
        self.run(self._settle(timeout_s))

    async def _settle(self, timeout_s: float) -> None:
        tasks = self._workers()
        tasks += [
            asyncio.create_task(agent.run_forever())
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
        """Crash at the `step`-th step from now, and return True if it was reached.

        The replacement process has the same node name and retains only the state in SQL and in
        other services.
        """
        self.steps.count, self.steps.die_at = 0, step
        try:
            self.run(self._run_until_crash())
            died = self.steps.count >= step
        finally:
            self.steps.die_at = -1
        self.restart_workers()
        return died

    def restart_workers(self) -> None:
        """Replace the workers as after a crash; the new ones take over the old jobs."""
        self.worker = create_worker(self.service)
        self.volumes.worker = blockd.worker.create_worker(self.volumes.service)

    async def _run_until_crash(self) -> None:
        tasks = self._workers()
        tasks += [asyncio.create_task(agent.run_forever()) for agent in self.agents.values()]
        self.service.wake()
        # Silence errors from the crashed tasks.
        asyncio.get_running_loop().set_exception_handler(lambda *_: None)
        try:
            async with asyncio.timeout(60):
                while self.steps.count < self.steps.die_at and await self._pending():
                    await asyncio.sleep(0.005)
        finally:
            await self._stop(tasks)

    async def _stop(self, tasks: Sequence[asyncio.Future[None]]) -> None:
        """Cancel tasks between transactions, because an open one would outlive its task."""
        async with self.database._writing:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _pending(self) -> int:
        # Ignore jobs scheduled further in the future.
        soon_us = self.env.wall_us() + 60_000_000
        jobs = (blockd.db.job_queue.JOBS.table, imaged.job_queue.JOBS.table)
        async with self.database.read() as db:
            others = [
                await rows.count(db, job_table, job_table.c.lease_us < soon_us)
                for job_table in jobs
            ]
            return await servers.JOBS.pending(db) + sum(others)

    def close(self) -> None:
        """Close the harness, and assert that no host got a guest that libvirt would reject."""
        self.run(self._end())
        # SQLite's threads need an open loop to deliver their results.
        for thread in threading.enumerate():
            if "_connection_worker_thread" in thread.name:
                thread.join(0.05)
        self.loop.close()
        assert [rejection for fake in self.fakes.values() for rejection in fake.refused] == []

    async def _end(self) -> None:
        for agent in self.agents.values():
            await agent.migrations.close()
        await cancel_tasks_and_close(self.database)

    def token(self, caller: str) -> str:
        """Return a token for `project[:persona]`, such as `admin` or `demo:reader`."""
        if caller not in self._tokens:
            project, _, persona = caller.partition(":")
            persona = persona or (project if project in {"admin", "service"} else "member")
            now_us = self.env.wall_us()
            identity = Identity(
                user_id=f"{persona[0]}" * 31 + project[0],
                user_name=caller,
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
            self._tokens[caller] = encrypt_identity(
                self.keyring.primary, self.env.random_bytes(12), identity
            )
        return self._tokens[caller]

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
        """Send a request to a path below `prefix`; `who=None` sends no token."""
        parts = urlsplit(path)
        data = raw if raw is not None else (b"" if body is None else json.dumps(body).encode())
        request_headers = {b"host": b"cloud.test:5000", b"content-type": content_type.encode()}
        if who is not None:
            request_headers[b"x-auth-token"] = self.token(who).encode()
        # Another service's microversion, including its name.
        if version is not None and " " in version:
            request_headers[b"openstack-api-version"] = version.encode()
        elif version is not None and prefix.startswith(("/compute", "/placement")):
            request_headers[b"openstack-api-version"] = f"compute {version}".encode()
        request = Request(method, prefix + parts.path, parts.query, request_headers)
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(self.run(self.apps["/" + prefix.split("/")[1]].handle(request)))

    def admin(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        """Send a request as an administrator."""
        return self.call(method, path, body, who="admin", **options)

    def begin(self, *, who: str = "demo", **attributes: Any) -> str:
        """Request a server and return its ID, without waiting for the build."""
        fields = {
            "name": "one",
            "flavorRef": "1",
            "imageRef": IMAGE,
            "networks": [{"uuid": NETWORK}],
            **attributes,
        }
        hints = fields.pop("hints", None)
        body = {"server": {key: value for key, value in fields.items() if value is not None}}
        if hints:
            body["os:scheduler_hints"] = hints
        reply = self.call("POST", "/servers", body, who=who)
        assert reply.status == 202, reply
        return str(reply.body["server"]["id"])

    def boot(self, **attributes: Any) -> dict[str, Any]:
        """Create a server and return it after its build has succeeded or failed."""
        name = self.begin(**attributes)
        self.run_until_idle()
        return self.show(name)

    def show(self, name: str) -> dict[str, Any]:
        """Return a server as an administrator sees it."""
        reply = self.admin("GET", f"/servers/{name}")
        assert reply.status == 200, reply
        server: dict[str, Any] = reply.body["server"]
        return server

    def act(self, name: str, action: str, body: Any = None, **options: Any) -> Reply:
        """Send a server action and run the resulting jobs."""
        reply = self.call("POST", f"/servers/{name}/action", {action: body}, **options)
        self.run_until_idle()
        return reply

    def status(self, name: str) -> str:
        """Return a server's status, or `gone` if it does not exist."""
        reply = self.admin("GET", f"/servers/{name}")
        return "gone" if reply.status == 404 else str(reply.body["server"]["status"])

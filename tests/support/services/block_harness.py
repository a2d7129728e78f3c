"""In-process Block Storage harness with real routes and SQL.

Volumes are in memory and the clock is fake.
"""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import AsyncIterator, Awaitable, Sequence
from pathlib import Path
from typing import Any, TypeVar, cast
from urllib.parse import urlsplit

import sqlalchemy as sa

from authd.migrations import SCHEMA as IDENTITY
from blockd.app import API, prepare
from blockd.contract import ExportInfo, ExportRow, Limits
from blockd.db import job_queue
from blockd.migrations import SCHEMA
from blockd.rules import RULES
from blockd.service import Service
from blockd.worker import create_worker
from core.api.fault import unauthorized
from core.auth import keyring as keys
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.keyring import Keyring
from core.auth.policy import Policy
from core.auth.revocation import RevocationList
from core.auth.token import audit_text, encrypt_identity
from core.errors import Conflict, NotFound, Refused, Unavailable
from core.http.server import Request
from core.sql import rows
from core.sql.callbacks import Callbacks
from core.sql.schema_upgrade import migrate
from imaged.app import Components
from imaged.content import ImageStore
from imaged.db import images
from imaged.image_api import ImageAPI
from imaged.migrations import SCHEMA as IMAGE_SCHEMA
from imaged.tables.image import ImageRow
from tests.support.databases import open_database
from tests.support.services.identity_harness import FakeClockEnv, Reply, reply_of
from tests.support.services.image_service import open_image_service, skip_hashing
from tests.support.task_cleanup import cancel_tasks_and_close
from volume.contract import BLOCK_STORAGE, IMAGES
from volume.memory import MemoryVolumes

ROLES = {
    "admin": ("admin", "manager", "member", "reader"),
    "member": ("member", "reader"),
    "reader": ("reader",),
}
PROJECTS = {"admin": "a" * 32, "demo": "d" * 32, "other": "e" * 32}
T = TypeVar("T")


async def any_owner_is_active(*_: object) -> bool:
    """Replace `authd.assignment.owners.is_owner_active` for users that exist in no table."""
    return True


class MemoryExports:
    """A fake `blockd.contract.Exports` that only records calls."""

    def __init__(self, volumes: MemoryVolumes, node: str = "node1") -> None:
        self.volumes = volumes
        self.node = node
        self.relays: set[str] = set()
        self.held: list[tuple[str, ...]] = []
        self.hold_expired = False  # Makes the next `release` fail because the hold expired.
        self.open_exports: dict[str, tuple[str, bool, Limits]] = {}
        self.clients: dict[str, int] = {}  # Client counts of the exports that have clients.
        self.flushed: list[str] = []
        self.cuts: list[tuple[str, ...]] = []
        self.down = False

    async def open(
        self, volume_id: str, attachment_id: str, *, read_only: bool, limits: Limits, after: str
    ) -> ExportInfo:
        if self.down:
            raise Unavailable("Down", "the daemon does not answer")
        self.relays.discard(attachment_id)
        await self.volumes.attach(volume_id, f"node {self.node}", after)
        self.open_exports[attachment_id] = (volume_id, read_only, limits)
        where = (attachment_id, "127.0.0.1", 10809, True, "/run/block.sock", self.node)
        return ExportInfo(*where)

    async def relay(self, attachment_id: str, info: ExportInfo) -> ExportInfo:
        self.relays.add(attachment_id)
        return ExportInfo(attachment_id, info.host, info.port, True, "/run/relay.sock", self.node)

    async def close(self, attachment_id: str) -> None:
        self.relays.discard(attachment_id)
        if self.down:
            raise Unavailable("Down" if self.node == "node1" else "NoNode", "it does not answer")
        self.open_exports.pop(attachment_id, None)

    async def close_unused(self, attachment_id: str) -> None:
        self.relays.discard(attachment_id)
        if attachment_id in self.open_exports:
            volume = await self.volumes.describe(self.open_exports[attachment_id][0])
            if volume.owner != f"node {self.node}":
                del self.open_exports[attachment_id]

    async def hold(self, volume_ids: Sequence[str]) -> None:
        self.held.append(tuple(volume_ids))

    async def release(self, volume_ids: Sequence[str]) -> None:
        self.held.remove(tuple(volume_ids))
        if self.hold_expired:
            self.hold_expired = False
            raise Conflict("HoldOver", "held for too long")

    async def flush(self, volume_id: str) -> None:
        self.flushed.append(volume_id)

    async def snapshot_together(self, pairs: Sequence[tuple[str, str]]) -> None:
        self.cuts.append(tuple(volume_id for volume_id, _ in pairs))
        for volume_id, snapshot_id in pairs:
            await self.volumes.snapshot(volume_id, snapshot_id)

    async def resize(self, volume_id: str, size: int) -> None:
        if self.down:
            raise Unavailable("Down", "the daemon does not answer")
        await self.volumes.resize(volume_id, size)

    async def rows(self) -> Sequence[ExportRow]:
        if self.down:
            raise Unavailable("Down", "the daemon does not answer")
        return [
            ExportRow(name, volume_id, read_only, 0, self.clients.get(name, 0), "")
            for name, (volume_id, read_only, _) in self.open_exports.items()
        ]


class MemoryNodes:
    """A fake `blockd.contract.Nodes` with the local `node1` and any nodes a test adds."""

    def __init__(self, local: MemoryExports) -> None:
        self.all = {local.node: local}
        self.own = local

    def add(self, node: str) -> MemoryExports:
        self.all[node] = MemoryExports(self.own.volumes, node)
        return self.all[node]

    def node_for_host(self, host: str) -> str:
        return host if host in self.all else self.own.node

    def names(self) -> list[str]:
        return list(self.all)

    def exports(self, node: str) -> MemoryExports:
        if node not in {"", *self.all}:
            raise NotFound("NoNode", node)
        return self.all[node or self.own.node]


class Images:
    """The real image service, sharing block storage's database and volumes."""

    def __init__(self, harness: BlockStorageHarness, directory: Path) -> None:
        self._harness = harness
        # Project limits are stored in the identity tables.
        harness.run(migrate(harness.database, IDENTITY))
        self.library = harness.run(
            open_image_service(
                harness.env,
                harness.database,
                harness.volumes.for_service(IMAGES),
                data=directory,
                policy_file=directory / "policy" / "image.yaml",
                node="node1",
                callbacks=harness.callbacks,
            )
        )
        self.api = ImageAPI(self.library)
        self.worker = Components(self.library).worker
        skip_hashing(self.worker)

    def add(
        self, data: bytes = b"", *, who: str = "demo", status: str = "active", **columns: Any
    ) -> str:
        """Create an image with the given data and return its ID."""
        row = images.new_row(self.library.new_id(), self.library.now_us())
        row |= {"owner": PROJECTS[who], "disk_format": "raw", "container_format": "bare"}
        row |= {"status": status, "size": len(data), "visibility": "public"}
        row |= cast("ImageRow", columns)

        async def work() -> None:
            if data:
                row["volume_id"] = self.library.new_volume_id()
                contents = ImageStore(self.library)
                await contents.store(
                    row["volume_id"], _single_chunk(data), size_hint=0, size_max=1 << 40
                )
                await contents.freeze(row["volume_id"])
            async with self._harness.database.write() as db:
                await images.create(db, row)

        self._harness.run(work())
        return str(row["id"])

    def row(self, image_id: str) -> ImageRow | None:
        """Return an image's current row, or None if it is deleted."""

        async def work() -> ImageRow | None:
            async with self._harness.database.read() as db:
                return await images.get(db, image_id)

        return self._harness.run(work())

    def delete(self, image_id: str) -> None:
        """Delete an image as its owner would."""

        async def work() -> None:
            async with self._harness.database.write() as db:
                await self.api.delete(db, image_id)

        self._harness.run(work())


async def _single_chunk(data: bytes) -> AsyncIterator[bytes]:
    yield data


class MemoryChunks:
    """A fake `blockd.contract.Chunks` backed by a dict."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str], bytes] = {}
        self.put_count = 0

    async def put(self, container: str, name: str, data: bytes) -> None:
        self.put_count += 1
        self.objects[container, name] = bytes(data)

    async def get(self, container: str, name: str) -> bytes:
        try:
            return self.objects[container, name]
        except KeyError:
            raise NotFound("NoSuchObject", name) from None

    async def delete(self, container: str, name: str) -> None:
        self.objects.pop((container, name), None)

    async def names(self, container: str, prefix: str) -> list[str]:
        object_names = (
            name for object_container, name in self.objects if object_container == container
        )
        return sorted(name for name in object_names if name.startswith(prefix))[:2]


class BlockStorageHarness:
    """A harness for the Block Storage API; jobs run on `run_until_idle` or after each `call`."""

    def __init__(self, directory: Path, url: str = "") -> None:
        self.loop = asyncio.new_event_loop()
        self.env = FakeClockEnv()
        self.database = open_database(directory, url, schemas=(IDENTITY, IMAGE_SCHEMA, SCHEMA))
        keys.create(directory / "keys", self.env)
        self.keyring = Keyring(directory / "keys")
        self.keyring.load()
        self.volumes = MemoryVolumes(self.env.wall_us, service=BLOCK_STORAGE)
        self.library = self.volumes.for_service("")  # Also sees the image service's volumes.
        self.exports = MemoryExports(self.volumes)
        self.nodes = MemoryNodes(self.exports)
        self.callbacks = Callbacks()
        self.chunks = MemoryChunks()
        self.policy_file = directory / "policy" / "block.yaml"
        self.images = Images(self, directory)
        self.service = Service(
            self.env,
            self.database,
            Policy(RULES, self.policy_file),
            "node1",
            self.volumes,
            self.nodes,
            self.images.api,
            self.chunks,
            any_owner_is_active,
            self.callbacks,
        )
        self.run(migrate(self.database, SCHEMA))
        self.run(prepare(self.service))
        self.app = API.create_app(self.service, self.authenticate, "http://cloud.test:5000")
        self.worker = create_worker(self.service)
        self.settles = True  # Run jobs after each call.
        self._tokens: dict[str, str] = {}

    async def authenticate(self, request: Request) -> Identity | None:
        """Return the identity of the request's token, or None if it has none."""
        token = request.header("x-auth-token")
        verifier = Authenticator(self.env, self.keyring, RevocationList())
        try:
            return None if token is None else verifier.verify(token)
        except Refused:
            raise unauthorized() from None

    def run(self, coroutine: Awaitable[T]) -> T:
        """Run a coroutine in the harness's event loop."""
        return self.loop.run_until_complete(coroutine)

    def run_until_idle(self) -> None:
        """Run all ready jobs, including those of the image service."""

        async def work() -> None:
            self.service.woken.set()
            while self.service.woken.is_set():
                self.service.woken.clear()
                await self.worker.run_until_idle()
                await self.images.worker.run_until_idle()

        self.run(work())

    def reverse_job_order(self) -> None:
        """Reverse the job order, to simulate another worker finishing newer jobs first."""
        table = job_queue.TABLE
        newest = sa.select(table).order_by(table.c.created_us.desc(), table.c.kind.desc())

        async def turn() -> None:
            async with self.database.write() as db:
                for number, row in enumerate(await rows.fetch_all(db, newest)):
                    await rows.update(db, table, row["id"], {"created_us": number})

        self.run(turn())

    def close(self) -> None:
        """Close the database and the event loop."""
        self.run(self._end())
        # SQLite's threads need an open loop to deliver their results.
        for thread in threading.enumerate():
            if "_connection_worker_thread" in thread.name:
                thread.join(0.05)
        self.loop.close()

    async def _end(self) -> None:
        await cancel_tasks_and_close(self.database)

    def token(self, caller: str) -> str:
        """Return a token for `project[:persona]`, such as `admin` or `demo:reader`."""
        if caller not in self._tokens:
            project, _, persona = caller.partition(":")
            persona = persona or ("admin" if project == "admin" else "member")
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
        version: str | None = "latest",
        raw: bytes | None = None,
    ) -> Reply:
        """Send a request to a path below /volume/v3; `who=None` sends no token."""
        reply: Reply = self.run(self.acall(method, path, body, who=who, version=version, raw=raw))
        if self.settles:
            self.run_until_idle()
        return reply

    async def acall(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        who: str | None = "demo",
        version: str | None = "latest",
        raw: bytes | None = None,
    ) -> Reply:
        """Send a request asynchronously, without running jobs afterwards."""
        parts = urlsplit(path)
        data = raw if raw is not None else (b"" if body is None else json.dumps(body).encode())
        sent = {b"host": b"cloud.test:5000", b"content-type": b"application/json"}
        if who is not None:
            sent[b"x-auth-token"] = self.token(who).encode()
        if version is not None:
            sent[b"openstack-api-version"] = f"volume {version}".encode()
        request = Request(method, "/volume/v3" + parts.path, parts.query, sent)
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        return reply_of(await self.app.handle(request))

    def admin(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        """Send a request as an administrator."""
        return self.call(method, path, body, who="admin", **options)

    def create(self, kind: str, *, who: str = "demo", **attributes: Any) -> dict[str, Any]:
        """Create a resource such as a volume or snapshot, and return it once it is ready."""
        plural = f"{kind}s"
        reply = self.call("POST", f"/{plural}", {kind: attributes}, who=who)
        assert reply.status in {200, 202}, reply
        self.run_until_idle()
        name = reply.body[kind]["id"]
        resource: dict[str, Any] = self.call("GET", f"/{plural}/{name}", who=who).body[kind]
        return resource

    def status(self, kind: str, name: str) -> str:
        """Return a resource's status, or `gone` if it does not exist."""
        reply = self.admin("GET", f"/{kind}s/{name}")
        return "gone" if reply.status == 404 else str(reply.body[kind]["status"])

    def write(self, engine_id: str, offset: int, data: bytes) -> None:
        """Write bytes directly to a volume in the volume engine."""

        async def work() -> None:
            disk = await self.volumes.attach(engine_id, "test")
            await disk.write(offset, data)
            await disk.close()

        self.run(work())

    def read(self, engine_id: str, offset: int, length: int) -> bytes:
        """Read bytes directly from a volume in the volume engine."""

        async def work() -> bytes:
            disk = await self.library.view(engine_id)
            return await disk.read(offset, length)

        data: bytes = self.run(work())
        return data

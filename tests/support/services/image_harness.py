"""In-process image harness with real routes and SQL.

Volumes are in memory and the clock is adjustable.
"""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Awaitable
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import msgspec

from authd.catalog import services
from authd.migrations import SCHEMA as IDENTITY
from authd.resource import limits
from authd.tables.catalog import ServiceRow
from authd.tables.limit import LimitRow, RegisteredLimitRow
from core.api.context import RequestContext
from core.api.fault import unauthorized
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.errors import NotFound
from core.http.server import Request
from core.jobs.worker import Worker
from core.settings.image import ImageSettings
from core.sql import rows
from core.sql.callbacks import Callbacks
from core.sql.database import Database
from core.sql.schema_upgrade import migrate
from imaged.app import API as IMAGE_API
from imaged.app import Components
from imaged.db import images
from imaged.migrations import SCHEMA
from imaged.service import Service
from imaged.tables.job import JobParameters
from tests.support.databases import open_database
from tests.support.services.identity_harness import FakeClockEnv, Reply
from tests.support.services.image_service import open_image_service
from tests.support.task_cleanup import cancel_tasks_and_close
from volume.contract import Volumes
from volume.memory import MemoryVolumes

ROLES = {
    "admin": ("admin", "manager", "member", "reader"),
    "service": ("service", "admin", "manager", "member", "reader"),
    "cloud_admin": ("cloud_admin", "member", "reader"),
    "member": ("member", "reader"),
    "reader": ("reader",),
}
PROJECTS = {"admin": "a" * 32, "demo": "d" * 32, "other": "e" * 32, "service": "f" * 32}
OCTETS = {"content-type": "application/octet-stream"}
PATCH = {"content-type": "application/openstack-images-v2.1-json-patch"}
MIB = 1 << 20
T = TypeVar("T")


class Runner:
    """A wrapper for running the job worker manually."""

    def __init__(self, worker: Worker[Service, JobParameters]) -> None:
        self._worker = worker
        self.run_forever = worker.run_forever

    async def settle(self) -> None:
        """Run all ready jobs and the periodic purge."""
        await self._worker.run_until_idle()
        await self._worker.purge_if_due()


class ImageHarness:
    """A harness for the Image API; callers are written as `role` or `role@project`."""

    def __init__(
        self,
        directory: Path,
        url: str = "",
        *,
        volumes: Volumes | None = None,
        settings: dict[str, Any] | None = None,
    ) -> None:
        self.directory = directory
        self.url = url or f"sqlite:///{directory}/cloud.db"
        self.loop = asyncio.new_event_loop()
        self.env = FakeClockEnv()
        self._databases: list[Database] = []  # One per simulated process so far.
        self.volumes: Volumes = volumes or MemoryVolumes(self.env.wall_us)
        self._settings = msgspec.convert(settings or {}, ImageSettings)
        self.start()

    def start(self, node: str = "node-1") -> None:
        """Start the service, or restart it as a new process on the same rows and volumes."""
        self.database = open_database(self.directory, self.url, schemas=(IDENTITY, SCHEMA))
        self._databases.append(self.database)
        # Project limits are stored in the identity tables.
        self.run(migrate(self.database, IDENTITY))
        self.library = self.run(
            open_image_service(
                self.env,
                self.database,
                self.volumes,
                data=self.directory,
                policy_file=self.directory / "image.yaml",
                node=node,
                callbacks=Callbacks(),
                settings=self._settings,
            )
        )
        self.service = Components(self.library)
        self.app = IMAGE_API.create_app(self.service, self._authenticate, "http://cloud.test:5000")
        self.runner = Runner(self.service.worker)
        self.run(self.service.worker.release_stale())

    async def _authenticate(self, request: Request) -> Identity | None:
        caller = request.header("x-auth-token")
        return None if caller is None else self.identity(caller)

    def identity(self, caller: str) -> Identity:
        """Return a caller's identity, or raise Fault 401 for an unknown role."""
        role, _, project = caller.partition("@")
        if role not in ROLES:
            raise unauthorized()
        project = project or {"admin": "admin", "service": "service"}.get(role, "demo")
        return Identity(
            user_id=f"user-{role}", project_id=PROJECTS[project], roles=ROLES[role], user_name=role
        )

    def limit(self, project: str = "", **resources: int) -> None:
        """Set image limits in the identity service, as defaults or for one project.

        The defaults must be registered before a project's limits.
        """

        async def work() -> None:
            async with self.database.write() as db:
                for name, maximum in resources.items():
                    if project:
                        limit_row = LimitRow(
                            id=f"{project}-{name}",
                            registered_limit_id=name,
                            project_id=PROJECTS[project],
                            domain_id="",
                            resource_limit=maximum,
                            description=None,
                        )
                        await rows.insert(db, limits.LIMITS, limit_row)
                        continue
                    registered = RegisteredLimitRow(
                        id=name,
                        service_id="images",
                        region_id="",
                        resource_name=name,
                        default_limit=maximum,
                        description=None,
                    )
                    await rows.insert(db, limits.REGISTERED, registered)
                if await rows.by_id(db, services.TABLE, "images") is None:
                    service = ServiceRow(id="images", type="image", enabled=True, extra={})
                    await rows.insert(db, services.TABLE, service)

        self.run(work())

    def context(self, caller: str) -> RequestContext:
        """Return a caller's context as another service would pass it, with its own policy."""
        return RequestContext(Policy((), self.directory / "other.yaml"), self.identity(caller))

    def run(self, coroutine: Awaitable[T]) -> T:
        """Run a coroutine in the harness's event loop."""
        return self.loop.run_until_complete(coroutine)

    def run_until_idle(self) -> None:
        """Run all jobs that are due."""
        self.run(self.runner.settle())

    def close(self) -> None:
        """Close the databases and the event loop."""
        self.run(self._end())
        # SQLite's threads need an open loop to deliver their results.
        for thread in threading.enumerate():
            if "_connection_worker_thread" in thread.name:
                thread.join(0.05)
        self.loop.close()

    async def _end(self) -> None:
        while self._databases:
            await cancel_tasks_and_close(self._databases.pop())

    def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        who: str | None = "member",
        headers: dict[str, str] | None = None,
        raw: bytes | None = None,
    ) -> Reply:
        """Send a request to a path below /image; `who=None` sends no token."""
        return self.run(self.acall(method, path, body, who=who, headers=headers, raw=raw))

    async def acall(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        who: str | None = "member",
        headers: dict[str, str] | None = None,
        raw: bytes | None = None,
    ) -> Reply:
        """Send a request asynchronously; see `call`."""
        parts = urlsplit(path)
        data = raw if raw is not None else (b"" if body is None else json.dumps(body).encode())
        sent = {b"host": b"cloud.test:5000", b"accept": b"application/json"}
        if data:
            sent[b"content-type"] = b"application/json"
        if who is not None:
            sent[b"x-auth-token"] = who.encode()
        for name, value in (headers or {}).items():
            sent[name.lower().encode()] = value.encode()
        request = Request(method, "/image" + parts.path, parts.query, sent)
        request.body.length = len(data)
        if data:
            request.body.feed(data)
        request.body.finish()
        response = await self.app.handle(request)
        raw_body = response.body if isinstance(response.body, bytes) else b""
        if not isinstance(response.body, bytes):
            raw_body = b"".join([chunk async for chunk in response.body])
        names = {name.lower(): value for name, value in response.headers}
        kind = names.get("content-type", "")
        return Reply(
            response.status,
            names,
            json.loads(raw_body) if "json" in kind and raw_body else None,
            raw_body,
        )

    def image(
        self, data: bytes | None = None, *, who: str = "member", **fields: Any
    ) -> dict[str, Any]:
        """Create an image and upload `data` if it is given."""
        attributes = {"disk_format": "raw", "container_format": "bare", **fields}
        reply = self.call("POST", "/v2/images", attributes, who=who)
        assert reply.status == 201, reply
        created: dict[str, Any] = reply.body
        if data is not None:
            sent = self.upload(created["id"], data, who=who)
            assert sent.status == 204, sent
            created = self.show(created["id"], who=who)
        return created

    def volume_of(self, image_id: str) -> str:
        """Return the ID of the volume with an image's data, or an empty string."""

        volume_id: str = self.run(self._volume_of(image_id))
        return volume_id

    async def _volume_of(self, image_id: str) -> str:
        async with self.database.read() as db:
            row = await images.get(db, image_id)
        return "" if row is None else str(row["volume_id"])

    def upload(self, image_id: str, data: bytes, *, who: str = "member") -> Reply:
        """Upload an image's data."""
        return self.call("PUT", f"/v2/images/{image_id}/file", raw=data, headers=OCTETS, who=who)

    def start_stalled_upload(
        self, image_id: str, data: bytes, where: str = "file", *, announced: bool = True
    ) -> asyncio.Task[Any]:
        """Start an upload that sends some data and then stalls indefinitely."""
        sent = {b"host": b"cloud.test:5000", b"x-auth-token": b"member"}
        sent |= {name.encode(): value.encode() for name, value in OCTETS.items()}
        request = Request("PUT", f"/image/v2/images/{image_id}/{where}", "", sent)
        request.body.length = len(data) + 1 if announced else None
        request.body.feed(data)
        self.late = request.body

        async def begin() -> asyncio.Task[Any]:
            task = asyncio.create_task(self.app.handle(request))
            while not (volume_id := await self._volume_of(image_id)):
                await asyncio.sleep(0.001)
            while True:
                try:
                    await self.volumes.describe(volume_id)
                except NotFound:
                    await asyncio.sleep(0.001)
                else:
                    return task

        upload_task: asyncio.Task[Any] = self.run(begin())
        return upload_task

    def stage(self, image_id: str, data: bytes) -> Reply:
        """Upload an image's data to the staging area."""
        return self.call("PUT", f"/v2/images/{image_id}/stage", raw=data, headers=OCTETS)

    def show(self, image_id: str, *, who: str = "member") -> dict[str, Any]:
        """Return the image's current representation."""
        reply = self.call("GET", f"/v2/images/{image_id}", who=who)
        assert reply.status == 200, reply
        body: dict[str, Any] = reply.body
        return body

    def patch(self, image_id: str, *changes: dict[str, Any], who: str = "member") -> Reply:
        """Apply a JSON patch to an image."""
        return self.call("PATCH", f"/v2/images/{image_id}", list(changes), headers=PATCH, who=who)

    def fetch(self, url: str, *, who: str = "member", **fields: Any) -> dict[str, Any]:
        """Create an image, import it from a URL and wait for the import to end."""
        created = self.image(who=who, **fields)
        method = {"name": "web-download", "uri": url}
        reply = self.call("POST", f"/v2/images/{created['id']}/import", {"method": method}, who=who)
        assert reply.status == 202, reply
        self.run_until_idle()
        return self.show(created["id"], who=who)

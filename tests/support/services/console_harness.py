"""In-process harness for the web console and the whole control plane.

It has real routes and SQL, in-memory volumes and no guests. Service workers run in the harness's
loop whenever a page is requested.
"""

from __future__ import annotations

import asyncio
import dataclasses
import gzip
import threading
from collections import Counter
from collections.abc import Awaitable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import parse_qsl, urlencode, urljoin, urlsplit

from lxml import html
from urllib3 import encode_multipart_formdata

from authd.identity_api import IdentityAPI
from authd.service import Service as IdentityService
from blockd.contract import Chunks, Nodes
from computed.contract import Capacity
from computed.db import hosts
from computed.remote import HostAgents
from computed.service import Service as ComputeService
from core.http.server import Request, Response
from core.installation import Config, Installation, Secrets
from core.observability.metrics import Metrics
from core.rpc.queue_client import QueueClient
from core.service.context import CatalogEntry, ServiceContext
from core.settings.identity import IdentitySettings
from core.settings.image import ImageSettings
from core.settings.smtp import SmtpSettings
from proxy.s3.upload_cleanup import abort_uploads_of
from ringstack.apid.control_plane import compose
from ringstack.apid.main import Mounts
from ringstack.apid.operate.app import API as OPERATE_API
from ringstack.apid.services import enabled_services
from ringstack.dashboard.app import Console
from ringstack.dashboard.cookies import cookie_name_for
from ringstack.dashboard.login_links import LoginLinks
from ringstack.dashboard.request_context import ConsoleContext, PageRequest
from ringstack.dashboard.request_context import Reply as ApiReply
from ringstack.services.telemetry.contract import Measures
from ringstack.services.telemetry.local_measures import LocalMeasures
from ringstack.services.telemetry.points import MemoryPoints
from sim.plane.remote import FakeAgents, FakeChunks, FakeExports, FakeNodes
from sim.plane.sim_cloud import SilentLog
from store.contract import Store
from store.upload_journal import UploadCleanup
from tests.dashboard.console_client import LoadedPage
from tests.support.databases import open_database
from tests.support.services.console_objects import ConsoleObjectStore
from tests.support.services.console_queues import ConsoleQueues
from tests.support.services.identity_harness import FakeClockEnv
from tests.support.services.operate_harness import OperateHarness
from tests.support.task_cleanup import cancel_tasks_and_close
from volume.contract import BLOCK_STORAGE, Volumes
from volume.memory import MemoryVolumes

PASSWORD = "admin-secret"
SECRETS = Secrets(
    b"c" * 32, b"t" * 32, "ROOT" * 5, "s" * 30, "admin:admin", PASSWORD, "AUTH_" + "a" * 32, "demo"
)
ADDRESS = "http://cloud.test:5000"
TOKEN_COOKIE, RENEWAL_COOKIE = cookie_name_for(ADDRESS), cookie_name_for(ADDRESS, "renewal")
POLL_INTERVAL_S = 0.01
POLLS_MAX = 1000
T = TypeVar("T")


def check_page(text: str) -> None:
    """Assert the invariants of every page.

    A page has one heading, no inline scripts or styles, and unique IDs. Its forms show an
    equivalent command, and its row checkboxes have a bulk action bar.
    """
    page = html.fromstring(text)
    assert len(page.xpath("//h1")) == 1
    assert page.xpath("//@*[starts-with(name(), 'on')] | //script[not(@src)] | //@style") == []
    ids = page.xpath("//@id")
    assert len(ids) == len(set(ids))
    # The style sheet supports at most nine commands in one box.
    assert page.xpath("//*[@class='cmd'][count(pre) > 9]") == []
    if page.xpath("//nav") and page.xpath("//main//form[@method='post']"):
        is_confirmation = page.xpath(
            "//title[starts-with(., 'Confirm')]"
        )  # A confirmation page follows one that already showed the command.
        assert is_confirmation or page.xpath("//*[@class='cmd']/pre")
        assert page.xpath("//form[@method='post'][not(input[@name='shown_in'])]") == []
    counted = "ancestor::*[contains(concat(' ', @class, ' '), ' list ')]//div[@class='bulk']"
    assert page.xpath(f"//tbody//input[@type='checkbox'][not({counted})]") == []


class ConsoleHarness:
    """A console that `ConsoleUser` objects browse.

    Set `ring` to add devices for the operator pages, `objects` to add buckets, and `mail` to let
    alarms have e-mail recipients.
    """

    def __init__(
        self, directory: Path, *, ring: bool = False, objects: bool = False, mail: bool = False
    ) -> None:
        self.ring = OperateHarness(directory / "ring") if ring else None
        self.loop = asyncio.new_event_loop()
        self.env = FakeClockEnv()
        schemas = (entry.load().schema for entry in enabled_services({"operate"}))
        self.database = open_database(directory, schemas=tuple(filter(None, schemas)))
        self.calls: list[str] = []  # API calls made by the latest page.
        self.sent_bytes = 0  # Size of the latest page as sent.
        self.volumes = MemoryVolumes(self.env.wall_us)
        self.objects: ConsoleObjectStore | None = (
            None  # The object store that pages call, if enabled.
        )
        self.run(self._open(directory, objects=objects, mail=mail))

    async def _open(self, directory: Path, *, objects: bool, mail: bool) -> None:
        installation = Installation(directory)
        installation.policy.mkdir(exist_ok=True)
        config = Config(
            *("test", "127.0.0.1", 8080, 5000, "region", (), 1, "node1"),
            image=ImageSettings(download_allow=("127.0.0.0/8",)),
            identity_settings=IdentitySettings(password_expires_days=90),
            smtp=SmtpSettings(host="127.0.0.1", sender="a@cloud.test") if mail else SmtpSettings(),
        )
        self.context = context = ServiceContext(
            self.env, self.database, installation, config, SECRETS
        )
        exports = FakeExports(self.volumes.for_service(BLOCK_STORAGE), lambda _: 0)
        context.provide(Volumes, self.volumes)
        context.provide(Nodes, FakeNodes(exports))
        context.provide(Chunks, FakeChunks())
        context.provide(HostAgents, FakeAgents())
        context.provide(Measures, LocalMeasures(MemoryPoints()))
        # The operator API is always in the catalog, but is served only with `ring`.
        context.catalog.append(
            CatalogEntry("operate", "ringstack", "http://127.0.0.1:5000/operate/v1")
        )
        identity, *others = (entry.load() for entry in enabled_services({"operate"}))

        async def open_identity(_: ServiceContext) -> IdentityService:
            authority: IdentityService = await identity.open(context)
            self.authority = authority
            self.store = ConsoleObjectStore(self.env, self.authority, "region")
            self.queues = ConsoleQueues(self.env, self.store, "region")
            context.provide(QueueClient, self.queues)
            if objects:
                self.objects = self.store
                context.provide(Store, self.store.model)
                context.provide(
                    UploadCleanup, partial(abort_uploads_of, self.store.model, self.env)
                )
            return authority

        self.apps = await compose(
            context, [dataclasses.replace(identity, open=open_identity), *others]
        )
        apps = list(self.apps)
        if self.ring is not None:
            await self.ring.__aenter__()
            self.ring.service.apps.add(*apps)
            self.ring.service.database = self.database
            authenticate = context.require(IdentityAPI).token_authenticator("operate", "/operate")
            apps.append(OPERATE_API.create_app(self.ring.service, authenticate, ADDRESS))
        mounts = Mounts(context, apps, Metrics(), SilentLog())

        async def counted(request: Request) -> Response:
            self.calls.append(f"{request.method} {request.path}")
            return await mounts.handle(request)

        client: Any = self.store
        object_endpoint = "http://cloud.test:8080", 8080, "region"
        self.console_context = ConsoleContext(
            self.env, counted, client, *object_endpoint, LoginLinks(self.env), Counter()
        )
        self.console = Console(self.console_context)
        self._loops = [asyncio.ensure_future(work()) for work in context.loops]

    def call_api(self, user: ConsoleUser, method: str, target: str, body: Any = None) -> ApiReply:
        """Send an API request directly with a person's token, bypassing the pages."""
        sent = {"x-auth-token": user.token}
        page_request = PageRequest(self.console_context, Request("GET", "/", "", {}), {})
        return self.run(page_request.call_api(method, target, body, headers=sent))

    def add_host(self) -> None:
        """Register a host that reports once and is too small for any server."""
        service = self.context.require(ComputeService)

        async def report() -> None:
            async with self.database.write() as db:
                await hosts.record_heartbeat(
                    db, service, "host", Capacity(1, 8, 1, "fake", 1, "host")
                )

        self.run(report())

    def run(self, coroutine: Awaitable[T]) -> T:
        """Run a coroutine in the harness's event loop."""
        return self.loop.run_until_complete(coroutine)

    def close(self) -> None:
        """Stop the background tasks and close the database."""
        self.run(self._end())
        # SQLite's threads need an open loop to deliver their results.
        for thread in threading.enumerate():
            if "_connection_worker_thread" in thread.name:
                thread.join(0.05)
        self.loop.close()

    async def stop_workers(self) -> None:
        """Stop the services' background tasks, so that only requests change the state."""
        for task in self._loops:
            task.cancel()
        await asyncio.gather(*self._loops, return_exceptions=True)

    async def _end(self) -> None:
        await self.stop_workers()
        self.queues.close()
        if self.ring is not None:
            await self.ring.__aexit__()
        # Wait for connections that are closing.
        if left := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(left, timeout=1)
        await cancel_tasks_and_close(self.database)


class ConsoleUser:
    """A console user whose browser runs no scripts."""

    def __init__(
        self, harness: ConsoleHarness, name: str = "admin", password: str = PASSWORD
    ) -> None:
        self._harness = harness
        self.token = self.renewal_key = ""
        self.headers: dict[str, str] = {}  # Added to every request.
        self.log_in(name, password)

    def log_in(self, name: str, password: str) -> LoadedPage:
        """Log in through the form."""
        return self.post("/console/login", name=name, password=password)

    def get(self, path: str) -> LoadedPage:
        """Request a page."""
        return self._harness.run(self._send("GET", path, b""))

    def post(self, path: str, **fields: str | list[str]) -> LoadedPage:
        """Submit a form."""
        return self._harness.run(self._send("POST", path, urlencode(fields, doseq=True).encode()))

    def post_files(
        self, path: str, files: Sequence[tuple[str, str, bytes]], **fields: str | list[str]
    ) -> LoadedPage:
        """Submit a multipart form. Each of `files` is a field name, a file name and the content."""
        parts = [(name, (filename, content)) for name, filename, content in files]
        body, content_type = encode_multipart_formdata(
            [*parse_qsl(urlencode(fields, doseq=True), keep_blank_values=True), *parts]
        )
        return self._harness.run(self._send("POST", path, body, content_type))

    def put(self, path: str, data: bytes) -> LoadedPage:
        """Upload a file, as a page's script would."""
        return self._harness.run(self._send("PUT", path, data))

    async def _send(
        self, method: str, path: str, data: bytes, content_type: str = ""
    ) -> LoadedPage:
        for _ in range(5):
            parts = urlsplit(path)
            headers = {b"host": b"cloud.test:5000", b"origin": ADDRESS.encode()}
            headers[b"accept-encoding"] = b"gzip"
            if content_type:
                headers[b"content-type"] = content_type.encode()
            headers |= {name.encode(): value.encode() for name, value in self.headers.items()}
            cookies = f"; {TOKEN_COOKIE}={self.token}; {RENEWAL_COOKIE}={self.renewal_key}"
            headers[b"cookie"] = headers.get(b"cookie", b"") + cookies.encode()
            request = Request(method, parts.path, parts.query, headers)
            request.body.length = len(data)
            if data:
                request.body.feed(data)
            request.body.finish()
            self._harness.calls.clear()
            if self._harness.objects is not None:
                self._harness.objects.calls.clear()
            response = await self._harness.console.handle(request)
            assert isinstance(response.body, bytes)
            self._harness.sent_bytes = len(response.body)
            response_headers = dict(response.headers)
            new_cookies = dict(
                value.partition(";")[0].split("=", 1)
                for name, value in response.headers
                if name == "Set-Cookie"
            )
            self.token = new_cookies.get(TOKEN_COOKIE, self.token)
            self.renewal_key = new_cookies.get(RENEWAL_COOKIE, self.renewal_key)
            if response.status != 303:
                text = (
                    gzip.decompress(response.body).decode()
                    if "Content-Encoding" in response_headers
                    else response.body.decode()
                )
                if "text/html" in response_headers["Content-Type"]:
                    check_page(text)
                return LoadedPage(response.status, urljoin(ADDRESS, path), text)
            method, path, data = "GET", response_headers["Location"], b""
        raise AssertionError(f"too many redirects for {path}")

    def until(self, path: str, words: str) -> LoadedPage:
        """Reload a page until it contains `words`, letting the services run meanwhile."""
        for _ in range(POLLS_MAX):
            page = self.get(path)
            if words in page.main:
                return page
            self._harness.run(asyncio.sleep(POLL_INTERVAL_S))
        raise AssertionError(page.main)

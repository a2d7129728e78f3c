"""Property: a request has the same effects with and without the S3 short path.

Two HTTP servers share one store, and only the first has the short path. Both receive the same
bytes. Their responses, metrics, traffic counters and access logs must match, apart from request IDs
and times. Between requests, objects change through this proxy and through a second one, and buckets
and access keys change too.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import re
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from core.auth.identity import Identity
from core.auth.identity_client import IdentityLink
from core.auth.identity_wire import KeyReply
from core.auth.revocation import USER, Revocation
from core.aws.authenticator import RpcAuthenticator
from core.errors import Refused
from core.http.server import HttpConnection, HttpServer
from core.installation import Config
from core.observability.log import AccessLog
from core.observability.metrics import Metrics
from core.observability.request_scope import ACTOR
from proxy.main import create_router
from store import object_lock
from store.cluster_store import ClusterStore
from store.record import Draft, ObjectName
from store.register import batched_read
from store.register.record_cache import RecordCache
from tests.support.encrypted_store import encrypted
from tests.support.local_cluster import KEY, LocalCluster
from tests.unit.proxy.s3.signer import HEADER, NONE, QUERY, RawRequest, Signer

ACCOUNT = "AUTH_p"
HOST = "127.0.0.1:8080"
NAMES = ("a", "b/ü +%")
USERS = {  # Project and roles by access key, which is also the user ID.
    "owner": ("p", ("member",)),
    "reader": ("p", ("reader",)),
    "stranger": ("q", ("member",)),
}
VARYING = re.compile(
    rb"tx[0-9a-f]{21}-[0-9a-f]{10}|dH[g-j][\w+/=]{40,}|\r\nDate: [^\r]*|<ServerTime>[^<]*"
)
DENY = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject"}
BUCKET_SETTINGS = {
    "versioning": "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    "cors": "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin>"
    "<AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>",
    "lifecycle": "<LifecycleConfiguration><Rule><ID>r</ID><Filter/><Status>Enabled</Status>"
    "<Expiration><Days>3</Days></Expiration></Rule></LifecycleConfiguration>",
    "encryption": "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
    "<SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>"
    "</ServerSideEncryptionConfiguration>",
    "website": "<WebsiteConfiguration><IndexDocument><Suffix>a</Suffix></IndexDocument>"
    "</WebsiteConfiguration>",
    "object-lock": "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    "</ObjectLockConfiguration>",
    "policy": json.dumps({"Statement": [DENY | {"Resource": "arn:aws:s3:::BUCKET/a"}]}),
}
PUT_HEADERS = (
    {},
    {"content-type": "text/ü", "x-amz-meta-a": "b", "cache-control": "no-cache"},
    {"x-amz-tagging": "k=v"},
    {"x-amz-server-side-encryption": "AES256"},
    {"x-amz-sdk-checksum-algorithm": "CRC32", "x-amz-checksum-crc32": "AAAAAA=="},
    {"x-amz-website-redirect-location": "/b", "x-amz-acl": "public-read"},
    {"x-amz-object-lock-legal-hold": "ON", "content-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="},
)
READ_HEADERS = (
    {"x-amz-checksum-mode": "ENABLED"},
    {"connection": "keep-alive", "user-agent": "x", "accept-encoding": "gzip"},
    {"connection": "close"},
    {"range": "bytes=1-2"},
    {"if-none-match": "*"},
    {"if-match": '"0"'},
    {"origin": "https://example.com"},
    {"sec-fetch-site": "same-origin"},
    {"service-worker": "script"},
    {"x-amz-expected-bucket-owner": "q"},
    {"x-amz-security-token": "t"},
    {"x-amz-server-side-encryption": "AES256"},
)
QUERIES = ([("x-id", "GetObject")], [("versionId", "null")], [("acl", "")], [("partNumber", "1")])
SIGNER_CHANGES = (
    {"secret": "wrong"},
    {"region": "elsewhere"},
    {"service": "iam"},
    {"now": datetime.now(UTC) - timedelta(hours=1)},
    {"access_key": "reader"},
    {"access_key": "stranger"},
    {"access_key": "unknown"},
    {"unsigned_headers": frozenset({"x-amz-date"})},
)


class Read(NamedTuple):
    """A read request. The defaults describe one that the short path can serve."""

    method: str = "GET"
    name: str = "a"
    headers: Any = None
    query: Any = ()
    signer: Any = None
    place: str = HEADER
    host: str = ""


VARIATIONS = (
    *({"headers": headers} for headers in READ_HEADERS),
    *({"query": query} for query in QUERIES),
    *({"signer": change} for change in SIGNER_CHANGES),
    *({"place": place} for place in (QUERY, NONE)),
    *({"host": host} for host in ("localhost", "s3-website.localhost")),
    *({"name": name} for name in ("", "missing")),
    {"method": "OPTIONS"},
)


class Keys(IdentityLink):
    """An identity client with the real key cache, whose service is a dict."""

    def __init__(self, env) -> None:
        super().__init__(env, "unix:/unused", KEY, SimpleNamespace(generation=0))
        self._synced.set()
        self.replies: dict[str, KeyReply] = {}

    async def _fetch_key(self, access, token):
        return None if token else self.replies.get(access)

    async def account_number(self, project_id):
        return "0" * 12

    def change(self, user: str, kind: str) -> None:
        project, roles = USERS[user]
        identity = Identity(
            user_id=user,
            project_id=project,
            roles=() if kind == "no roles" else roles,
            expires_us=1 << 60,
            audit_ids=("x",),
            access_limited=kind == "limited",
        )
        if user not in self.replies:  # An unknown key stays cached until its entry expires.
            self._keys._entries.pop((user, b""), None)
        self.replies[user] = KeyReply("secret", identity, ends_us=int(kind == "expired"))
        if kind == "revoked":
            del self.replies[user]
        self.revoked.add(Revocation(self.revoked.last + 1, USER, user, 0))


class Wire(asyncio.Transport):
    """A transport that collects the server's output."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.data = bytearray()
        self.closed = False

    def write(self, data) -> None:
        self.data += data

    def close(self) -> None:
        self.closed = True

    def set_write_buffer_limits(self, high=None, low=None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0


class Log(AccessLog):
    def __init__(self) -> None:
        super().__init__()
        self.entries: list[tuple] = []

    def add(self, api, request, status, end_us, took_us) -> None:
        caller = request.peer, request.context.get(ACTOR)
        id_length = len(request.context["id"])
        self.entries.append((id_length, api, request.method, request.path, status, caller))

    def add_notes(self, request_id, notes, end_us) -> None:
        self.entries.append(tuple(notes))

    def add_trace(self, request_id, trace, start_s, end_us) -> None:
        pass


class Front:
    """One HTTP server with its own metrics, traffic counters and access log."""

    def __init__(self, harness: Harness, *, short: bool) -> None:
        env = harness.local.env
        self.metrics, self.log = Metrics(), Log()
        config = Config("test", "127.0.0.1", 8080, 5000, "us-east-1", ("localhost",), 1, "n")
        store, authenticator = encrypted(harness.store, env), RpcAuthenticator(harness.keys)
        cached = harness.store.cached if short else None
        self.router = create_router(
            env, store, config, authenticator, self.metrics, self.log, cached=cached
        )
        self.server = HttpServer(self._handle, immediate=self.router.handle_immediately)
        self.was_short = False

    async def _handle(self, request):
        self.was_short = False
        return await self.router.handle(request)

    async def send(self, request: RawRequest) -> tuple[bytes, bool]:
        """Return the response without its varying parts, and whether the connection closed."""
        lines = [f"{request.method} {request.target} HTTP/1.1"]
        lines += [f"{name}: {value}" for name, value in request.headers.items()]
        self.was_short = True
        wire, connection = Wire(), HttpConnection(self.server)
        connection.connection_made(wire)
        connection.data_received("\r\n".join([*lines, "", ""]).encode() + request.body)
        await asyncio.sleep(0)
        if connection._task is not None:
            await connection._task
        connection.connection_lost(None)
        return VARYING.sub(b"", wire.data), wire.closed

    def take_records(self) -> tuple:
        """Return and reset the request counts, traffic counters and access log."""
        counts = {labels: sum(row[:-1]) for labels, row in self.metrics._requests.items()}
        records = counts, msgspec.to_builtins(list(self.router.traffic._counters.values()))
        entries, self.log.entries = self.log.entries, []
        self.metrics._requests.clear()
        self.router.traffic._counters.clear()
        return *records, entries


class Harness:
    """A cluster, a proxy with both fronts, and the store of a second proxy."""

    def __init__(self, local: LocalCluster, local_count: int) -> None:
        self.local = local
        links = {target.link for target in local.cluster.targets[:local_count]}
        cache = RecordCache(local.cluster, is_local=links.__contains__)
        self.store = ClusterStore(local.cluster, cache=cache)
        self.keys = Keys(local.env)
        self.short, self.normal = Front(self, short=True), Front(self, short=False)
        self._numbers = itertools.count()
        self.bucket = ""

    async def begin(self) -> None:
        """Restore the access keys and create a new bucket."""
        for user in USERS:
            self.keys.change(user, "valid")
        self.bucket = f"bucket{next(self._numbers)}"
        await self.write("PUT", "")

    def signer(self) -> Signer:
        return Signer(HOST, access_key="owner", secret="secret")

    async def write(self, method: str, name: str, *arguments) -> bytes:
        request = self.signer().sign(method, f"/{self.bucket}/{name}", *arguments)
        response, _ = await self.normal.send(request)
        self.normal.take_records()
        return response

    async def compare(self, read: Read) -> bool:
        """Send a read to both fronts and compare; return True if the short path served it."""
        signer, path = self.signer(), f"/{self.bucket}/{read.name}"
        vars(signer).update(read.signer or {})
        if read.host:
            signer.host, path = f"{self.bucket}.{read.host}", f"/{read.name}"
        request = signer.sign(read.method, path, read.query, read.headers, place=read.place)
        assert await self.short.send(request) == await self.normal.send(request), read
        assert self.short.take_records() == self.normal.take_records(), read
        return self.short.was_short

    async def put(self, name: str, size: int, headers: dict[str, str]) -> None:
        is_empty = not {"x-amz-checksum-crc32", "content-md5"}.isdisjoint(headers)
        await self.write("PUT", name, (), headers, b"" if is_empty else b"%d" % size * size)

    async def delete(self, name: str) -> None:
        await self.write("DELETE", name)

    async def configure(self, setting: str) -> None:
        if setting == "object-lock":
            await self.configure("versioning")
        body = BUCKET_SETTINGS[setting].replace("BUCKET", self.bucket).encode()
        await self.write("PUT", "", [(setting, "")], {}, body)

    async def put_elsewhere(self, name: str, expires_s: int, attributes: dict[str, str]) -> None:
        async def body() -> AsyncIterator[bytes]:
            yield b"[]" if attributes else b"%d" % next(self._numbers)

        draft = Draft("text/plain", attributes, expires_s)
        try:
            await self.local.store.put_object(
                ObjectName(ACCOUNT, self.bucket, name), body(), lambda _: draft
            )
        except Refused as error:  # An earlier step may have given the bucket a default retention.
            if "cannot be locked" not in error.message:
                raise

    async def change_key(self, user: str, kind: str) -> None:
        self.keys.change(user, kind)


@pytest.fixture(scope="module", params=[3, 1], ids=["one-machine", "cluster"])
def running(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[asyncio.Runner, Harness]]:
    async def start() -> Harness:
        local = await LocalCluster(tmp_path_factory.mktemp("short"), count=3).__aenter__()
        return Harness(local, request.param)

    with asyncio.Runner() as runner, pytest.MonkeyPatch.context() as patch:
        patch.setattr(batched_read, "HEDGE_S", 10.0)  # A busy machine must not cause a fallback.
        harness = runner.run(start())
        yield runner, harness
        runner.run(harness.local.__aexit__())


def one_of(*values: Any) -> st.SearchStrategy[Any]:
    return st.sampled_from(values)


names = one_of(*NAMES)
indirect = [{key: "c/missing"} for key in sorted(object_lock.INDIRECT_KEYS)]
changes = st.one_of(
    st.tuples(st.just("put"), names, one_of(0, 5, 3000, 20_000), one_of(*PUT_HEADERS)),
    st.tuples(st.just("put_elsewhere"), names, one_of(0, 0, 1, 1 << 33), one_of({}, {}, *indirect)),
    st.tuples(st.just("delete"), names),
    st.tuples(st.just("configure"), one_of(*BUCKET_SETTINGS)),
    st.tuples(
        st.just("change_key"),
        one_of("owner", "owner", "reader"),
        one_of("valid", "revoked", "expired", "no roles", "limited"),
    ),
)
reads = st.builds(
    lambda method, name, variations: Read(method, name)._replace(
        **{field: value for variation in variations for field, value in variation.items()}
    ),
    one_of("GET", "HEAD"),
    names,
    st.lists(one_of(*VARIATIONS), max_size=2),
)


@settings(max_examples=25)
@given(steps=st.lists(st.tuples(changes, st.lists(reads, max_size=3)), min_size=1, max_size=5))
def test_both_paths_have_the_same_effects(running, steps) -> None:
    runner, harness = running

    async def scenario() -> None:
        await harness.begin()
        await harness.put("a", 5, {})
        for (action, *arguments), chosen_reads in steps:
            await getattr(harness, action)(*arguments)
            # The first plain read could be stale, and the second follows a refill of the caches.
            plain = [Read(method, name) for name in NAMES for method in ("GET", "HEAD", "GET")]
            for read in (*plain, *chosen_reads):
                await harness.compare(read)

    runner.run(scenario())


def test_every_request_variation_and_every_setting_agrees(running) -> None:
    """Cover each single deviation from a plain read, which random examples could miss."""
    runner, harness = running

    async def is_served(read: Read) -> bool:
        """Allow for reads that attach the counters or refresh the bucket's record."""
        return any([await harness.compare(read) for _ in range(4)])

    async def scenario() -> None:
        await harness.begin()
        for size in (5, 3000):  # An inline body and a blob.
            await harness.put("a", size, {})
            assert await is_served(Read("GET"))
            assert await is_served(Read("HEAD"))
        for method, variation in itertools.product(("GET", "HEAD"), VARIATIONS):
            await is_served(Read(method)._replace(**variation))
        for setting in BUCKET_SETTINGS:
            await harness.begin()
            await harness.put("a", 5, {})
            await harness.configure(setting)
            served = await is_served(Read())
            assert served == (setting not in {"versioning", "object-lock", "policy"}), setting
        await harness.begin()
        for headers in PUT_HEADERS:
            await harness.put("a", 5, headers)
            await is_served(Read(headers=READ_HEADERS[0]))
        for expires_s, attributes in ((1, {}), *((0, link) for link in indirect)):
            await harness.put_elsewhere("a", expires_s, attributes)
            assert not await is_served(Read())
        await harness.put("a", 5, {})
        for kind in ("revoked", "expired", "no roles", "limited"):
            await harness.change_key("owner", "valid")
            assert await is_served(Read())
            await harness.change_key("owner", kind)
            assert not await is_served(Read())

    runner.run(scenario())

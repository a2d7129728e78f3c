"""Live workload for a bucket with versioning, object lock and a lifecycle rule.

Clients record a history of the versions that they observe, and `sim.versions` checks it. As in
`sim.chaos.workload`, there are no retries outside the history. A write with no response or a 5xx
response may take effect at any later time.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import random
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from lxml import etree

from ringstack.object_client.clients import XML_NAMESPACE, Failed, Response, S3Client, SwiftClient
from sim import history as h
from sim.chaos.workload import SIZES, TIMEOUT_S, Endpoints, log_in
from sim.history import History, Operation
from sim.versions import BLIND_REMOVE, ENABLE, LIST, LOCKED, MARKER, NEWER_KEPT
from store.history.paged_history import PAGE_ENTRIES

CONTAINER = "versions"
KEYS = 12
KINDS = (*([h.PUT] * 5), h.DELETE, *([BLIND_REMOVE] * 3), *([h.GET] * 4), *([LIST] * 3))
LOCKED_EVERY = 5
# The first keys start with enough versions for two pages. Every second version is locked.
PAGED_KEYS, PAGED_VERSIONS = 3, 5 * PAGE_ENTRIES // 2
FINAL_READ_TIMEOUT_S = 60.0
RULE = f"""<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter/>
<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>
<NewerNoncurrentVersions>{NEWER_KEPT}</NewerNoncurrentVersions></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"""


class Row(NamedTuple):
    """Listed version: its ETag (or MARKER) and its version ID."""

    etag: str
    version_id: str


class LiveVersionClient:
    """Versioning test client with an S3 and a Swift connection.

    `violations` lists invalid responses. `ids` maps (name, ETag) to a version ID and is shared by
    all clients.
    """

    def __init__(
        self,
        history: History,
        endpoints: Endpoints,
        number: int,
        ids: dict[tuple[str, str], str],
        *,
        seed: int,
    ) -> None:
        self._history = history
        self._endpoints = endpoints
        self._name = f"v{number}"
        self._random = random.Random(f"{seed}/versions/{number}")
        self._ids = ids
        self._count = 0
        self.violations: list[str] = []

    async def run(self, until: float) -> None:
        """Perform operations until the event loop's time reaches `until`."""
        swift = SwiftClient(
            self._endpoints.swift_auth, self._endpoints.user, self._endpoints.key, resend=False
        )
        loop = asyncio.get_running_loop()
        async with s3_client(self._endpoints) as s3:
            await log_in(swift)
            while loop.time() < until:
                await self._step(s3, swift)
            await swift.__aexit__(None, None, None)

    async def _step(self, s3: S3Client, swift: SwiftClient) -> None:
        kind = self._random.choice(KINDS)
        key = self._random.choice(KEY_NAMES)
        loop = asyncio.get_running_loop()
        if kind == BLIND_REMOVE and not self._known_etags(key):
            kind = LIST
        operation = self._history.call(self._name, kind, key, loop.time())
        try:
            async with asyncio.timeout(TIMEOUT_S):
                response = await self._send(s3, swift, operation)
        except (Failed, OSError, TimeoutError):
            await asyncio.sleep(0.02)
            return
        self._record_outcome(operation, response, loop.time())

    async def _send(self, s3: S3Client, swift: SwiftClient, operation: Operation) -> Response:
        kind, key = operation.kind, operation.key
        client = s3 if self._random.random() < 0.5 else swift
        if kind == h.GET:
            return await client.get(CONTAINER, key)
        if kind == LIST:
            return await s3.request("GET", CONTAINER, query={"versions": "", "prefix": key})
        if kind == h.DELETE:
            return await s3.delete(CONTAINER, key)
        if kind == BLIND_REMOVE:
            operation.expected = self._random.choice(self._known_etags(key))
            version = {"versionId": self._ids[key, operation.expected]}
            return await s3.request("DELETE", CONTAINER, key, query=version)
        body = self._body()
        operation.value = hashlib.md5(body, usedforsecurity=False).hexdigest()
        if self._random.randrange(LOCKED_EVERY):
            return await client.put(CONTAINER, key, body)
        operation.expected = LOCKED
        return await s3.put(CONTAINER, key, body, headers=object_lock_headers(body))

    def _known_etags(self, key: str) -> list[str]:
        return [etag for name, etag in self._ids if name == key]

    def _body(self) -> bytes:
        self._count += 1
        tag = f"{self._name}/{self._count}/".encode()
        size = self._random.choice(SIZES)
        return (tag * (size // len(tag) + 1))[:size]

    def _record_outcome(self, operation: Operation, response: Response, now: float) -> None:
        """Record a response as the operation's outcome in the history."""
        kind, status = operation.kind, response.status
        if status >= 500:
            return
        if kind == h.GET and status == 200:
            operation.value = hashlib.md5(response.body, usedforsecurity=False).hexdigest()
            if response.fields.get("etag", "").strip('"') != operation.value:
                self.violations.append(f"{operation.key}: the body does not match its ETag")
        elif kind == LIST and status == 200:
            rows = parse_versions(response)
            operation.value = ",".join(row.etag for row in rows)
            version_ids = {(operation.key, row.etag): row.version_id for row in rows}
            self._ids |= {
                key: version_id for key, version_id in version_ids.items() if key[1] != MARKER
            }
        elif kind == BLIND_REMOVE and status == 403:
            operation.finish(now, h.REFUSED)
            return
        elif status not in {200, 201, 204} and (kind, status) != (h.GET, 404):
            self.violations.append(f"{kind} of {operation.key}: unexpected status {status}")
        operation.finish(now, h.OK)


KEY_NAMES = tuple(f"name-{number:02}" for number in range(KEYS))


def s3_client(endpoints: Endpoints) -> S3Client:
    """Return an S3 client that never retries a request."""
    return S3Client(
        endpoints.s3_url,
        endpoints.access_key,
        endpoints.secret_key,
        endpoints.region,
        resend=False,
    )


def content_md5_header(body: bytes) -> dict[str, str]:
    """Return the Content-MD5 header that some requests require."""
    digest = hashlib.md5(body, usedforsecurity=False).digest()
    return {"content-md5": base64.b64encode(digest).decode()}


def object_lock_headers(body: bytes) -> dict[str, str]:
    """Return the headers that lock a version until after the test."""
    until = datetime.now(UTC) + timedelta(days=1)
    return content_md5_header(body) | {
        "x-amz-object-lock-mode": "COMPLIANCE",
        "x-amz-object-lock-retain-until-date": until.strftime("%Y-%m-%dT%H:%M:%SZ"),
    }


def parse_versions(response: Response) -> list[Row]:
    """Parse the versions in a listing response, newest first."""
    root = etree.fromstring(response.body, etree.XMLParser(resolve_entities=False))
    rows = []
    for entry in root:
        name = etree.QName(entry).localname
        if name in {"Version", "DeleteMarker"}:
            etag = (entry.findtext(f"{XML_NAMESPACE}ETag") or "").strip('"')
            version_id = entry.findtext(f"{XML_NAMESPACE}VersionId") or ""
            rows.append(Row(etag if name == "Version" else MARKER, version_id))
    return rows


async def create_bucket(endpoints: Endpoints, history: History) -> None:
    """Create the bucket with object lock, versioning, the lifecycle rule and some long histories.

    Raises:
        Failed: A request failed.
    """
    loop = asyncio.get_running_loop()
    operations = [history.call("start", ENABLE, key, loop.time()) for key in KEY_NAMES]
    async with s3_client(endpoints) as s3:
        lock = {"x-amz-bucket-object-lock-enabled": "true"}
        (await s3.request("PUT", CONTAINER, headers=lock)).expect()
        rule = RULE.encode()
        query = {"lifecycle": ""}
        (
            await s3.request(
                "PUT", CONTAINER, query=query, body=rule, headers=content_md5_header(rule)
            )
        ).expect()
        for operation in operations:
            operation.finish(loop.time(), h.OK)
        for key in KEY_NAMES[:PAGED_KEYS]:
            for number in range(PAGED_VERSIONS):
                await _put_initial_version(s3, history, key, number)


async def _put_initial_version(s3: S3Client, history: History, key: str, number: int) -> None:
    loop = asyncio.get_running_loop()
    body = f"start/{key}/{number}".encode()
    operation = history.call("start", h.PUT, key, loop.time())
    operation.value = hashlib.md5(body, usedforsecurity=False).hexdigest()
    headers = {}
    if number % 2:
        operation.expected, headers = LOCKED, object_lock_headers(body)
    (await s3.put(CONTAINER, key, body, headers=headers)).expect()
    operation.finish(loop.time(), h.OK)


async def verify_final_state(endpoints: Endpoints, history: History) -> list[str]:
    """List and read all versions after healing, and return the violations."""
    violations = []
    async with s3_client(endpoints) as s3:
        for key in KEY_NAMES:
            responses: dict[Row, Response] = {}
            # Between two listings, the lifecycle rule can expire a version, and a write that timed
            # out can take effect. The history has every listing, so the checker judges each change.
            while True:
                rows = await _record_listing(s3, history, key)
                unread = [row for row in rows if row not in responses]
                if not unread:
                    break
                for row in unread:
                    responses[row] = await _get_with_retries(s3, key, {"versionId": row.version_id})
            for row in rows:
                etag = hashlib.md5(responses[row].body, usedforsecurity=False).hexdigest()
                if row.etag not in {MARKER, etag}:
                    violations.append(f"{key}: a version differs from the data written")
    return violations


async def _record_listing(s3: S3Client, history: History, key: str) -> list[Row]:
    """List the versions of a key, and add the listing to the history."""
    loop = asyncio.get_running_loop()
    operation = history.call("end", LIST, key, loop.time())
    response = await _get_with_retries(s3, key, {"versions": "", "prefix": key})
    response.expect()
    rows = parse_versions(response)
    operation.value = ",".join(row.etag for row in rows)
    operation.finish(loop.time(), h.OK)
    return rows


async def _get_with_retries(s3: S3Client, key: str, query: dict[str, str]) -> Response:
    """Retry a GET until it gets a response. Raises Failed after a minute without one."""
    loop = asyncio.get_running_loop()
    until = loop.time() + FINAL_READ_TIMEOUT_S
    name = "" if "versions" in query else key
    while True:
        try:
            response = await s3.request("GET", CONTAINER, name, query=query)
            if response.status < 500 or loop.time() > until:
                return response
        except (Failed, OSError):
            if loop.time() > until:
                raise
        await asyncio.sleep(0.2)

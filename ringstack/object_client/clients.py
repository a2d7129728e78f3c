"""Lightweight S3 and Swift clients for benchmarking a server on the same machine.

Both have the same methods, so each benchmark is written once: `put`, `get`, `head`, `delete`,
`list`, `page` (one unparsed listing request), `stream` (a chunked download) and `create_container`.
Bodies are bytes or iterators of bytes.

Requests return a Response for any status, so that errors can be counted. `Response.expect()` raises
`Failed` for a bad status.

Open a client with `async with S3Client(endpoint, access_key, secret_key, "us-east-1") as client`.
To stream, use `async with client.stream("bucket", "name") as download` and iterate over `download`.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple, Protocol, Self
from urllib.parse import quote, urlsplit

from lxml import etree

from core.aws.sigv4 import UNSIGNED_PAYLOAD, canonical_query, encode_path
from ringstack.object_client.connection import Body, Download, Failed, Pool, Response
from ringstack.object_client.sign import EMPTY_SHA256, Signer

__all__ = ["Client", "Download", "Failed", "Listed", "Response", "S3Client", "SwiftClient"]

Headers = Mapping[str, str] | None

S3_PAGE_MAX = 1000
SWIFT_PAGE_MAX = 10_000
XML_NAMESPACE = "{http://s3.amazonaws.com/doc/2006-03-01/}"


class Listed(NamedTuple):
    """One entry of a listing."""

    name: str
    size_bytes: int


class Client(Protocol):
    """The interface of both clients. A container is a bucket in S3."""

    page_max: int

    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *exc: object) -> None: ...
    async def create_container(self, container: str) -> Response: ...
    async def remove_container(self, container: str) -> Response: ...
    async def put(
        self,
        container: str,
        name: str,
        body: Body,
        *,
        size: int | None = None,
        headers: Headers = None,
    ) -> Response: ...
    async def get(self, container: str, name: str, *, headers: Headers = None) -> Response: ...
    async def head(self, container: str, name: str) -> Response: ...
    async def delete(self, container: str, name: str) -> Response: ...
    async def page(
        self, container: str, *, after: str = "", prefix: str = "", limit: int = 0
    ) -> Response: ...
    async def list(self, container: str, *, prefix: str = "") -> Sequence[Listed]: ...
    def disconnect(self) -> None: ...
    def names_in(self, page: Response) -> Sequence[Listed]: ...
    @asynccontextmanager
    def stream(
        self, container: str, name: str, *, headers: Headers = None
    ) -> AsyncIterator[Download]: ...


class _TimestampCache:
    """The signature timestamp, formatted at most once a second."""

    second = -1
    text = ""

    @classmethod
    def timestamp(cls) -> str:
        now = int(time.time())
        if now != cls.second:
            cls.second = now
            cls.text = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(now))
        return cls.text


class S3Client:
    """A path-style S3 client with signed headers.

    Byte bodies are signed by SHA-256, and streams as UNSIGNED-PAYLOAD.
    """

    page_max = S3_PAGE_MAX

    def __init__(
        self,
        endpoint: str,
        access_key: str,
        secret_key: str,
        region: str = "us-east-1",
        *,
        resend: bool = True,
    ) -> None:
        self._pool = Pool(endpoint, resend=resend)
        self._signer = Signer(self._pool.host, access_key, secret_key, region=region)
        self._hashes: dict[int, tuple[bytes, str]] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        self._pool.close()

    def disconnect(self) -> None:
        """Close the connections; the next request opens a new one."""
        self._pool.close()

    async def create_container(self, container: str) -> Response:
        """Create a bucket."""
        return await self._send("PUT", encode_path(f"/{container}"), b"")

    async def remove_container(self, container: str) -> Response:
        """Delete an empty bucket."""
        return await self._send("DELETE", encode_path(f"/{container}"))

    async def put(
        self,
        container: str,
        name: str,
        body: Body,
        *,
        size: int | None = None,
        headers: Headers = None,
    ) -> Response:
        """Store an object. S3 requires the `size` in bytes for a stream."""
        path = encode_path(f"/{container}/{name}")
        return await self._send("PUT", path, body, size=size, headers=headers)

    async def get(self, container: str, name: str, *, headers: Headers = None) -> Response:
        """Read a whole object into memory."""
        return await self._send("GET", encode_path(f"/{container}/{name}"), headers=headers)

    async def request(
        self,
        method: str,
        container: str,
        name: str = "",
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
        headers: Headers = None,
    ) -> Response:
        """Send an arbitrary request for a bucket or one of its objects."""
        path = encode_path(f"/{container}/{name}" if name else f"/{container}")
        return await self._send(
            method, path, body, query=canonical_query(dict(query or {}).items()), headers=headers
        )

    async def head(self, container: str, name: str) -> Response:
        """Fetch an object's metadata."""
        return await self._send("HEAD", encode_path(f"/{container}/{name}"))

    async def delete(self, container: str, name: str, *, headers: Headers = None) -> Response:
        """Delete an object. S3 returns 204 even if it did not exist."""
        return await self._send("DELETE", encode_path(f"/{container}/{name}"), headers=headers)

    async def page(
        self, container: str, *, after: str = "", prefix: str = "", limit: int = 0
    ) -> Response:
        """Send one ListObjectsV2 request. `limit` defaults to its maximum of 1,000 names."""
        query = {"list-type": "2"}
        if after:
            query["start-after"] = after
        if prefix:
            query["prefix"] = prefix
        if limit:
            query["max-keys"] = str(limit)
        return await self._send(
            "GET", encode_path(f"/{container}"), query=canonical_query(query.items())
        )

    def names_in(self, page: Response) -> Sequence[Listed]:
        """Parse the entries of a listing page."""
        root = etree.fromstring(page.body, etree.XMLParser(resolve_entities=False))
        return [
            Listed(
                entry.findtext(f"{XML_NAMESPACE}Key") or "",
                int(entry.findtext(f"{XML_NAMESPACE}Size") or 0),
            )
            for entry in root.iterfind(f"{XML_NAMESPACE}Contents")
        ]

    async def list(self, container: str, *, prefix: str = "") -> Sequence[Listed]:
        """List all objects with the prefix, or raise Failed."""
        return await _all_pages(self, container, prefix)

    @asynccontextmanager
    async def stream(
        self, container: str, name: str, *, headers: Headers = None
    ) -> AsyncIterator[Download]:
        """Download an object in chunks."""
        path = encode_path(f"/{container}/{name}")
        head = self._head("GET", path, payload_hash=EMPTY_SHA256, headers=headers)
        async with _download(self._pool, head + b"\r\n\r\n") as download:
            yield download

    def _head(
        self, method: str, path: str, *, payload_hash: str, query: str = "", headers: Headers = None
    ) -> bytes:
        return self._signer.head(
            method,
            path,
            timestamp=_TimestampCache.timestamp(),
            payload_hash=payload_hash,
            query=query,
            headers=headers,
        )

    async def _send(
        self,
        method: str,
        path: str,
        body: Body | None = None,
        *,
        size: int | None = None,
        query: str = "",
        headers: Headers = None,
    ) -> Response:
        digest = EMPTY_SHA256
        if isinstance(body, bytes):
            digest = self._hash_of(body)
            size = len(body)
        elif body is not None:
            digest = UNSIGNED_PAYLOAD
        head = self._head(method, path, payload_hash=digest, query=query, headers=headers)
        if size is not None:
            head += b"\r\ncontent-length: %d" % size
        elif body is not None:
            head += b"\r\ntransfer-encoding: chunked"
        return await self._pool.exchange(
            head + b"\r\n\r\n", b"" if body is None else body, bodyless=method == "HEAD"
        )

    def _hash_of(self, body: bytes) -> str:
        """Return the SHA-256 of a body, cached for bodies that are sent repeatedly."""
        if not body:
            return EMPTY_SHA256
        cached = self._hashes.get(id(body))
        if cached is not None and cached[0] is body:
            return cached[1]
        digest = hashlib.sha256(body).hexdigest()
        if len(self._hashes) >= 256:
            self._hashes.clear()
        self._hashes[id(body)] = (body, digest)
        return digest


class SwiftClient:
    """A Swift client that logs in at `/auth/v1.0` or uses a given token."""

    page_max = SWIFT_PAGE_MAX

    def __init__(self, auth_url: str, user: str, key: str, *, resend: bool = True) -> None:
        self._auth_url = auth_url
        self._user = user
        self._key = key
        self._resend = resend
        self._pool = Pool(auth_url)
        self._base = ""
        self._common_headers = ""  # The header lines common to all requests.

    @classmethod
    def from_variables(cls, values: Mapping[str, str]) -> Self:
        """Create a client from environment variables, as the `swift` command does."""
        client = cls(values["ST_AUTH"], values["ST_USER"], values["ST_KEY"])
        if token := values.get("OS_AUTH_TOKEN"):
            client._use_token(values["OS_STORAGE_URL"], token)
        return client

    async def __aenter__(self) -> Self:
        if not self._common_headers:
            await self.log_in()
        return self

    async def __aexit__(self, *exc: object) -> None:
        self._pool.close()

    def disconnect(self) -> None:
        """Close the connections; the next request opens a new one."""
        self._pool.close()

    async def log_in(self) -> None:
        """Obtain a token, or raise Failed."""
        parts = urlsplit(self._auth_url)
        head = (
            f"GET {parts.path} HTTP/1.1\r\nhost: {parts.netloc}\r\n"
            f"x-auth-user: {self._user}\r\nx-auth-key: {self._key}\r\n\r\n"
        )
        fields = (await self._pool.exchange(head.encode())).expect().fields
        self._use_token(fields["x-storage-url"], fields["x-auth-token"])

    def _use_token(self, storage_url: str, token: str) -> None:
        storage = urlsplit(storage_url)
        self._pool.close()
        self._pool = Pool(f"http://{storage.netloc}", resend=self._resend)
        self._base = storage.path
        self._common_headers = f" HTTP/1.1\r\nhost: {storage.netloc}\r\nx-auth-token: {token}"

    async def create_container(self, container: str) -> Response:
        """Create a container."""
        return await self._send("PUT", container, None, b"")

    async def remove_container(self, container: str) -> Response:
        """Delete an empty container."""
        return await self._send("DELETE", container, None)

    async def put(
        self,
        container: str,
        name: str,
        body: Body,
        *,
        size: int | None = None,
        headers: Headers = None,
    ) -> Response:
        """Store an object. A stream without a `size` in bytes uses chunked encoding."""
        return await self._send("PUT", container, name, body, size=size, headers=headers)

    async def get(self, container: str, name: str, *, headers: Headers = None) -> Response:
        """Read a whole object into memory."""
        return await self._send("GET", container, name, headers=headers)

    async def head(self, container: str, name: str) -> Response:
        """Fetch an object's metadata."""
        return await self._send("HEAD", container, name)

    async def delete(self, container: str, name: str) -> Response:
        """Delete an object."""
        return await self._send("DELETE", container, name)

    async def page(
        self, container: str, *, after: str = "", prefix: str = "", limit: int = 0
    ) -> Response:
        """Fetch one page of a JSON listing. `limit` defaults to its maximum of 10,000 names."""
        query = {"format": "json", "marker": after, "prefix": prefix}
        if limit:
            query["limit"] = str(limit)
        parameters = {name: text for name, text in query.items() if text}
        return await self._send("GET", container, None, query=canonical_query(parameters.items()))

    def names_in(self, page: Response) -> Sequence[Listed]:
        """Parse the entries of a listing page."""
        return [Listed(entry["name"], entry["bytes"]) for entry in json.loads(page.body or b"[]")]

    async def list(self, container: str, *, prefix: str = "") -> Sequence[Listed]:
        """List all objects with the prefix, or raise Failed."""
        return await _all_pages(self, container, prefix)

    @asynccontextmanager
    async def stream(
        self, container: str, name: str, *, headers: Headers = None
    ) -> AsyncIterator[Download]:
        """Download an object in chunks."""
        head = self._head("GET", container, name, headers=headers)
        async with _download(self._pool, f"{head}\r\n\r\n".encode()) as download:
            yield download

    def _head(
        self,
        method: str,
        container: str,
        name: str | None,
        *,
        query: str = "",
        headers: Headers = None,
    ) -> str:
        path = f"{self._base}/{quote(container, safe='')}"
        if name is not None:
            path += f"/{quote(name)}"
        if query:
            path += f"?{query}"
        head = f"{method} {path}{self._common_headers}"
        if headers:
            head += "".join([f"\r\n{field}: {value}" for field, value in headers.items()])
        return head

    async def _send(
        self,
        method: str,
        container: str,
        name: str | None,
        body: Body | None = None,
        *,
        size: int | None = None,
        query: str = "",
        headers: Headers = None,
    ) -> Response:
        head = self._head(method, container, name, query=query, headers=headers)
        if isinstance(body, bytes):
            head += f"\r\ncontent-length: {len(body)}"
        elif size is not None:
            head += f"\r\ncontent-length: {size}"
        elif body is not None:
            head += "\r\ntransfer-encoding: chunked"
        return await self._pool.exchange(
            f"{head}\r\n\r\n".encode(), b"" if body is None else body, bodyless=method == "HEAD"
        )


@asynccontextmanager
async def _download(pool: Pool, head: bytes) -> AsyncIterator[Download]:
    connection, download = await pool.open(head)
    try:
        yield download
    finally:
        pool.release(connection)


async def _all_pages(
    client: S3Client | SwiftClient, container: str, prefix: str
) -> Sequence[Listed]:
    entries: list[Listed] = []
    while True:
        after = entries[-1].name if entries else ""
        page = (await client.page(container, after=after, prefix=prefix)).expect()
        names = client.names_in(page)
        entries += names
        if len(names) < client.page_max:
            return entries

"""A streaming S3 client with persistent connections and path-style addresses."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import ipaddress
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

import aiohttp
import yarl
from lxml import etree

from core.aws import sigv4
from core.aws.s3_signature import Account, authorization, path_of, timestamp_of
from core.env import Env
from core.errors import Refused, RingstackError, Unavailable
from core.http import external_client, ssrf
from core.http.client import BODY_BYTES_MAX, Reply
from core.http.external_client import as_unavailable, chunks_of
from core.http.external_connector import Connector
from core.http.message import header_text
from core.limits import KIB

IDLE_TIMEOUT_S = 120.0  # The longest time in which a request may transfer nothing.
REPLY_BYTES_MAX = 256 * KIB
# The default ports of Garage, Ceph, Ringstack, SeaweedFS and MinIO. 80 and 443 are always allowed.
PUBLIC_PORTS = frozenset({3900, 7480, 8080, 8333, 8443, 9000})
_PARSER = etree.XMLParser(resolve_entities=False, no_network=True, remove_comments=True)

Body = bytes | AsyncIterator[bytes]
Strings = Mapping[str, str]


class Endpoint(NamedTuple):
    """An S3 service.

    Attributes:
        ca: PEM certificates that replace the system's trusted authorities.
        allow: Unless None, connections are limited to public addresses and these networks.
    """

    url: str
    account: Account
    ca: str = ""
    allow: tuple[ssrf.Network, ...] | None = None


class Rejected(Refused):
    """An error response that an immediate retry would not change. `code` is that of S3."""

    def __init__(self, code: str, message: str, reply: Reply) -> None:
        super().__init__(code, message)
        self.status, self.reply = reply.status, reply


class S3Client:
    """The connections to one service. `headers` are added to every request.

    The constructor raises Refused for an invalid URL or certificate.
    """

    def __init__(self, env: Env, endpoint: Endpoint, headers: Strings | None = None) -> None:
        url = ssrf.parse_url(endpoint.url)
        if url.target != "/":
            raise ssrf.bad_url("the URL must have no path, as in https://s3.example.org:9000")
        self.env, self.account = env, endpoint.account
        self.site = f"{url.scheme}://{url.authority}"
        self.headers = {"host": url.authority, **(headers or {})}
        try:
            tls = ssl.create_default_context(cadata=endpoint.ca) if endpoint.ca else True
        except (ssl.SSLError, ValueError, TypeError):
            raise Refused("BadCertificate", "the CA certificate is not in PEM format") from None
        factory = None if endpoint.allow is None else partial(_checked_socket, endpoint.allow)
        self.session = aiohttp.ClientSession(
            connector=Connector(limit=0, ssl=tls, socket_factory=factory),
            headers=external_client.HEADERS,
            skip_auto_headers=["Content-Type", "Accept"],
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(connect=external_client.CONNECT_TIMEOUT_S),
            auto_decompress=False,
            read_bufsize=external_client.CHUNK_BYTES,
            max_field_size=external_client.HEADER_BYTES_MAX,
        )

    async def aclose(self) -> None:
        """Close all connections."""
        await self.session.close()


def _checked_socket(allow: tuple[ssrf.Network, ...], info: Any) -> socket.socket:
    """Check the address of each connection, so that no DNS answer can bypass the check."""
    family, kind, protocol, _, (host, port, *_) = info
    try:
        ssrf.check(ipaddress.ip_address(host), port, allow, PUBLIC_PORTS)
    except Refused as error:
        remedy = "the operator must add its network to the setting replication_allow"
        raise PermissionError(f"{error.message}: {remedy}") from None
    return socket.socket(family, kind, protocol)


class RemoteBucket:
    """A bucket of a service, or with an empty name the service itself.

    Header names are in lower case. Requests raise Rejected, or Unavailable if a retry may succeed.
    """

    def __init__(self, client: S3Client, name: str = "") -> None:
        self.client, self.name, self.account = client, name, client.account

    async def probe(self) -> Reply:
        """Check that the bucket can be listed, and adopt the region that the service requires."""
        query, size_max = (
            ({"max-keys": "1"}, REPLY_BYTES_MAX) if self.name else ({}, BODY_BYTES_MAX)
        )
        try:
            return await self.call("GET", query=query, size_max=size_max)
        except Rejected as error:
            reply = error.reply
            region = reply.headers.get("x-amz-bucket-region") or text_in(reply.body, "Region")
            if region == self.account.region or not region.replace("-", "").isalnum():
                raise
        self.account = self.account._replace(region=region)
        return await self.call("GET", query=query, size_max=size_max)

    async def call(
        self,
        method: str,
        key: str = "",
        query: Strings | None = None,
        headers: Strings | None = None,
        body: Body = b"",
        *,
        size_max: int = REPLY_BYTES_MAX,
    ) -> Reply:
        """Send a request and read its response. A streamed body needs `content-length`."""
        async with await self._send(method, key, query or {}, headers or {}, body) as response:
            reply = await _read(response, size_max)
        if reply.status >= 300:
            raise _error_of(reply)
        return reply

    async def put_document(self, key: str, query: Strings, body: bytes, **headers: str) -> None:
        """Store a configuration, with the Content-MD5 that S3 requires."""
        headers["content-md5"] = content_md5(hashlib.md5(body, usedforsecurity=False).hexdigest())
        await self.call("PUT", key, query, headers, body)

    @contextlib.asynccontextmanager
    async def download(
        self, key: str, query: Strings, headers: Strings
    ) -> AsyncIterator[tuple[dict[str, str], AsyncIterator[bytes]]]:
        """Yield the headers of a GET response, and the stream of its body."""
        async with await self._send("GET", key, query, headers, b"") as response:
            if response.status >= 300:
                raise _error_of(await _read(response, REPLY_BYTES_MAX))
            yield _headers_of(response), chunks_of(response)

    async def _send(
        self, method: str, key: str, query: Strings, headers: Strings, body: Body
    ) -> aiohttp.ClientResponse:
        client, loop = self.client, asyncio.get_running_loop()
        path, pairs = path_of(self.name, key), sigv4.canonical_query(query.items())
        signed = {
            **client.headers,
            **headers,
            "x-amz-date": timestamp_of(client.env.wall_us()),
            "x-amz-content-sha256": (
                hashlib.sha256(body).hexdigest()
                if isinstance(body, bytes)
                else sigv4.UNSIGNED_PAYLOAD
            ),
        }
        signed["authorization"] = authorization(self.account, method, path, pairs, signed)
        url = yarl.URL(f"{client.site}{path}{'?' if pairs else ''}{pairs}", encoded=True)
        stream = None
        try:
            with as_unavailable():
                async with asyncio.timeout(IDLE_TIMEOUT_S) as limit:
                    if not isinstance(body, bytes):
                        stream = _Stream(
                            body, lambda: limit.reschedule(loop.time() + IDLE_TIMEOUT_S)
                        )
                    return await client.session.request(
                        method,
                        url,
                        headers=signed,
                        data=stream or body or None,
                        allow_redirects=False,
                    )
        except Unavailable:
            if stream and stream.error:
                raise stream.error from None
            raise
        finally:
            if stream:
                stream.on_progress = lambda: None


class _Stream:
    """A request body that can be sent once. It records its error, which aiohttp would hide."""

    def __init__(self, chunks: AsyncIterator[bytes], on_progress: Callable[[], None]) -> None:
        self._chunks, self.on_progress = chunks, on_progress
        self.error: RingstackError | None = None
        self._reader: asyncio.Task[Any] | None = None

    def __aiter__(self) -> _Stream:
        return self

    async def __anext__(self) -> bytes:
        # aiohttp repeats a PUT whose connection was closed, with only the rest of the body.
        self._reader = self._reader or asyncio.current_task()
        if self._reader is not asyncio.current_task():
            raise ConnectionResetError
        self.on_progress()
        try:
            return await anext(self._chunks)
        except RingstackError as error:
            self.error = error
            raise


def _headers_of(response: aiohttp.ClientResponse) -> dict[str, str]:
    headers: dict[str, str] = {}
    for raw_name, raw_value in response.raw_headers:
        name, value = raw_name.decode("latin-1").lower(), header_text(raw_value)
        headers[name] = f"{headers[name]},{value}" if name in headers else value
    return headers


async def _read(response: aiohttp.ClientResponse, size_max: int) -> Reply:
    body = bytearray()
    if not response.content.at_eof():
        async for chunk in chunks_of(response):
            body += chunk
            if len(body) > size_max:
                raise Unavailable("LongAnswer", "the response exceeds the size limit")
    return Reply(response.status, _headers_of(response), bytes(body))


def _error_of(reply: Reply) -> RingstackError:
    code = text_in(reply.body, "Code")[:64] or f"HTTP {reply.status}"
    message = " ".join(f"{code}: {text_in(reply.body, 'Message')[:300]}".split()).rstrip(":")
    is_busy = reply.status in {408, 429} or code in {"RequestTimeout", "OperationAborted"}
    if is_busy or (reply.status >= 500 and reply.status != 501):
        return Unavailable(code, message)
    return Rejected(code, message, reply)


def parse_xml(body: bytes) -> Any:
    """Return the root element of a response, or raise Unavailable."""
    try:
        return etree.fromstring(body.lstrip(), _PARSER)
    except etree.XMLSyntaxError:
        raise Unavailable(
            "BadAnswer", "the response is not valid XML: is this an S3 port?"
        ) from None


def text_in(body: bytes, name: str) -> str:
    """Return the text of the first element with a name, or "" if there is none."""
    try:
        return parse_xml(body).findtext(f".//{{*}}{name}") or ""
    except Unavailable:
        return ""


def content_md5(md5: str) -> str:
    """Convert a hexadecimal MD5 to the value of Content-MD5."""
    return base64.b64encode(bytes.fromhex(md5)).decode()

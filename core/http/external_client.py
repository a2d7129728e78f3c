"""Requests to servers that are not of this cloud, by aiohttp.

Where users say (`GuardedClient`), they go to addresses that were checked, whatever name led there: the name is resolved once for each
request, every address is checked, and the connection goes to the checked address itself; TLS still verifies the name. Where the
operator says (`ExternalClient`), they go unchecked. No redirect is followed, no cookie kept, no body decompressed.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import socket
from collections.abc import AsyncIterator, Container, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

from core.api.client import BODY_BYTES_MAX, TIMEOUT_S, Reply
from core.errors import Unavailable
from core.http.ssrf import Network, ParsedUrl, check
from core.observability.trace import Span

if TYPE_CHECKING:
    from aiohttp import ClientResponse  # 8 MB, which only a process that asks somebody shall pay

CONNECT_TIMEOUT_S = 10.0
IDLE_TIMEOUT_S = 30.0
CHUNK_BYTES = 256 << 10
HEADER_BYTES_MAX = 16 << 10
LENGTH_DIGITS_MAX = 18
HEADERS = {"User-Agent": "ringstack", "Accept-Encoding": "identity"}


@contextlib.asynccontextmanager
async def _asked(
    method: str, url: str, headers: Mapping[str, str], body: bytes | None, **options: Any
) -> AsyncIterator[ClientResponse]:
    """The answer to one request, on a connection of its own; `url` is sent as it is. Raises Unavailable."""
    import aiohttp
    import yarl

    from core.http.external_connector import Connector

    session = aiohttp.ClientSession(
        connector=Connector(),
        headers=HEADERS,
        skip_auto_headers=["Content-Type"],
        cookie_jar=aiohttp.DummyCookieJar(),
        timeout=aiohttp.ClientTimeout(connect=CONNECT_TIMEOUT_S, sock_read=IDLE_TIMEOUT_S),
        auto_decompress=False,
        read_bufsize=CHUNK_BYTES,
        max_field_size=HEADER_BYTES_MAX,
    )
    target = yarl.URL(url, encoded=True)
    async with session:
        with _as_unavailable():
            answer = await session.request(
                method, target, headers=headers, data=body, allow_redirects=False, **options
            )
        async with answer:
            encoding = answer.headers.get("Transfer-Encoding", "chunked").lower()
            length = answer.headers.get("Content-Length", "")
            if encoding != "chunked" or len(length) > LENGTH_DIGITS_MAX:
                raise Unavailable("BadAnswer", "the server does not tell where its answer ends")
            yield answer


async def chunks_of(answer: ClientResponse) -> AsyncIterator[bytes]:
    """The body of an answer. Raises Unavailable, also when it ends early."""
    with _as_unavailable():
        while True:
            async with asyncio.timeout(IDLE_TIMEOUT_S):  # framing alone does not count
                chunk = await answer.content.readany()
            if not chunk:
                return
            yield chunk


@contextlib.contextmanager
def _as_unavailable() -> Iterator[None]:
    """Not in aiohttp's words: they repeat the URL, which may hold a secret."""
    import aiohttp

    try:
        yield
    except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
        reason = getattr(error, "os_error", "no answer in time")
        if (
            isinstance(reason, ConnectionError) and reason.errno
        ):  # of which asyncio tells the number alone
            reason = os.strerror(reason.errno)
        raise Unavailable("NoConnection", f"the server cannot be reached: {reason}") from None
    except aiohttp.ClientPayloadError:
        raise Unavailable("Truncated", "the server ended the connection too early") from None
    except (aiohttp.ClientConnectionError, TimeoutError):
        raise Unavailable("BadAnswer", "the server fell silent, or ended the connection") from None
    except (aiohttp.ClientError, aiohttp.http.HttpProcessingError):
        raise Unavailable("BadAnswer", "the server speaks no HTTP") from None


def _proxy_for(url: str) -> str | None:
    """By `https_proxy` and its kin. aiohttp would look there too, but then also in `.netrc`."""
    parts = urlsplit(url)
    proxy = None if proxy_bypass(parts.netloc) else getproxies().get(parts.scheme)
    return proxy if proxy is None or "://" in proxy else f"http://{proxy}"


class ExternalClient:
    """Calls below a base address that the operator chose; `by_proxy`: through the proxy that the environment names."""

    def __init__(self, base: str = "", *, by_proxy: bool = False) -> None:
        self._base, self._by_proxy = base, by_proxy

    async def call(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        *,
        headers: Mapping[str, str],
        timeout_s: float = TIMEOUT_S,
        size_max: int = BODY_BYTES_MAX,
    ) -> Reply:
        """One request, whose answer has at most `size_max` bytes. Raises Unavailable."""
        url, found = self._base + path, bytearray()
        headers = {"Host": urlsplit(url).netloc.rpartition("@")[2], **headers}  # as it is signed
        proxy = _proxy_for(url) if self._by_proxy else None
        try:
            async with (
                Span(f"{method} {path.partition('?')[0]}", self._base or "outside"),
                asyncio.timeout(timeout_s),
                _asked(method, url, headers, body, proxy=proxy) as answer,
            ):
                async for piece in chunks_of(answer):
                    found += piece
                    if len(found) > size_max:
                        raise Unavailable("LongAnswer", "the answer is longer than it may be")
        except TimeoutError:
            raise Unavailable("NoAnswer", "the server does not answer in time") from None
        told = {name.lower(): value for name, value in answer.headers.items()}
        return Reply(answer.status, told, bytes(found))


class GuardedClient:
    """What is public on the Internet, and the networks that the operator allows besides."""

    def __init__(self, allow: Iterable[Network], ports: Container[int]) -> None:
        self._allow = tuple(allow)
        self._ports = ports

    @contextlib.asynccontextmanager
    async def ask(
        self, method: str, where: ParsedUrl, headers: Mapping[str, str], body: bytes | None = None
    ) -> AsyncIterator[ClientResponse]:
        """An answer whose body is still to come. Raises Refused("BadUrl") and Unavailable."""
        *others, last = await self.resolve(where)
        headers = {"Host": where.authority, **headers}
        name = where.host if where.tls else None
        async with contextlib.AsyncExitStack() as stack:
            for address in (*others, last):
                url = f"{where.scheme}://{where._replace(host=address).authority}{where.target}"
                try:
                    asked = _asked(method, url, headers, body, server_hostname=name)
                    with _as_unavailable():  # a head may come byte by byte, or after endless others
                        async with asyncio.timeout(CONNECT_TIMEOUT_S + IDLE_TIMEOUT_S):
                            answer = await stack.enter_async_context(asked)
                    break
                except Unavailable as error:
                    if address == last or error.code != "NoConnection":
                        raise
            yield answer

    async def resolve(self, where: ParsedUrl) -> list[str]:
        """Addresses that may be connected to. Raises Refused("BadUrl") and Unavailable."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                found = await loop.getaddrinfo(where.host, where.port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError, TimeoutError):
            raise Unavailable("NoHost", f"the host {where.host} cannot be found") from None
        addresses = list(dict.fromkeys(str(entry[4][0]) for entry in found))
        for address in addresses:
            check(ipaddress.ip_address(address), where.port, self._allow, self._ports)
        return addresses

"""HTTP clients for servers outside this cloud, built on aiohttp.

`GuardedClient` is for URLs supplied by users. It resolves the name once per request, checks every
address and connects to a checked address. TLS still verifies the host name. `ExternalClient` is for
URLs configured by the operator and does no address checks.

Neither client follows redirects, stores cookies or decompresses bodies.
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

from core.errors import Unavailable
from core.http.client import BODY_BYTES_MAX, TIMEOUT_S, Reply
from core.http.ssrf import Network, ParsedUrl, check
from core.observability.trace import Span

if TYPE_CHECKING:
    # Imported lazily, because aiohttp costs 8 MB in processes that may never need it.
    from aiohttp import ClientResponse

CONNECT_TIMEOUT_S = 10.0
IDLE_TIMEOUT_S = 30.0
CHUNK_BYTES = 256 << 10
HEADER_BYTES_MAX = 16 << 10
LENGTH_DIGITS_MAX = 18
HEADERS = {"User-Agent": "ringstack", "Accept-Encoding": "identity"}


@contextlib.asynccontextmanager
async def _request(
    method: str,
    url: str,
    headers: Mapping[str, str],
    body: bytes | AsyncIterator[bytes] | None,
    **options: Any,
) -> AsyncIterator[ClientResponse]:
    """Send one request on a new connection, using `url` without re-encoding it.

    Raises:
        Unavailable: The request failed or the response's framing is invalid.
    """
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
        with as_unavailable():
            response = await session.request(
                method, target, headers=headers, data=body, allow_redirects=False, **options
            )
        async with response:
            encoding = response.headers.get("Transfer-Encoding", "chunked").lower()
            length = response.headers.get("Content-Length", "")
            if encoding != "chunked" or len(length) > LENGTH_DIGITS_MAX:
                raise Unavailable(
                    "BadAnswer", "the server's response has no valid length or chunked encoding"
                )
            yield response


async def chunks_of(response: ClientResponse) -> AsyncIterator[bytes]:
    """Yield a response body in chunks; raise Unavailable if it fails or is truncated."""
    with as_unavailable():
        while True:
            # Framing bytes alone do not reset the timeout.
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                chunk = await response.content.readany()
            if not chunk:
                return
            yield chunk


@contextlib.contextmanager
def as_unavailable() -> Iterator[None]:
    """Convert aiohttp errors to Unavailable, with new messages.

    The original messages include the URL, which may contain a secret.
    """
    import aiohttp

    try:
        yield
    except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
        reason = getattr(error, "os_error", "timed out")
        if (
            isinstance(reason, ConnectionError) and reason.errno
        ):  # asyncio's message has only the error number.
            reason = os.strerror(reason.errno)
        raise Unavailable("NoConnection", f"the server cannot be reached: {reason}") from None
    except aiohttp.ClientPayloadError:
        raise Unavailable("Truncated", "the server ended the connection too early") from None
    except (aiohttp.ClientConnectionError, TimeoutError):
        raise Unavailable(
            "BadAnswer", "the server stopped responding or closed the connection"
        ) from None
    except (aiohttp.ClientError, aiohttp.http.HttpProcessingError):
        raise Unavailable("BadAnswer", "the server's response is not valid HTTP") from None


def _proxy_for(url: str) -> str | None:
    """Return the proxy for a URL from `https_proxy` and related variables.

    Letting aiohttp read them would also make it read `.netrc`.
    """
    parts = urlsplit(url)
    proxy = None if proxy_bypass(parts.netloc) else getproxies().get(parts.scheme)
    return proxy if proxy is None or "://" in proxy else f"http://{proxy}"


class ExternalClient:
    """A client for paths below a base URL configured by the operator.

    With `use_proxy`, it uses the proxy named in the environment.
    """

    def __init__(self, base: str = "", *, use_proxy: bool = False) -> None:
        self._base, self._use_proxy = base, use_proxy

    async def call(
        self,
        method: str,
        path: str,
        body: bytes | AsyncIterator[bytes] | None = None,
        *,
        headers: Mapping[str, str],
        timeout_s: float = TIMEOUT_S,
        size_max: int = BODY_BYTES_MAX,
    ) -> Reply:
        """Send one request and return the reply, of at most `size_max` bytes.

        Raises:
            Unavailable: The request failed or timed out, or the body is too large.
        """
        url, received = self._base + path, bytearray()
        # Send the host exactly as it was signed.
        headers = {"Host": urlsplit(url).netloc.rpartition("@")[2], **headers}
        proxy = _proxy_for(url) if self._use_proxy else None
        try:
            async with (
                Span(f"{method} {path.partition('?')[0]}", self._base or "outside"),
                asyncio.timeout(timeout_s),
                _request(method, url, headers, body, proxy=proxy) as response,
            ):
                async for piece in chunks_of(response):
                    received += piece
                    if len(received) > size_max:
                        raise Unavailable("LongAnswer", "the response exceeds the size limit")
        except TimeoutError:
            raise Unavailable("NoAnswer", "the server did not respond in time") from None
        response_headers = {name.lower(): value for name, value in response.headers.items()}
        return Reply(response.status, response_headers, bytes(received))


class GuardedClient:
    """A client restricted to public addresses and networks allowed by the operator."""

    def __init__(self, allow: Iterable[Network], ports: Container[int]) -> None:
        self._allow = tuple(allow)
        self._ports = ports

    @contextlib.asynccontextmanager
    async def request(
        self,
        method: str,
        parsed_url: ParsedUrl,
        headers: Mapping[str, str],
        body: bytes | None = None,
    ) -> AsyncIterator[ClientResponse]:
        """Send a request and yield the response before its body is read.

        Raises:
            Refused: With code BadUrl, if the address is not allowed.
            Unavailable: The request failed.
        """
        *others, last = await self.resolve(parsed_url)
        headers = {"Host": parsed_url.authority, **headers}
        name = parsed_url.host if parsed_url.tls else None
        async with contextlib.AsyncExitStack() as stack:
            for address in (*others, last):
                url = f"{parsed_url.scheme}://{parsed_url._replace(host=address).authority}{parsed_url.target}"
                try:
                    pending_request = _request(method, url, headers, body, server_hostname=name)
                    # Limit the total time, since headers may trickle in or follow endless interim
                    # responses.
                    with as_unavailable():
                        async with asyncio.timeout(CONNECT_TIMEOUT_S + IDLE_TIMEOUT_S):
                            response = await stack.enter_async_context(pending_request)
                    break
                except Unavailable as error:
                    if address == last or error.code != "NoConnection":
                        raise
            yield response

    async def resolve(self, parsed_url: ParsedUrl) -> list[str]:
        """Resolve a URL's host and return its addresses after checking all of them.

        Raises:
            Refused: With code BadUrl, if an address is not allowed.
            Unavailable: The host cannot be resolved.
        """
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                address_info = await loop.getaddrinfo(
                    parsed_url.host, parsed_url.port, type=socket.SOCK_STREAM
                )
        except (OSError, UnicodeError, TimeoutError):
            raise Unavailable("NoHost", f"the host {parsed_url.host} cannot be found") from None
        addresses = list(dict.fromkeys(str(entry[4][0]) for entry in address_info))
        for address in addresses:
            check(ipaddress.ip_address(address), parsed_url.port, self._allow, self._ports)
        return addresses

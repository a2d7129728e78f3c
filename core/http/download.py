"""Download of images and templates from the web, with address checks.

It uses HTTP/1.1 and follows redirects manually. For each hop the name is resolved once, every
address is checked, and the connection goes to a checked address. TLS still verifies the host name.

Bodies are streamed with back-pressure, and a truncated body is an error.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import NamedTuple
from urllib.parse import urljoin

from core.errors import Unavailable
from core.http.external_client import GuardedClient, chunks_of
from core.http.ssrf import ParsedUrl, bad_url, parse_url
from core.limits import BODY_BYTES_PER_S_MIN, BODY_GRACE_S

REDIRECTS = frozenset({301, 302, 303, 307, 308})
REDIRECT_COUNT_MAX = 5


class Download(NamedTuple):
    """A streaming response body; `length` is in bytes, or None if unknown."""

    length: int | None
    chunks: AsyncIterator[bytes]


class Fetcher:
    """A downloader that connects only to allowed addresses."""

    def __init__(self, client: GuardedClient) -> None:
        self._client = client

    @contextlib.asynccontextmanager
    async def open(self, url: str) -> AsyncIterator[Download]:
        """Open the body at a URL, following redirects.

        Raises:
            Refused: With code BadUrl, if a URL is invalid or not allowed.
            Unavailable: The server is unreachable or returns an unusable response.
        """
        parsed_url = parse_url(url)
        for _ in range(REDIRECT_COUNT_MAX + 1):
            async with self._client.request("GET", parsed_url, {}) as response:
                if response.status in REDIRECTS:
                    parsed_url = _redirect_target(parsed_url, response.headers.get("Location", ""))
                    continue
                if response.status != 200:
                    raise Unavailable("BadAnswer", f"the server returned status {response.status}")
                if response.headers.get("Content-Encoding", "identity").lower() != "identity":
                    raise Unavailable(
                        "BadAnswer",
                        "the server compressed the response although identity encoding was "
                        "requested",
                    )
                yield Download(response.content_length, _with_minimum_rate(chunks_of(response)))
                return
        raise bad_url("there are too many redirects")


async def _with_minimum_rate(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield `chunks`, raising Unavailable if the average transfer rate is too low.

    This prevents a slow server from occupying one of the limited concurrent imports indefinitely.
    """
    clock, received = asyncio.get_running_loop().time, 0
    end = clock() + BODY_GRACE_S
    async for chunk in chunks:
        received += len(chunk)
        if clock() > end + received / BODY_BYTES_PER_S_MIN:
            raise Unavailable("TooSlow", "the server's transfer rate is too low")
        yield chunk


def _redirect_target(parsed_url: ParsedUrl, location: str) -> ParsedUrl:
    base = f"{parsed_url.scheme}://{parsed_url.authority}{parsed_url.target}"
    try:
        redirect = parse_url(urljoin(base, location))
    except ValueError:
        raise bad_url("a redirect has an invalid location") from None
    if parsed_url.tls and not redirect.tls:
        raise bad_url("a redirect leads from https to http")
    return redirect

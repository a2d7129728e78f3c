"""Fetches an image or a template from the web: HTTP/1.1 over addresses that were checked, redirects followed by hand.

The name is resolved once for each hop, every address is checked, and the connection goes to the checked address itself;
TLS still verifies the name. Bodies come as a stream with back-pressure; one that ends early is an error.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import NamedTuple
from urllib.parse import urljoin

from core.errors import Unavailable
from core.http.external_client import GuardedClient, chunks_of
from core.http.ssrf import ParsedUrl, place, refused
from core.limits import BODY_BYTES_PER_S_MIN, BODY_GRACE_S

REDIRECTS = frozenset({301, 302, 303, 307, 308})
REDIRECT_COUNT_MAX = 5


class Download(NamedTuple):
    """A body that is coming; `length` in bytes, or None when the server does not say."""

    length: int | None
    chunks: AsyncIterator[bytes]


class Fetcher:
    """Fetches from where it may connect to."""

    def __init__(self, allowed: GuardedClient) -> None:
        self._outside = allowed

    @contextlib.asynccontextmanager
    async def open(self, url: str) -> AsyncIterator[Download]:
        """The body behind a URL. Raises Refused("BadUrl") and Unavailable."""
        where = place(url)
        for _ in range(REDIRECT_COUNT_MAX + 1):
            async with self._outside.ask("GET", where, {}) as answer:
                if answer.status in REDIRECTS:
                    where = _next(where, answer.headers.get("Location", ""))
                    continue
                if answer.status != 200:
                    raise Unavailable("BadAnswer", f"the server answers {answer.status}")
                if answer.headers.get("Content-Encoding", "identity").lower() != "identity":
                    raise Unavailable(
                        "BadAnswer", "the server compresses although it was asked not to"
                    )
                yield Download(answer.content_length, _paced(chunks_of(answer)))
                return
        raise refused("there are too many redirects")


async def _paced(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """A server that sends a byte now and then does not keep a place among all imports: it must reach a least rate."""
    clock, taken = asyncio.get_running_loop().time, 0
    end = clock() + BODY_GRACE_S
    async for chunk in chunks:
        taken += len(chunk)
        if clock() > end + taken / BODY_BYTES_PER_S_MIN:
            raise Unavailable("TooSlow", "the server sends too slowly")
        yield chunk


def _next(where: ParsedUrl, location: str) -> ParsedUrl:
    base = f"{where.scheme}://{where.authority}{where.target}"
    try:
        following = place(urljoin(base, location))
    except ValueError:
        raise refused("a redirect leads nowhere") from None
    if where.tls and not following.tls:
        raise refused("a redirect leads from https to http")
    return following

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

from core import outside
from core.addresses import Place, place, refused
from core.errors import Refused, Unavailable
from core.limits import BODY_BYTES_PER_S_MIN, BODY_GRACE_S
from core.outside import Answer, Outside

REDIRECTS = frozenset({301, 302, 303, 307, 308})
REDIRECT_COUNT_MAX = 5


class Download(NamedTuple):
    """A body that is coming; `length` in bytes, or None when the server does not say."""

    length: int | None
    chunks: AsyncIterator[bytes]


class Fetcher:
    """Fetches from where it may connect to."""

    def __init__(self, allowed: Outside) -> None:
        self._outside = allowed

    @contextlib.asynccontextmanager
    async def open(self, url: str) -> AsyncIterator[Download]:
        """The body behind a URL. Raises Refused("BadUrl") and Unavailable."""
        where = place(url)
        for _ in range(REDIRECT_COUNT_MAX + 1):
            reader, writer = await self._outside.connect(where)
            try:
                answer = await _ask(where, reader, writer)
                status = answer.parser.get_status_code()
                if status in REDIRECTS:
                    where = _next(where, answer.headers.get("location", ""))
                    continue
                if status != 200:
                    raise Unavailable("BadAnswer", f"the server answers {status}")
                yield Download(_length(answer), _body(answer, reader))
                return
            finally:
                writer.close()
        raise refused("there are too many redirects")


async def _ask(where: Place, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Answer:
    """Send the request and read the head of the answer."""
    lines = [
        f"GET {where.target} HTTP/1.1",
        f"Host: {where.authority}",
        "User-Agent: ringstack",
        "Accept: */*",
        "Accept-Encoding: identity",
        "Connection: close",
    ]
    writer.write(("\r\n".join(lines) + "\r\n\r\n").encode("ascii"))
    answer = await outside.head(reader)
    if answer.headers.get("content-encoding", "identity").lower() != "identity":
        raise Unavailable("BadAnswer", "the server compresses although it was asked not to")
    return answer


async def _body(answer: Answer, reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    """A server that sends a byte now and then does not keep a place among all imports: it must reach a least rate."""
    clock, taken = asyncio.get_running_loop().time, 0
    end = clock() + BODY_GRACE_S
    while True:
        parts, answer.parts = answer.parts, []
        for part in parts:
            yield part
        if answer.complete:
            return
        data = await outside.read(reader)
        if not data:
            if answer.framed:
                raise Unavailable("Truncated", "the server ended the connection too early")
            return
        taken += len(data)
        if clock() > end + taken / BODY_BYTES_PER_S_MIN:
            raise Unavailable("TooSlow", "the server sends too slowly")
        answer.feed(data)


def _length(answer: Answer) -> int | None:
    text = answer.headers.get("content-length", "")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 18 else None


def _next(where: Place, location: str) -> Place:
    base = f"{where.scheme}://{where.authority}{where.target}"
    try:
        following = place(urljoin(base, location))
    except ValueError:
        raise refused("a redirect leads nowhere") from None
    if where.tls and not following.tls:
        raise refused("a redirect leads from https to http")
    return following


__all__ = ["Download", "Fetcher", "Refused"]

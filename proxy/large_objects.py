"""Large objects and symbolic links, readable through both APIs.

A static large object (SLO) lists its segments in a manifest, which is its body. A dynamic large
object (DLO) names a container and a prefix, percent-encoded as the client sent them. A symbolic
link names one other object. Segments may be large objects too, up to `DEPTH_MAX` levels.

A manifest is validated when it is stored, and each segment is checked again when it is read. If a
segment is missing or has changed, the version recorded in the manifest is read instead.

If that version is gone too, the read raises Conflict("SegmentChanged"). This happens before the
first byte if `prepare` is awaited. Otherwise it happens in mid-stream and closes the connection.
"""

from __future__ import annotations

import asyncio
import base64
import bisect
import hashlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Sequence
from typing import NamedTuple, Protocol
from urllib.parse import unquote

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Corrupt, NotFound
from core.limits import LISTING_LIMIT_MAX
from proxy.snapshot import Snapshot
from store.contract import Store
from store.record import ListQuery, ObjectName, StoredObject

SLO = "swift:slo"
DLO = "swift:dlo"
LINK = "swift:symlink"
LINK_ACCOUNT = "swift:symlink-account"
LINK_ETAG = "swift:symlink-etag"
LINK_SUFFIX = "-link"  # Suffix of a link's own etag, which identifies links in listings.
DEPTH_MAX = 10
# A link to a link is followed, but a third link is rejected (Swift's symloop_max).
LINKS_MAX = 2
DYNAMIC_SEGMENTS_MAX = 100_000
MD5_CHARS = 32


class AuthorizeRead(Protocol):
    """Callback that authorizes the caller's reads."""

    def __call__(self, target: Snapshot, /) -> Awaitable[None]:
        """Raise unless the caller may read `target`, or list it if it is a container."""
        ...


async def read_permitted(
    store: Store, where: ObjectName, permit: AuthorizeRead | None
) -> StoredObject:
    """Return an object's current version after `permit` has authorized that record.

    Errors raised by `permit` propagate.

    Raises:
        NotFound: The object does not exist.
    """
    snapshot = Snapshot(store, where)
    if permit is not None:
        await permit(snapshot)
    return await snapshot.read()


class Segment(msgspec.Struct, omit_defaults=True):
    """An item of a stored SLO manifest, as `multipart-manifest=get` shows it.

    An item has either `name` or `data`. `name` is "/container/object", with the `size` and `etag`
    of the whole object and an optional inclusive `span` "first-last". `data` holds inline bytes in
    base64. `version` is the object's version ID in hexadecimal, or empty for the null version.
    """

    name: str = ""
    size: int = msgspec.field(default=0, name="bytes")
    etag: str = msgspec.field(default="", name="hash")
    content_type: str = ""
    modified: str = msgspec.field(default="", name="last_modified")
    span: str = msgspec.field(default="", name="range")
    sub_slo: bool = False
    data: str = ""
    version: str = msgspec.field(default="", name="version_id")

    @property
    def piece(self) -> tuple[int, int]:
        """The start offset within the segment's object, and the length in bytes."""
        if self.data:
            return 0, len(base64.b64decode(self.data))
        if not self.span:
            return 0, self.size
        first, _, last = self.span.partition("-")
        return int(first), int(last) - int(first) + 1

    @property
    def digest(self) -> str:
        """The segment's contribution to the large object's etag."""
        if self.data:
            return hashlib.md5(base64.b64decode(self.data), usedforsecurity=False).hexdigest()
        return f"{self.etag}:{self.span};" if self.span else self.etag


_decoder = msgspec.json.Decoder(list[Segment])
_encoder = msgspec.json.Encoder()


def encode_manifest(segments: Sequence[Segment]) -> bytes:
    """Encode a static manifest for storage."""
    return _encoder.encode(segments)


def decode_manifest(body: bytes) -> list[Segment]:
    """Decode the segments of a stored manifest. Raise Corrupt if it is invalid."""
    try:
        return _decoder.decode(body)
    except DECODE_ERRORS as error:
        raise Corrupt("BadManifest", f"cannot decode a stored manifest: {error}") from error


def etag_of(digests: Sequence[str]) -> str:
    """Return the MD5 of the concatenated etags of all segments."""
    return hashlib.md5("".join(digests).encode(), usedforsecurity=False).hexdigest()


def segment_changed(where: ObjectName) -> Conflict:
    """Return the error for a segment that does not match the manifest."""
    return Conflict(
        "SegmentChanged", f"segment /{where.container}/{where.name} is missing or has changed"
    )


class Piece(NamedTuple):
    """Bytes [start, start+length) of one segment of a large object.

    `size` and a non-empty `etag` are the values that the segment's object must have when it is
    read. `version_id` selects a version of that object.
    """

    where: ObjectName | None  # None if `data` holds the bytes.
    start: int
    length: int
    size: int
    etag: str
    data: bytes
    version_id: bytes | None = None


class LargeObject:
    """A static large object, read as the concatenation of its segments.

    `size` is in bytes. `etag` identifies the content in both APIs, but is never the MD5 of the
    data. `digest` is the MD5 of the segments' etags, which Swift shows quoted. `content_type` and
    `modified_us` come from the manifest or a link's target.
    """

    def __init__(
        self,
        store: Store,
        manifest_object: StoredObject,
        *,
        permit: AuthorizeRead | None,
        depth: int,
    ) -> None:
        self._store = store
        self._permit = permit
        self._depth = depth
        self._pieces: list[Piece] = []
        self._ends: list[int] = []  # End offset of each piece.
        self._loaded = False
        self.manifest_object = manifest_object
        self.size = manifest_object.record.size
        self.etag = manifest_object.record.etag
        self.digest = self.etag[:MD5_CHARS]
        self.content_type = manifest_object.record.content_type
        self.modified_us = manifest_object.record.modified_us

    async def prepare(self, start: int = 0) -> None:
        """Load the manifest and check the segment that holds byte `start`.

        Raise Conflict if that segment is invalid.
        """
        await self._load()
        index = bisect.bisect_right(self._ends, start)
        if index < len(self._pieces):
            await self._open(self._pieces[index])

    async def parts(self) -> list[tuple[int, int]]:
        """Return the start and length of every segment, in order."""
        await self._load()
        starts = [0, *self._ends]
        return [(s, e - s) for s, e in itertools.pairwise(starts)]

    async def read(self, start: int = 0, length: int | None = None) -> AsyncIterator[bytes]:
        """Stream bytes [start, start+length), opening each next segment in advance."""
        await self._load()
        pieces = self._slice(start, self.size - start if length is None else length)
        loop = asyncio.get_running_loop()
        prefetch: asyncio.Task[AsyncIterator[bytes]] | None = None
        try:
            for index, piece in enumerate(pieces):
                stream = await (prefetch or self._open(piece))
                prefetch = None
                if index + 1 < len(pieces):
                    prefetch = loop.create_task(self._open(pieces[index + 1]))
                async for chunk in stream:
                    yield chunk
        finally:
            if prefetch is not None:
                prefetch.cancel()
                await asyncio.gather(prefetch, return_exceptions=True)

    def _slice(self, start: int, length: int) -> list[Piece]:
        """Return the pieces that make up [start, start+length)."""
        end = min(start + length, self.size)
        selected: list[Piece] = []
        index = bisect.bisect_right(self._ends, start)
        while index < len(self._pieces) and start < end:
            piece = self._pieces[index]
            piece_start = self._ends[index] - piece.length
            skip = start - piece_start
            take = min(piece.length - skip, end - start)
            selected.append(piece._replace(start=piece.start + skip, length=take))
            start += take
            index += 1
        return selected

    async def segments(self) -> list[Segment]:
        """Read and decode the stored manifest."""
        body = b"".join([chunk async for chunk in self._store.read(self.manifest_object)])
        return decode_manifest(body)

    async def _load(self) -> None:
        if self._loaded:
            return
        account = self.manifest_object.where.account
        pieces: list[Piece] = []
        for segment in await self.segments():
            start, length = segment.piece
            if segment.data:
                pieces.append(Piece(None, 0, length, length, "", base64.b64decode(segment.data)))
                continue
            container, _, name = segment.name[1:].partition("/")
            where = ObjectName(account, container, name)
            version_id = bytes.fromhex(segment.version)
            pieces.append(Piece(where, start, length, segment.size, segment.etag, b"", version_id))
        self._set_pieces(pieces)

    def _set_pieces(self, pieces: list[Piece]) -> None:
        self._pieces = pieces
        self._ends = list(itertools.accumulate(piece.length for piece in pieces))
        self._loaded = True

    async def _open(self, piece: Piece) -> AsyncIterator[bytes]:
        """Check a segment and return a stream of its piece. Raise Conflict if invalid."""
        if piece.where is None:
            return _single_chunk(piece.data[piece.start : piece.start + piece.length])
        if self._depth >= DEPTH_MAX:
            raise Conflict("TooDeep", f"large objects are nested more than {DEPTH_MAX} deep")
        current = Snapshot(self._store, piece.where)
        if self._permit is not None:
            await self._permit(current)
        stream = await self._open_version(piece, current)
        if stream is None and piece.version_id is not None:
            pinned = Snapshot(self._store, piece.where, piece.version_id)
            stream = await self._open_version(piece, pinned)
            if stream is not None and self._permit is not None:
                await self._permit(pinned)
        if stream is None:
            raise segment_changed(piece.where)
        return stream

    async def _open_version(self, piece: Piece, segment: Snapshot) -> AsyncIterator[bytes] | None:
        """Return a stream of the bytes that `piece` selects from `segment`.

        Return None if the segment is missing or does not have the expected size and etag.
        """
        try:
            segment_object = await segment.read()
            inner = await open_large(
                self._store, segment_object, permit=self._permit, depth=self._depth + 1
            )
            if inner is not None:
                await inner.prepare(piece.start)
        except (NotFound, Conflict):
            return None
        if inner is None:
            size, etag = segment_object.record.size, segment_object.record.etag
        else:
            size, etag = inner.size, inner.digest
        if size != piece.size or (piece.etag and etag != piece.etag):
            return None
        if inner is None:
            return self._store.read(segment_object, piece.start, piece.length)
        return inner.read(piece.start, piece.length)


class DynamicObject(LargeObject):
    """A dynamic large object, made of the objects currently listed under a prefix."""

    def __init__(
        self,
        store: Store,
        manifest_object: StoredObject,
        *,
        permit: AuthorizeRead | None,
        depth: int,
    ) -> None:
        super().__init__(store, manifest_object, permit=permit, depth=depth)
        manifest_path = unquote(manifest_object.record.attributes[DLO]).removeprefix("/")
        container, _, self._prefix = manifest_path.partition("/")
        self._segments = ObjectName(manifest_object.where.account, container, "")

    async def list_segments(self) -> None:
        """List the segments and compute the size and etag.

        Raises:
            NotFound: The segment container is missing (NoSuchContainer).
            Conflict: There are too many segments, or a link among them is broken.
        """
        account, container, _, _ = self._segments
        if self._permit is not None:
            await self._permit(Snapshot(self._store, self._segments))
        pieces: list[Piece] = []
        digests: list[str] = []
        marker = ""
        while True:
            query = ListQuery(prefix=self._prefix, marker=marker, limit=LISTING_LIMIT_MAX)
            page = await self._store.list_objects(account, container, query)
            for name, summary in page.rows:
                assert summary is not None
                where = ObjectName(account, container, name)
                size, etag = summary.size, listed_etag(summary.etag)
                if summary.etag.endswith(LINK_SUFFIX):
                    size, etag = await self._link_target_info(where)
                digests.append(etag)
                pieces.append(Piece(where, 0, size, size, "", b""))
            if not page.truncated or not page.rows:
                break
            if len(pieces) > DYNAMIC_SEGMENTS_MAX:
                raise Conflict("TooManySegments", f"more than {DYNAMIC_SEGMENTS_MAX} segments")
            marker = page.rows[-1].name
        self._set_pieces(pieces)
        self.size = self._ends[-1] if self._ends else 0
        self.digest = etag_of(digests)
        self.etag = f"{self.digest}-{len(pieces)}"

    async def _link_target_info(self, link: ObjectName) -> tuple[int, str]:
        """Return the size and etag of a link's target, which listings do not show.

        Raise Conflict if the link is broken.
        """
        try:
            link_object = await read_permitted(self._store, link, self._permit)
            inner = await open_large(
                self._store, link_object, permit=self._permit, depth=self._depth + 1
            )
        except NotFound:
            raise segment_changed(link) from None
        return (
            (link_object.record.size, link_object.record.etag)
            if inner is None
            else (inner.size, inner.digest)
        )


def listed_etag(etag: str) -> str:
    """Return the MD5 of a record's stored body from its etag, as listings show it.

    The etag of a static manifest is `<etag>-<MD5 of the manifest>`, and that of a link is
    `<MD5>-link`.
    """
    if len(etag) == 2 * MD5_CHARS + 1:
        return etag[MD5_CHARS + 1 :]
    return etag.removesuffix(LINK_SUFFIX)


class LinkedObject(LargeObject):
    """A symbolic link to a plain object."""

    def __init__(self, store: Store, target: StoredObject) -> None:
        super().__init__(store, target, permit=None, depth=0)
        self.digest = self.etag

    async def prepare(self, start: int = 0) -> None:
        """Do nothing, because a plain target was checked when it was resolved."""
        del start

    async def parts(self) -> list[tuple[int, int]]:
        """Return the whole object as a single part."""
        return [(0, self.size)]

    def read(self, start: int = 0, length: int | None = None) -> AsyncIterator[bytes]:
        """Stream bytes of the target."""
        return self._store.read(self.manifest_object, start, length)


async def open_large(
    store: Store,
    stored_object: StoredObject,
    *,
    permit: AuthorizeRead | None = None,
    depth: int = 0,
) -> LargeObject | None:
    """Return the large object that a record represents, or None for a plain object.

    `permit` is called before any other object is read for the caller.

    Raises:
        NotFound: The target of a link or a dynamic object is missing.
        Conflict: The target is invalid or has changed.
    """
    attributes = stored_object.record.attributes
    if LINK in attributes:
        target = await follow_links(store, stored_object, permit=permit)
        inner = await open_large(store, target, permit=permit, depth=depth)
        return LinkedObject(store, target) if inner is None else inner
    if SLO in attributes:
        return LargeObject(store, stored_object, permit=permit, depth=depth)
    if DLO in attributes and depth < DEPTH_MAX:
        dynamic = DynamicObject(store, stored_object, permit=permit, depth=depth)
        await dynamic.list_segments()
        return dynamic
    return None


async def follow_links(
    store: Store, current: StoredObject, *, permit: AuthorizeRead | None = None
) -> StoredObject:
    """Return the object at the end of a chain of symbolic links.

    Raises:
        NotFound: A target is missing.
        Conflict: The chain is too long (LinkLoop), or a target no longer has the pinned etag
            (LinkChanged).
    """
    for _ in range(LINKS_MAX):
        attributes = current.record.attributes
        target = attributes.get(LINK)
        if target is None:
            return current
        container, _, name = target.partition("/")
        account = attributes.get(LINK_ACCOUNT) or current.where.account
        where = ObjectName(account, container, name)
        current = await read_permitted(store, where, permit)
        check_pinned_etag(attributes.get(LINK_ETAG), current)
    if LINK in current.record.attributes:
        raise Conflict(
            "LinkLoop", f"Too many levels of symbolic links, maximum allowed is {LINKS_MAX}"
        )
    return current


def check_pinned_etag(pinned: str | None, target: StoredObject) -> None:
    """Raise Conflict("LinkChanged") if a target does not have the pinned etag."""
    if pinned is None:
        return
    record = target.record
    actual = record.attributes.get(LINK_ETAG) or listed_etag(record.etag)
    if pinned != actual:
        raise Conflict(
            "LinkChanged",
            f"Object Etag {actual!r} does not match X-Symlink-Target-Etag header {pinned!r}",
        )


async def _single_chunk(data: bytes) -> AsyncIterator[bytes]:
    yield data

"""Mapping of names to ranges and registers, and the encoding of records. Pure."""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Iterator, Sequence
from typing import TypeVar

import msgspec
import xxhash

from core import limits
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt, Refused
from objectd import wire
from store import envelope, object_lock
from store.record import (
    STORAGE_CLASS,
    AccountRecord,
    ContainerRecord,
    Entry,
    Extent,
    ObjectRecord,
    PageRef,
    Summary,
    Versions,
    VersionSummary,
)
from store.register.register_types import NewRecord

COMPRESS_ABOVE_EXTENTS = 20_000
PART_CHECK_S = 86_400  # Delay before checking whether a part's owner still exists.
# Size limit for a container's listing entry to include all its attributes.
LISTED_BYTES_MAX = 4096
SHORT_CHARS = 256
# Name of the account's own register in its range. No container has an empty name.
ACCOUNT_NAME = b""

encode = msgspec.msgpack.Encoder().encode
decode_account = msgspec.msgpack.Decoder(AccountRecord).decode
decode_container = msgspec.msgpack.Decoder(ContainerRecord).decode
_decode_object = msgspec.msgpack.Decoder(ObjectRecord).decode
_decode_manifest = msgspec.msgpack.Decoder(tuple[Extent, ...]).decode
_decode_entries = msgspec.msgpack.Decoder(tuple[ObjectRecord | bytes, ...]).decode
_decode_page_ref = msgspec.msgpack.Decoder(PageRef).decode
_ARRAY_HEAD = b"\xdd"  # Msgpack header of an array whose length is in the next four bytes.

_FIELDS = len(ObjectRecord.__struct_fields__)
_WITH_VERSIONS = bytes((0x90 + _FIELDS - 1,))  # Msgpack header of a short array.
_WITHOUT_VERSIONS = bytes((0x90 + _FIELDS - 2,))
_PLAIN = bytes((0x90 + _FIELDS - 3,))

T = TypeVar("T")


def decode_object(raw: bytes | memoryview | msgspec.Raw) -> ObjectRecord:
    """Decode a stored object record, or raise msgspec.MsgspecError."""
    record = _decode_object(raw)
    return _unpacked(record) if record.packed else record


def _unpacked(record: ObjectRecord) -> ObjectRecord:
    if not record.packed:
        return record
    manifest = _decode_manifest(zlib.decompress(record.packed))
    return msgspec.structs.replace(record, manifest=manifest, packed=b"")


def encode_object(record: ObjectRecord) -> bytes:
    """Encode an object record for storage.

    A very long manifest is compressed, so that 5 TiB objects can be composed from small ones.
    """
    if len(record.manifest) > COMPRESS_ABOVE_EXTENTS:
        packed = zlib.compress(encode(record.manifest), 1)
        record = msgspec.structs.replace(record, manifest=(), packed=packed)
    raw = encode(record)
    # Omit the rarely used trailing fields when they are unset.
    if record.expires_in is not None:
        return raw
    if record.versions is not None:
        return _WITH_VERSIONS + raw[1:-1]
    return _PLAIN + raw[1:-3] if record.part_of is None else _WITHOUT_VERSIONS + raw[1:-2]


def container_range(incarnation: bytes, space: str) -> bytes:
    """Return the range ID of a container's space (objects, uploads or parts)."""
    return xxhash.xxh3_128_digest(incarnation + space.encode())


def object_entry(
    record: ObjectRecord, inline: bytes, *, stamp: int = wire.NOTHING_NEW
) -> NewRecord:
    """Build the register entry for an object.

    `stamp` is the lowest garbage collection generation among the blobs that this record references
    and the register's previous record did not.

    Multipart uploads and parts count only in the statistics of their own ranges. A part does not
    expire, but it gets an expiry time so that the expirer checks whether it is orphaned.
    """
    summary = Summary(record.modified_us, record.size, record.etag, record.content_type)
    if STORAGE_CLASS in record.attributes:
        summary = version_summary(record)
    expires_s = record.expires_s
    if record.part_of is not None:
        expires_s = record.modified_us // 1_000_000 + PART_CHECK_S
    elif expires_s:
        expires_s = object_lock.expiry_s(record.attributes, expires_s)
    entry = NewRecord(
        encode_object(record),
        encode(summary),
        inline,
        wire.LIVE | (wire.HAS_BLOBS if record.manifest else 0),
        record.size,
        expires_s,
        stamp,
    )
    return entry if record.versions is None else _with_versions(entry, record, record.versions)


def _with_versions(entry: NewRecord, record: ObjectRecord, versions: Versions) -> NewRecord:
    """Return the entry with its summary, size and flags covering all versions of the object.

    If the newest version is a delete marker, the entry is hidden from object listings.
    """
    flags = wire.HIDDEN if versions.marker else wire.LIVE
    if record.manifest or versions.older_count:
        flags |= wire.HAS_BLOBS
    summary = encode(version_summary(record))
    return entry._replace(summary=summary, flags=flags, size=record.size + versions.older_size)


def version_summary(record: ObjectRecord) -> VersionSummary:
    """Return the summary of one version for a version listing."""
    versions = record.versions or Versions(b"")
    return VersionSummary(
        record.modified_us,
        record.size,
        record.etag,
        record.content_type,
        versions.id,
        versions.marker,
        versions.older_count,
        versions.older_size,
        record.attributes.get(STORAGE_CLASS, ""),
    )


def blobs_of(meta: bytes | memoryview) -> Iterator[Extent]:
    """Yield every blob that any version in a register's meta references.

    Sweep, check and repair all use this function, so they agree. A page is a record of its own, so
    its blobs are not included in those of the key's record.

    Raises:
        Corrupt: The record cannot be decoded (BadRecord).
    """
    try:
        record = decode_object(envelope.decode_envelope(meta).record)
        entries = [record, *older_entries(record)]
    except DECODE_ERRORS as error:
        raise Corrupt("BadRecord", f"cannot decode a record: {error}") from None
    return itertools.chain.from_iterable(
        entry.blobs() for entry in entries if isinstance(entry, ObjectRecord)
    )


def older_entries(record: ObjectRecord) -> list[Entry]:
    """Return the older versions and page references of a record, newest first."""
    if record.versions is None or not record.versions.older:
        return []
    return [
        _decode_page_ref(entry) if isinstance(entry, bytes) else _unpacked(entry)
        for entry in _decode_entries(record.versions.older)
    ]


def pack_all(entries: Sequence[Entry]) -> bytes:
    """Pack entries, newest first, in linear time. No entries give b""."""
    if not entries:
        return b""
    packed = [
        encode(encode(entry)) if isinstance(entry, PageRef) else encode_object(entry)
        for entry in entries
    ]
    return b"".join((_ARRAY_HEAD, len(entries).to_bytes(4, "big"), *packed))


def container_entry(record: ContainerRecord) -> NewRecord:
    """Build the register entry for a container.

    The summary, which listings read, is a copy of the record. If the record is large, the summary
    omits long attributes such as bucket policies. Of a shard map, it has only the first entry.
    """
    packed = summary = encode(record)
    if record.shards or record.split:
        record = msgspec.structs.replace(record, shards=record.shards[:1], split=None)
        summary = encode(record)
    if len(summary) > LISTED_BYTES_MAX:
        short = {key: text for key, text in record.attributes.items() if len(text) <= SHORT_CHARS}
        summary = encode(msgspec.structs.replace(record, attributes=short))
    return NewRecord(packed, summary, b"", wire.LIVE)


def account_entry(record: AccountRecord) -> NewRecord:
    """Build an account's register entry, which is neither listed nor counted."""
    return NewRecord(encode(record))


def merge_attributes(attributes: dict[str, str], change: object) -> dict[str, str]:
    """Return the attributes with `change` applied. A value of None removes a key."""
    assert hasattr(change, "items")
    merged = dict(attributes)
    for key, value in change.items():
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = value
    return merged


def check_names(account: str, container: str | None = None, name: str | None = None) -> None:
    """Raise Refused if a name is empty, too long or not valid UTF-8.

    The characters of a name are not otherwise interpreted.
    """
    _check(account, limits.ACCOUNT_NAME_BYTES_MAX)
    if container is not None:
        _check(container, limits.CONTAINER_NAME_BYTES_MAX)
    if name is not None:
        _check(name, limits.OBJECT_NAME_BYTES_MAX + 64)  # Parts and uploads append their IDs.


def _check(name: str, bytes_max: int) -> None:
    if not name:
        raise Refused("BadName", "a name may not be empty")
    try:
        length = len(name.encode())
    except UnicodeEncodeError:
        raise Refused("BadName", "a name must be valid UTF-8") from None
    if length > bytes_max:
        raise Refused("NameTooLong", f"a name may have at most {bytes_max} bytes of UTF-8")

"""Names to registers: which ranges an account and a container have, and how records are packed. Pure."""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Iterator, Sequence
from typing import TypeVar

import msgspec
import xxhash

from core import limits
from core.errors import Corrupt, Refused
from objectd import wire
from store import envelope, object_lock
from store.record import (
    STORAGE_CLASS,
    AccountRecord,
    ContainerRecord,
    Extent,
    ObjectRecord,
    Summary,
    Versions,
    VersionSummary,
)
from store.registers import NewRecord

PACKED_EXTENTS = 20_000
PART_LOOK_S = 86_400  # after which it is seen whether what a part belongs to is still there
LISTED_BYTES_MAX = 4096  # of a container in a listing, where all its attributes are shown
SHORT_CHARS = 256
ACCOUNT_NAME = b""  # the account's own register inside its range; no container has an empty name

encode = msgspec.msgpack.Encoder().encode
decode_account = msgspec.msgpack.Decoder(AccountRecord).decode
decode_container = msgspec.msgpack.Decoder(ContainerRecord).decode
_decode_object = msgspec.msgpack.Decoder(ObjectRecord).decode
_decode_manifest = msgspec.msgpack.Decoder(tuple[Extent, ...]).decode
_decode_raws = msgspec.msgpack.Decoder(tuple[msgspec.Raw, ...]).decode
_ARRAY_HEAD = b"\xdd"  # of an array whose length is in the next four bytes

_FIELDS = len(ObjectRecord.__struct_fields__)
_WITH_VERSIONS = bytes((0x90 + _FIELDS - 1,))  # the head of a short array
_WITHOUT_VERSIONS = bytes((0x90 + _FIELDS - 2,))
_PLAIN = bytes((0x90 + _FIELDS - 3,))

T = TypeVar("T")


def decode_object(raw: bytes | memoryview | msgspec.Raw) -> ObjectRecord:
    """A stored object record. Raises msgspec.MsgspecError."""
    record = _decode_object(raw)
    if not record.packed:
        return record
    manifest = _decode_manifest(zlib.decompress(record.packed))
    return msgspec.structs.replace(record, manifest=manifest, packed=b"")


def encode_object(record: ObjectRecord) -> bytes:
    """A record as it is stored: a very long manifest is packed, else objects of 5 TiB could not be joined from small ones."""
    if len(record.manifest) > PACKED_EXTENTS:
        packed = zlib.compress(encode(record.manifest), 1)
        record = msgspec.structs.replace(record, manifest=(), packed=packed)
    raw = encode(record)
    # the last fields, which few have, take no room elsewhere
    if record.expires_in is not None:
        return raw
    if record.versions is not None:
        return _WITH_VERSIONS + raw[1:-1]
    return _PLAIN + raw[1:-3] if record.part_of is None else _WITHOUT_VERSIONS + raw[1:-2]


def container_range(incarnation: bytes, space: str) -> bytes:
    """Id of a container's range for one space (objects, multipart uploads, parts)."""
    return xxhash.xxh3_128_digest(incarnation + space.encode())


def object_entry(
    record: ObjectRecord, inline: bytes, *, stamp: int = wire.NOTHING_NEW
) -> NewRecord:
    """What a register stores for an object. Parts and uploads count only in their own ranges.

    `stamp`: of the blobs that it names and its parent did not. A part does not expire, but the expirer is told of it.
    """
    summary = Summary(record.modified_us, record.size, record.etag, record.content_type)
    if STORAGE_CLASS in record.attributes:
        summary = version_summary(record)
    expires_s = record.expires_s
    if record.part_of is not None:
        expires_s = record.modified_us // 1_000_000 + PART_LOOK_S
    elif expires_s:
        expires_s = object_lock.expiry_s(record.attributes, expires_s)
    entry = NewRecord(
        encode_object(record),
        encode(summary),
        inline,
        wire.LIVE | (wire.NAMES if record.manifest else 0),
        record.size,
        expires_s,
        stamp,
    )
    return entry if record.versions is None else _with_versions(entry, record, record.versions)


def _with_versions(entry: NewRecord, record: ObjectRecord, versions: Versions) -> NewRecord:
    """All versions together have their bytes, and names of blobs; who is deleted is hidden."""
    flags = wire.HIDDEN if versions.marker else wire.LIVE
    if record.manifest or versions.older_count:
        flags |= wire.NAMES
    summary = encode(version_summary(record))
    return entry._replace(summary=summary, flags=flags, size=record.size + versions.older_size)


def version_summary(record: ObjectRecord) -> VersionSummary:
    """What a listing of versions shows of one."""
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
    """Every blob that a register's meta names, for any version: a sweep, a check and a repair see the same. Raises Corrupt("BadRecord")."""
    try:
        record = decode_object(envelope.unseal(meta).record)
        versions = [record, *older_of(record)]
    except msgspec.MsgspecError as error:
        raise Corrupt("BadRecord", f"a record cannot be understood: {error}") from None
    return itertools.chain.from_iterable(version.blobs() for version in versions)


def older_of(record: ObjectRecord) -> tuple[ObjectRecord, ...]:
    """The versions before this one, newest first."""
    if record.versions is None or not record.versions.older:
        return ()
    return tuple(map(decode_object, _decode_raws(record.versions.older)))


def pack_older(newest: ObjectRecord, rest: bytes, rest_count: int) -> bytes:
    """One more version before those that are packed: an array of `rest_count` + 1 records."""
    head = _ARRAY_HEAD + (rest_count + 1).to_bytes(4, "big")
    return b"".join((head, encode_object(newest), rest[len(head) :]))


def pack_all(versions: Sequence[ObjectRecord]) -> bytes:
    """The same of all of them at once, newest first; b"" of none. A thousand are packed in the time of a thousand."""
    if not versions:
        return b""
    head = _ARRAY_HEAD + len(versions).to_bytes(4, "big")
    return b"".join((head, *map(encode_object, versions)))


def container_entry(record: ContainerRecord) -> NewRecord:
    """What a register stores for a container; its summary is the record itself, without long attributes such as policies."""
    packed = summary = encode(record)
    if len(packed) > LISTED_BYTES_MAX:
        short = {key: text for key, text in record.attributes.items() if len(text) <= SHORT_CHARS}
        summary = encode(msgspec.structs.replace(record, attributes=short))
    return NewRecord(packed, summary, b"", wire.LIVE)


def account_entry(record: AccountRecord) -> NewRecord:
    """What a register stores for an account; not live, so that it is neither listed nor counted."""
    return NewRecord(encode(record))


def merge_attributes(attributes: dict[str, str], change: object) -> dict[str, str]:
    """Attributes after a change: None removes a key."""
    assert hasattr(change, "items")
    merged = dict(attributes)
    for key, value in change.items():
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = value
    return merged


def check_names(account: str, container: str | None = None, name: str | None = None) -> None:
    """Refuse names that no register may have; their characters are never interpreted otherwise."""
    _check(account, limits.ACCOUNT_NAME_BYTES_MAX)
    if container is not None:
        _check(container, limits.CONTAINER_NAME_BYTES_MAX)
    if name is not None:
        _check(name, limits.OBJECT_NAME_BYTES_MAX + 64)  # parts and uploads add their ids


def _check(name: str, bytes_max: int) -> None:
    if not name:
        raise Refused("BadName", "a name may not be empty")
    try:
        length = len(name.encode())
    except UnicodeEncodeError:
        raise Refused("BadName", "a name must be valid UTF-8") from None
    if length > bytes_max:
        raise Refused("NameTooLong", f"a name may have at most {bytes_max} bytes of UTF-8")

"""The writers for a target and for another bucket of the project. See `key_sync.Writer`."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import NamedTuple, TypeVar

from core.env import Env
from core.errors import Corrupt, Refused, Unavailable
from core.http.message import is_header_name
from proxy import large_objects
from proxy.encryption.envelope import AES256, CUSTOMER, KMS, Method, envelope_of, kms_key_name
from proxy.encryption.store import EncryptedStore
from proxy.encryption.view import SseParameters
from proxy.quota import QuotaExceeded, Quotas
from proxy.replication import rules
from proxy.replication.key_sync import UNVERSIONED, Unreplicable
from proxy.replication.rules import Rule
from proxy.replication.targets import Target
from proxy.s3 import metadata, storage_class
from proxy.s3.protocol import checksum
from proxy.snapshot import Snapshot
from proxy.transfer import upload
from proxy.transfer.client import Rejected, RemoteBucket
from proxy.transfer.mutable import Mutable
from store import object_lock
from store.contract import Store
from store.history import versions
from store.record import STORAGE_CLASS, Draft, ObjectRecord, StoredObject

RETENTION_MARGIN_US = 10_000_000  # A retention that ends sooner may end during the request.
VERSION_ID_CHARS_MAX = 1024
T = TypeVar("T")
MUTABLE_ATTRIBUTES = (versions.TAGS, *object_lock.KEYS)


class _Body(NamedTuple):
    size: int
    read: Callable[[int, int], AsyncIterator[bytes]]


async def _open(store: Store, version: StoredObject) -> _Body:
    """Return the bytes that a GET returns. The writer of a manifest must not gain others by it."""
    where, attributes = version.where, version.record.attributes
    envelope = envelope_of(attributes)
    if envelope and envelope.kind == CUSTOMER:
        raise Unreplicable("CustomerKey", "an SSE-C object cannot be read without its key")
    if large_objects.LINK in attributes:
        raise Unreplicable("Symlink", "S3 has no symbolic links")

    async def permit(segment: Snapshot) -> None:
        account, container, name, _ = segment.where
        is_beside = container in {where.container + end for end in ("", "_segments", "+segments")}
        # The writer of a static manifest could read its segments, whose ETags it pins.
        is_own = large_objects.SLO in attributes or (
            container != where.container and (not name or name.startswith(f"{where.name}/"))
        )
        if not (account == where.account and is_beside and is_own):
            text = f"the segments must be below {where.container}_segments/{where.name}/"
            raise Unreplicable("ForeignSegment", text)

    if large := await large_objects.open_large(store, version, permit=permit):
        return _Body(large.size, large.read)
    return _Body(version.record.size, partial(store.read, version))


@contextlib.contextmanager
def _local_errors() -> Iterator[None]:
    """Keep an unreadable version, such as one with a disabled key, from blocking the others."""
    try:
        yield
    except (Rejected, QuotaExceeded):
        raise
    except (Refused, Corrupt) as error:
        raise Unreplicable(error.code, error.message) from None


async def _check_readable(store: Store, version: StoredObject) -> None:
    if not version.record.is_marker:
        with _local_errors():
            body = await _open(store, version)
            async for _ in body.read(0, body.size):
                pass


class TargetWriter(NamedTuple):
    """The writer for a bucket of another service."""

    store: Store
    bucket: RemoteBucket
    target: Target

    async def probe(self) -> None:
        await self.bucket.call("GET", query={"max-keys": "1"})

    async def check(self, version: StoredObject) -> None:
        await _check_readable(self.store, version)

    async def copy(self, version: StoredObject, rule: Rule) -> str:
        segments = version.where.name.removesuffix("/").split("/")
        if not (self.target.keeps_paths or {"", ".", ".."}.isdisjoint(segments)):
            text = "the key has an empty or dot segment, so the target may confuse it with another"
            raise Unreplicable("AmbiguousKey", text)
        return await self._attempt(partial(self._copy, version, rule))

    async def _copy(self, version: StoredObject, rule: Rule) -> str:
        key, record, headers = version.where.name, version.record, {rules.REPLICA_HEADER: "true"}
        if record.is_marker:
            await self.bucket.call("DELETE", key, headers=headers)
            return UNVERSIONED
        body = await _open(self.store, version)
        headers |= self._headers(record, rule)
        open_piece = partial(_open_piece, body)
        if sizes := upload.part_sizes(body.size, [part.size for part in record.parts]):
            reply = await upload.put_parts(self.bucket, key, headers, sizes, open_piece)
        else:
            async with open_piece(0, body.size) as piece:
                reply = await upload.put_piece(self.bucket, key, headers, piece)
        return reply.headers.get("x-amz-version-id", "")[:VERSION_ID_CHARS_MAX].strip()

    def _headers(self, record: ObjectRecord, rule: Rule) -> dict[str, str]:
        # Services disagree on the signature of white space other than blanks.
        headers = {
            name.lower(): value if value.isprintable() else " ".join(value.split())
            for name, value in metadata.response_headers(record)
            if name != storage_class.HEADER
        }
        for name, value in headers.items():
            if not is_header_name(name) or any(char < " " or char == "\x7f" for char in value):
                raise Unreplicable("BadMetadata", f"S3 cannot carry the metadata {name!r}")
        if rule.storage_class:
            headers[storage_class.HEADER] = rule.storage_class
        envelope = envelope_of(record.attributes)
        if envelope and envelope.kind == KMS and rule.kms_key:
            headers |= {upload.SSE: KMS, upload.KMS_KEY: rule.kms_key}
        elif envelope and not self.target.location.unencrypted:
            headers[upload.SSE] = AES256
        soon_us = self.bucket.client.env.wall_us() + RETENTION_MARGIN_US
        return headers | Mutable.of(record.attributes).at(soon_us).headers()

    async def update(self, version: StoredObject, version_id: str) -> None:
        await self._attempt(partial(self._update, version, version_id))

    async def _update(self, version: StoredObject, version_id: str) -> None:
        key, new = version.where.name, Mutable.of(version.record.attributes)
        query = {} if version_id == UNVERSIONED else {"versionId": version_id}
        old = await upload.read_mutable(self.bucket, key, query)
        if new.until_us < old.until_us:  # The target may have a longer default retention.
            new = new._replace(mode=old.mode, until_us=old.until_us)
        await upload.update_mutable(self.bucket, key, query, old, new)

    async def _attempt(self, write: Callable[[], Awaitable[T]]) -> T:
        """Attribute a rejection to the version only if it recurs while the target is working."""
        with contextlib.suppress(Rejected), _local_errors():
            return await write()
        await self.probe()
        try:
            with _local_errors():
                return await write()
        except Rejected as error:
            if "quota" in error.message.lower():
                raise
            raise Unreplicable(error.code, f"the target returned {error.message}") from None


@contextlib.asynccontextmanager
async def _open_piece(body: _Body, start: int, size: int) -> AsyncIterator[upload.Piece]:
    """Read a range twice, because Content-MD5 precedes the body and not every ETag is an MD5."""
    digest = hashlib.md5(usedforsecurity=False)
    async for chunk in body.read(start, size):
        if len(chunk) > upload.WHOLE_BYTES_MAX:
            await asyncio.to_thread(digest.update, chunk)
        else:
            digest.update(chunk)
    chunks = body.read(start, size)
    try:
        yield upload.Piece(chunks, size, digest.hexdigest())
    finally:
        if close := getattr(chunks, "aclose", None):
            # A failed request may still be reading. Its cancellation then closes the stream.
            with contextlib.suppress(RuntimeError):
                await close()


class BucketWriter(NamedTuple):
    """The writer for the bucket `name` of the same project."""

    env: Env
    store: EncryptedStore
    account: str
    name: str
    quotas: Quotas
    classes: storage_class.PolicyByClass

    async def probe(self) -> None:
        bucket = await self.store.container_attributes(self.account, self.name)
        if bucket.get(versions.ATTRIBUTE) != versions.ENABLED:
            raise Unavailable("NotVersioned", f"the bucket {self.name} needs versioning")

    async def check(self, version: StoredObject) -> None:
        await _check_readable(self.store, version)

    async def _check_bucket(self, version: StoredObject) -> None:
        await self.probe()
        bucket = await self.store.container_attributes(self.account, self.name)
        if (
            object_lock.lock_attributes(version.record.attributes)
            and object_lock.BUCKET not in bucket
        ):
            raise Unavailable("NoObjectLock", f"the bucket {self.name} needs Object Lock")

    async def copy(self, version: StoredObject, rule: Rule) -> str:
        await self._check_bucket(version)
        record, where = version.record, version.where._replace(container=self.name)
        copied_prefixes = (
            "meta:",
            "header:",
            checksum.ATTRIBUTE_PREFIX,
            metadata.REDIRECT,
            STORAGE_CLASS,
        )
        attributes = {
            name: value
            for name, value in record.attributes.items()
            if name.startswith(copied_prefixes) or name in MUTABLE_ATTRIBUTES
        }
        attributes[rules.REPLICA] = "true"
        if record.is_marker:
            await self.store.delete_object(where, marker=Draft("", attributes))
            return UNVERSIONED
        if rule.storage_class == storage_class.STANDARD:
            attributes.pop(STORAGE_CLASS, None)
        elif rule.storage_class:
            attributes[STORAGE_CLASS] = rule.storage_class
        envelope = envelope_of(record.attributes)
        method = envelope.method if envelope else None
        if method and method.kind == KMS and rule.kms_key:
            method = Method(KMS, kms_key_name(rule.kms_key))
        etag = record.etag if record.parts else None
        draft = Draft(record.content_type, attributes, etag=etag, parts=record.parts)
        with _local_errors():
            body = await _open(self.store, version)
            await self.quotas.remaining_bytes(*where[:2], body.size, now_us=self.env.wall_us())
            replica = await self.store.for_request(SseParameters(method)).put_object(
                where,
                body.read(0, body.size),
                lambda _: draft,
                policy=storage_class.policy_of(attributes, self.classes),
            )
        return replica.record.version_id.hex()

    async def update(self, version: StoredObject, version_id: str) -> None:
        await self._check_bucket(version)
        source = version.record.attributes

        def change(record: ObjectRecord) -> Draft:
            shortens = Mutable.of(source).until_us < Mutable.of(record.attributes).until_us
            names = (versions.TAGS, object_lock.HOLD) if shortens else MUTABLE_ATTRIBUTES
            others = {name: value for name, value in record.attributes.items() if name not in names}
            return metadata.redraft(
                record, others | {name: source[name] for name in names if name in source}
            )

        with _local_errors():
            await self.store.update_object(
                version.where._replace(container=self.name),
                change,
                touch=False,
                version_id=b"" if version_id == UNVERSIONED else bytes.fromhex(version_id),
                bypass_lock=True,
            )

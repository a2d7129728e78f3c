"""A store whose bodies are encrypted: everything above it reads and writes plain text (implements `store.contract.Store`).

What is encrypted, and with what, is asked for by a request (`for_request`) or by the container. Records tell sizes of the plain text, and
what they were sealed with stays with them, whoever changes their metadata. A copy is never less protected than its source. Objects of a
customer's key can be described, moved out of the way and deleted by all who may, but read only through a store that has the key.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from core.env import Buffer, Env
from core.errors import Corrupt, Refused
from proxy.encryption import chunks, envelope
from proxy.encryption.bucket_default import BucketEncryption, default_of
from proxy.encryption.chunks import (
    DATA_KEY_BYTES,
    SALT_BYTES,
    Body,
    Layout,
    Piece,
    layout_of,
)
from proxy.encryption.encrypting_stream import EncryptingStream
from proxy.encryption.envelope import (
    AES256,
    CUSTOMER,
    KMS,
    DataKey,
    EncryptionEnvelope,
    Method,
    seal_of,
)
from proxy.encryption.master_keys import Keys, MasterKeys, NamedKeys, keys_of
from store.contract import Change, Check, Finish, Near, Store
from store.decision import source_changed, unchanged
from store.record import (
    PARTS,
    UPLOADS,
    BodyDigest,
    Draft,
    ObjectName,
    ObjectRecord,
    PartMark,
    StoredObject,
)

RESERVED = "."  # begins accounts in which the cloud keeps notes of its own, without bodies
NUMBER_BYTES = 2  # of a part, in its salt


class SseParameters(NamedTuple):
    """What a request says of encryption. `read_key`: a customer's key for what it reads."""

    method: Method | None = None
    read_key: bytes = b""


class Part(NamedTuple):
    """The part of an upload that a request brings."""

    upload: StoredObject
    number: int


class View(NamedTuple):
    """Who looks at the store. `shows_md5`: entity tags are the MD5s of plain bodies, whatever encrypts them."""

    asked: SseParameters = SseParameters()
    part: Part | None = None
    shows_md5: bool = True


class EncryptedStore:
    """`default`: what encrypts where neither request nor container say anything; None for nothing."""

    def __init__(
        self,
        store: Store,
        env: Env,
        masters: MasterKeys,
        named_keys: NamedKeys,
        *,
        default: BucketEncryption | None = None,
        view: View = View(),  # noqa: B008 - it cannot change
    ) -> None:
        self._store = store
        self._env = env
        self._masters = masters
        self._named_keys = named_keys
        self.default = default
        self._view = view
        self._asked, self._part, self._shows_md5 = view
        # what has no body needs no help
        self.get_account = store.get_account
        self.account_attributes = store.account_attributes
        self.update_account = store.update_account
        self.list_containers = store.list_containers
        self.part_bytes = store.part_bytes
        self.create_container = store.create_container
        self.get_container = store.get_container
        self.count_container = store.count_container
        self.container_attributes = store.container_attributes
        self.update_container = store.update_container
        self.delete_container = store.delete_container
        self.list_objects = store.list_objects
        self.new_request = store.new_request
        self.cancel_request = store.cancel_request
        self.own_blobs = store.own_blobs
        self.move_object = store.move_object
        self.discard_objects = store.discard_objects
        self.delete_object = store.delete_object
        self.delete_version = store.delete_version
        self.delete_versions = store.delete_versions
        self.list_versions = store.list_versions
        self.prune_versions = store.prune_versions
        self.policies = store.policies

    # -- views ---------------------------------------------------------------------------------

    def _seen(self, view: View) -> EncryptedStore:
        return EncryptedStore(
            self._store,
            self._env,
            self._masters,
            self._named_keys,
            default=self.default,
            view=view,
        )

    @property
    def asked(self) -> SseParameters:
        """What the request says for which this view was made."""
        return self._asked

    def with_opaque_tags(self) -> EncryptedStore:
        """The same store as S3 shows it: entity tags are MD5s only where its documentation says so."""
        return self._seen(self._view._replace(shows_md5=False))

    def for_request(self, asked: SseParameters) -> EncryptedStore:
        """The same store for one request."""
        return self._seen(self._view._replace(asked=asked))

    def for_part(self, upload: StoredObject, number: int) -> EncryptedStore:
        """The same store for a part of an upload, which is encrypted like the upload."""
        return self._seen(self._view._replace(part=Part(upload, number)))

    # -- keys ----------------------------------------------------------------------------------

    async def _keys(self, method: Method) -> Keys:
        """The master keys of a method. Raises Refused("KMS..."), Unavailable."""
        if method.kind != KMS or not method.key_id:
            return self._masters.current()
        key = await self._named_keys.get(method.key_id)
        if not key.enabled:
            raise Refused("KMS.DisabledException", f"Key {method.key_id!r} is disabled")
        return keys_of(list(key.versions))

    def _salt(self) -> bytes:
        return self._env.random_bytes(SALT_BYTES)

    def _secret_of(self, where: ObjectName, method: Method, key: DataKey) -> bytes:
        """What a master key seals of an object's key."""
        if method.kind != CUSTOMER:
            return key.packed
        return envelope.wrap(method.customer_key, key.packed, _own(where), self._salt())

    def _sealed(
        self, keys: Keys, where: ObjectName, method: Method, secret: bytes, layout: Layout
    ) -> Callable[[Mapping[str, str]], dict[str, str]]:
        """Makes the attributes that are stored of those that an object shall have."""

        def attributes_of(wanted: Mapping[str, str]) -> dict[str, str]:
            told = (method.kind, method.key_id, method.context, method.bucket_key)
            new = EncryptionEnvelope(*told, b"", b"", layout)
            bound = new.bound(where)
            master, sealed = keys.seal(secret, bound, self._salt())
            hidden = envelope.sensitive_attributes(wanted) if method.is_opaque else {}
            kept = b""
            if hidden:
                packed = msgspec.msgpack.encode(hidden)
                _, kept = keys.seal(packed, bound + envelope.HIDDEN, self._salt())
            new = msgspec.structs.replace(new, master=master, sealed=sealed, hidden=kept)
            shown = {name: value for name, value in wanted.items() if name not in hidden}
            return {**shown, envelope.ATTRIBUTE: envelope.attribute_of(new)}

        return attributes_of

    async def _hidden(self, where: ObjectName, sealed: EncryptionEnvelope) -> dict[str, str]:
        """Attributes that are told to those only who have the store's keys."""
        keys = await self._keys(sealed.method)
        packed = keys.open(sealed.master, sealed.hidden, sealed.bound(where) + envelope.HIDDEN)
        return msgspec.msgpack.decode(packed, type=dict[str, str])

    async def _secret(self, where: ObjectName, sealed: EncryptionEnvelope) -> bytes:
        """What the master key has sealed. Raises Corrupt, Refused, Unavailable."""
        keys = await self._keys(sealed.method)
        return keys.open(sealed.master, sealed.sealed, sealed.bound(where))

    async def _data_key(
        self, where: ObjectName, sealed: EncryptionEnvelope, customer_key: bytes
    ) -> DataKey:
        """The key of an object. Raises Refused when it needs a customer's key and that is none or another."""
        secret = await self._secret(where, sealed)
        if sealed.kind == CUSTOMER:
            if not customer_key:
                raise key_required()
            opened = envelope.unwrap(customer_key, secret, _own(where))
            if opened is None:
                raise Refused("WrongCustomerKey", "The object was stored with another key.")
            secret = opened
        return envelope.data_key(secret)

    async def check_key(self, found: StoredObject) -> None:
        """See that this request can read an object. Raises as `_data_key`."""
        sealed = seal_of(found.record.attributes)
        if sealed is not None:
            await self._data_key(found.where, sealed, self._asked.read_key)

    async def has_key_of(self, upload: StoredObject) -> bool:
        """Return True if this request writes with the customer key of an SSE-C upload."""
        sealed, method = seal_of(upload.record.attributes), self._asked.method
        if sealed is None or method is None:
            return False
        secret = await self._secret(upload.where, sealed)
        return envelope.unwrap(method.customer_key, secret, _own(upload.where)) is not None

    # -- reading -------------------------------------------------------------------------------

    async def get_object(
        self, where: ObjectName, *, version_id: bytes | None = None
    ) -> StoredObject:
        """See the port."""
        found = await self._store.get_object(where, version_id=version_id)
        if envelope.ATTRIBUTE not in found.record.attributes:
            return found
        return await self._plain(found, is_read=self._shows_md5)

    async def _plain(
        self, found: StoredObject, key: DataKey | None = None, *, is_read: bool = False
    ) -> StoredObject:
        """An encrypted object as its readers see it. Without its key a small body is left out.

        `is_read`: raise when a key of ours may not be used, as its MD5 cannot be shown then.
        """
        sealed = seal_of(found.record.attributes)
        assert sealed is not None
        size, inline, etag = sealed.layout.size, b"", found.record.etag
        can_open = sealed.kind != CUSTOMER or bool(self._asked.read_key)
        if key is None and can_open and (found.inline or sealed.hidden or self._shows_md5):
            try:
                key = await self._data_key(found.where, sealed, self._asked.read_key)
            except Refused:  # a disabled or another key: reading will say so
                if is_read and sealed.kind != CUSTOMER:
                    raise
        if key is not None:
            if found.inline:
                plan = chunks.plan(sealed.layout, key.key, 0, size)
                inline = b"".join(_opened_whole(plan.pieces, found.inline))
            if self._shows_md5 and sealed.method.is_opaque and len(etag) == 2 * len(key.md5):
                etag = key.md5.hex()  # tags of manifests and links are longer
        attributes = found.record.attributes
        if sealed.hidden and key is not None:
            attributes = {**attributes, **await self._hidden(found.where, sealed)}
        record = msgspec.structs.replace(
            found.record, body_size=size, etag=etag, attributes=attributes
        )
        return found._replace(record=record, inline=inline)

    def read(
        self, found: StoredObject, start: int = 0, length: int | None = None
    ) -> AsyncIterator[bytes]:
        """See the port. Raises Refused when this needs a customer's key."""
        sealed = seal_of(found.record.attributes)
        if sealed is None:
            return self._store.read(found, start, length)
        size = sealed.layout.size
        length = size - start if length is None else min(length, size - start)
        if found.inline:
            return _once(found.inline[start : start + length])
        if sealed.kind == CUSTOMER and not self._asked.read_key:
            raise key_required()
        return self._read(found, sealed, start, length)

    async def _read(
        self, found: StoredObject, sealed: EncryptionEnvelope, start: int, length: int
    ) -> AsyncIterator[bytes]:
        key = await self._data_key(found.where, sealed, self._asked.read_key)
        if length <= 0:
            return
        plan = chunks.plan(sealed.layout, key.key, start, length)
        stored = self._store.read(self._stored(found, sealed), plan.start, plan.length)
        try:
            rest, ready = memoryview(b""), list[bytes]()  # each piece that is sent costs time
            for piece in plan.pieces:
                chunk, rest = rest[: piece.length], rest[piece.length :]
                while len(chunk) < piece.length:
                    if ready:
                        yield b"".join(ready)
                        ready.clear()
                    following = await anext(stored, None)
                    if following is None:
                        raise Corrupt("BodyCut", "an encrypted body is shorter than it was")
                    rest = memoryview(following)
                    missing = piece.length - len(chunk)
                    chunk = memoryview(b"".join((chunk, rest[:missing])))
                    rest = rest[missing:]
                ready.append(piece.opened(chunk))
            yield b"".join(ready)
        finally:
            close = getattr(stored, "aclose", None)
            if close is not None:
                await close()

    @staticmethod
    def _stored(found: StoredObject, sealed: EncryptionEnvelope) -> StoredObject:
        """What the store below has."""
        record = msgspec.structs.replace(found.record, body_size=sealed.layout.sealed_size)
        return found._replace(record=record)

    def near(self, found: StoredObject) -> Near | None:
        """See the port: nothing encrypted lies in memory as it reads."""
        if envelope.ATTRIBUTE in found.record.attributes:
            return None
        return self._store.near(found)

    async def read_stretches(
        self, wanted: Sequence[tuple[StoredObject, int, int]]
    ) -> list[Buffer | None]:
        """See the port."""
        plain = [envelope.ATTRIBUTE not in found.record.attributes for found, _, _ in wanted]
        read = await self._store.read_stretches(
            [one for one, is_plain in zip(wanted, plain, strict=True) if is_plain]
        )
        rest = iter(read)
        return [next(rest) if is_plain else None for is_plain in plain]

    # -- writing -------------------------------------------------------------------------------

    async def _method(self, where: ObjectName) -> Method | None:
        """What a new object is to be encrypted with. Raises NotFound, Refused."""
        if where.space == PARTS or where.account.startswith(RESERVED):
            return None
        default = default_of(await self._store.container_attributes(where.account, where.container))
        method = self._asked.method
        if method is None:
            default = default or self.default
            return None if default is None else default.method
        if default is not None and default.blocks_customer_keys and method.kind == CUSTOMER:
            raise Refused("CustomerKeyBlocked", "The bucket takes no objects with customers' keys.")
        return method

    async def put_object(
        self,
        where: ObjectName,
        body: AsyncIterator[bytes],
        finish: Finish,
        *,
        check: Check | None = None,
        hashed: bool = True,
        policy: str = "",
    ) -> StoredObject:
        """See the port. What is encrypted here has its MD5 kept in any case."""
        if self._part is not None:
            return await self._put_part(self._part, where, body, finish, check, policy)
        method = await self._method(where)
        if method is None:
            return await self._store.put_object(
                where, body, finish, check=check, hashed=hashed, policy=policy
            )
        return await self._put(where, method, body, finish, check, policy)

    async def _put(
        self,
        where: ObjectName,
        method: Method,
        body: AsyncIterator[bytes],
        finish: Finish,
        check: Check | None,
        policy: str,
    ) -> StoredObject:
        keys = await self._keys(method)  # whether there are any is said before the body is read
        writing = EncryptingStream(self._env, self._env.random_bytes(DATA_KEY_BYTES), self._salt())

        def sealed(_: BodyDigest) -> Draft:
            draft = finish(writing.digest)
            key = writing.key if where.space != UPLOADS else DataKey(writing.key.key)
            secret = self._secret_of(where, method, key)
            attributes_of = self._sealed(keys, where, method, secret, writing.layout)
            return self._draft(draft, method, writing.digest, attributes_of(draft.attributes))

        stored = await self._store.put_object(
            where, writing.stream(body), sealed, check=check, hashed=False, policy=policy
        )
        return await self._plain(stored, writing.key)

    def _draft(
        self, draft: Draft, method: Method, digest: BodyDigest, attributes: dict[str, str]
    ) -> Draft:
        """What the store below is told of a body that was encrypted."""
        return draft._replace(
            attributes=attributes,
            size=digest.size if draft.size is None else draft.size,
            etag=draft.etag or self._tag(method, digest.md5),
        )

    def _tag(self, method: Method, md5: str) -> str:
        """Entity tag of a new body."""
        is_opaque = method.is_opaque and not self._shows_md5
        return self._env.random_bytes(16).hex() if is_opaque else md5

    async def _put_part(
        self,
        part: Part,
        where: ObjectName,
        body: AsyncIterator[bytes],
        finish: Finish,
        check: Check | None,
        policy: str,
    ) -> StoredObject:
        """A part is encrypted under its upload's key; its salt begins with its number, so none can take another's place."""
        of = seal_of(part.upload.record.attributes)
        if of is None:
            return await self._store.put_object(where, body, finish, check=check, policy=policy)
        method = self._asked.method
        customer_key = b"" if method is None else method.customer_key
        key = await self._data_key(part.upload.where, of, customer_key)
        salt = part.number.to_bytes(NUMBER_BYTES, "big") + self._salt()[NUMBER_BYTES:]
        writing = EncryptingStream(self._env, key.key, salt)

        def sealed(_: BodyDigest) -> Draft:
            draft = finish(writing.digest)
            attributes = {**draft.attributes, envelope.PART: salt.hex()}
            return self._draft(draft, of.method, writing.digest, attributes)

        return await self._store.put_object(
            where, writing.stream(body), sealed, check=check, hashed=False, policy=policy
        )

    async def put_bytes(
        self,
        where: ObjectName,
        body: bytes,
        draft: Draft,
        *,
        check: Check | None = None,
        series: str = "",
        stored: Callable[[], None] | None = None,
    ) -> StoredObject:
        """See the port."""
        method = await self._method(where)
        if method is None or draft.etag is None:  # the latter is refused below
            return await self._store.put_bytes(
                where, body, draft, check=check, series=series, stored=stored
            )
        keys = await self._keys(method)
        writing = EncryptingStream(self._env, self._env.random_bytes(DATA_KEY_BYTES), self._salt())
        body = b"".join([piece async for piece in writing.stream(_once(body))])
        secret = self._secret_of(where, method, writing.key)
        attributes_of = self._sealed(keys, where, method, secret, writing.layout)
        draft = self._draft(draft, method, writing.digest, attributes_of(draft.attributes))
        found = await self._store.put_bytes(
            where, body, draft, check=check, series=series, stored=stored
        )
        return await self._plain(found, writing.key)

    async def update_object(
        self,
        where: ObjectName,
        change: Change,
        *,
        touch: bool = True,
        version_id: bytes | None = None,
        bypass_lock: bool = False,
        unless_locked: bool = False,
    ) -> StoredObject:
        """See the port: whatever changes, the seal stays."""

        def keep(record: ObjectRecord) -> Draft:
            draft = change(record)
            sealed = record.attributes.get(envelope.ATTRIBUTE)
            if sealed is None:
                return draft
            return draft._replace(attributes={**draft.attributes, envelope.ATTRIBUTE: sealed})

        found = await self._store.update_object(
            where,
            keep,
            touch=touch,
            version_id=version_id,
            bypass_lock=bypass_lock,
            unless_locked=unless_locked,
        )
        if envelope.ATTRIBUTE not in found.record.attributes:
            return found
        return await self._plain(found)

    async def reseal(
        self,
        where: ObjectName,
        method: Method,
        *,
        version_id: bytes | None = None,
        check: Check | None = None,
    ) -> StoredObject:
        """Seal the key of an object by another master key, or by the newest version of the same; nothing else changes.

        `check` runs on the record at the commit.
        Raises NotFound, Refused("NotEncrypted" | "CustomerKeyRequired" | "KMS..."), PreconditionFailed("SourceChanged").
        """
        old = await self._store.get_object(where, version_id=version_id)
        sealed = seal_of(old.record.attributes)
        if sealed is None:
            raise Refused("NotEncrypted", "the object is not encrypted")
        key = await self._data_key(where, sealed, b"")
        hidden = await self._hidden(where, sealed) if sealed.hidden else {}
        keys = await self._keys(method)
        attributes_of = self._sealed(keys, where, method, key.packed, sealed.layout)
        attribute = old.record.attributes[envelope.ATTRIBUTE]

        def change(record: ObjectRecord) -> Draft:
            if record.attributes.get(envelope.ATTRIBUTE) != attribute:
                raise source_changed()
            if check is not None:
                check(record)
            return Draft(
                record.content_type,
                attributes_of({**record.attributes, **hidden}),
                record.expires_s,
                etag=record.etag,
                size=record.size,
                parts=record.parts,
            )

        found = await self._store.update_object(where, change, touch=False, version_id=version_id)
        return await self._plain(found)

    # -- copies --------------------------------------------------------------------------------

    async def copy_object(
        self,
        source: StoredObject,
        where: ObjectName,
        draft: Draft,
        *,
        check: Check | None = None,
        policy: str | None = None,
    ) -> StoredObject:
        """See the port. Between keys of ours only the data key is sealed anew; else the body is written anew."""
        sealed = seal_of(source.record.attributes)
        method = await self._method(where)
        if method is None:
            if sealed is None:
                return await self._store.copy_object(
                    source, where, draft, check=check, policy=policy
                )
            method = sealed.method if sealed.kind != CUSTOMER else Method(AES256)
        draft = self._copied(source.record, sealed, method, draft)
        stored = await self._stored_now(source, sealed)
        if sealed is None or CUSTOMER in {sealed.kind, method.kind} or not source.record.manifest:
            if source.where == where and source.record.versions is None:
                check = unchanged(stored.record, check)
            body = self.read(source)
            return await self._put(where, method, body, lambda _: draft, check, policy or "")
        key = await self._data_key(source.where, sealed, b"")
        keys = await self._keys(method)
        attributes_of = self._sealed(keys, where, method, key.packed, sealed.layout)
        digest = BodyDigest(source.record.size, key.md5.hex())
        draft = self._draft(draft, method, digest, attributes_of(draft.attributes))
        copied = await self._store.copy_object(stored, where, draft, check=check, policy=policy)
        return await self._plain(copied, key)

    def _copied(
        self, source: ObjectRecord, sealed: EncryptionEnvelope | None, method: Method, draft: Draft
    ) -> Draft:
        """The draft of a copy that goes through here. Its tag is the source's, unless one of both is no MD5 and shall not or must be."""
        draft = draft._replace(size=source.size if draft.size is None else draft.size)
        if draft.etag is not None:
            return draft
        was_opaque = sealed is not None and sealed.method.is_opaque
        if method.is_opaque and not self._shows_md5:
            is_kept = was_opaque
        else:
            is_kept = not was_opaque or bool(source.parts)
        if is_kept:
            return draft._replace(etag=source.etag)
        if source.parts:  # the MD5s of its parts would tell as much
            parts = tuple(msgspec.structs.replace(part, etag="") for part in source.parts)
            tag = f"{self._env.random_bytes(16).hex()}-{len(parts)}"
            return draft._replace(etag=tag, parts=parts)
        return draft

    async def _stored_now(
        self, source: StoredObject, sealed: EncryptionEnvelope | None
    ) -> StoredObject:
        """A source as the store below knows it. Raises PreconditionFailed("SourceChanged")."""
        if sealed is None:
            return source
        if not sealed.method.is_opaque:
            return self._stored(source, sealed)
        version_id = None if source.record.versions is None else source.record.version_id
        # not all of it is as it was shown
        now = await self._store.get_object(source.where, version_id=version_id)
        if _described(now.record) != _described(source.record):
            raise source_changed()
        return now

    async def compose_object(
        self,
        where: ObjectName,
        pieces: Sequence[tuple[StoredObject, int, int]],
        draft: Draft,
        *,
        check: Check | None = None,
        adopt: bool = False,
        request_id: bytes = b"",
        policy: str = "",
    ) -> StoredObject:
        """See the port. Parts of an encrypted upload are joined as they are; of anything else that is encrypted a new body is written."""
        join = partial(
            self._store.compose_object,
            check=check,
            adopt=adopt,
            request_id=request_id,
            policy=policy,
        )
        of = seal_of(draft.attributes)
        if of is not None:
            pieces, draft = await self._parts(where, of, pieces, draft)
            return await self._plain(await join(where, pieces, draft))
        upload = {} if self._part is None else self._part.upload.record.attributes
        attributes = (upload, *(found.record.attributes for found, _, _ in pieces))
        if draft.etag is None or not any(envelope.ATTRIBUTE in one for one in attributes):
            return await join(where, pieces, draft)
        assert not request_id, "only parts are joined by several"
        new = draft if self._part is None else draft._replace(etag=None)
        body = self._joined(pieces)
        return await self.put_object(where, body, lambda _: new, check=check, policy=policy)

    async def _parts(
        self,
        where: ObjectName,
        of: EncryptionEnvelope,
        pieces: Sequence[tuple[StoredObject, int, int]],
        draft: Draft,
    ) -> tuple[list[tuple[StoredObject, int, int]], Draft]:
        """What the store below joins, and the object that it becomes, of parts under the seal of their upload. Raises Corrupt."""
        found = [one for one, _, _ in pieces]
        marked = zip(found, draft.parts, strict=True)
        layout = layout_of([_part_body(one.record, mark) for one, mark in marked])
        secret = await self._secret(where, of)
        attributes_of = self._sealed(await self._keys(of.method), where, of.method, secret, layout)
        digest = BodyDigest(layout.size, "")
        stored = [(one, 0, chunks.ciphertext_size(one.record.size)) for one in found]
        return stored, self._draft(draft, of.method, digest, attributes_of(draft.attributes))

    async def _joined(
        self, pieces: Sequence[tuple[StoredObject, int, int]]
    ) -> AsyncIterator[bytes]:
        for found, start, length in pieces:
            async for data in self.read(found, start, length):
                yield data


def _described(record: ObjectRecord) -> tuple[object, ...]:
    """What is the same whoever looks. The seal is another one for every body."""
    telling = envelope.sensitive_attributes(record.attributes)
    shown = {name: one for name, one in record.attributes.items() if name not in telling}
    return record.modified_us, record.content_type, record.expires_s, shown


def _part_body(record: ObjectRecord, mark: PartMark) -> Body:
    """A part in its layout. Raises Corrupt when it is that of another number."""
    salt = bytes.fromhex(record.attributes.get(envelope.PART, ""))
    if int.from_bytes(salt[:NUMBER_BYTES], "big") != mark.number or len(salt) != SALT_BYTES:
        raise Corrupt("BadPart", f"part {mark.number} of an upload is not what was sent as that")
    return Body(salt, record.size)


def _opened_whole(pieces: Iterator[Piece], stored: bytes) -> Iterator[bytes]:
    at = 0
    for piece in pieces:
        yield piece.opened(stored[at : at + piece.length])
        at += piece.length


async def _once(data: bytes) -> AsyncIterator[bytes]:
    if data:
        yield data


def _own(where: ObjectName) -> bytes:
    """What a customer's key is bound to."""
    return "\0".join(envelope.object_path(where)).encode()


def key_required() -> Refused:
    """The object has a customer's key, which the request does not."""
    return Refused(
        "CustomerKeyRequired",
        "The object was stored using a form of Server Side Encryption. The correct parameters must "
        "be provided to retrieve the object.",
    )

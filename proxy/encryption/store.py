"""A `store.contract.Store` wrapper that encrypts object bodies.

Layers above it read and write plaintext. The request (`for_request`) or the container selects the
encryption method. Records report plaintext sizes and keep their envelope across metadata changes. A
copy is never less protected than its source.

Any authorized caller can inspect, move or delete an SSE-C object. Reading it requires a store view
that has the customer key.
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

RESERVED = "."  # Prefix of the internal accounts, which hold system records without bodies.
NUMBER_BYTES = 2  # Size of the part number at the start of a part's salt.


class SseParameters(NamedTuple):
    """A request's encryption parameters. `read_key` is the customer key for reads."""

    method: Method | None = None
    read_key: bytes = b""


class Part(NamedTuple):
    """The upload part that a request writes."""

    upload: StoredObject
    number: int


class View(NamedTuple):
    """Per-request settings of the store.

    If `shows_md5`, entity tags are plaintext MD5s for every encryption method.
    """

    asked: SseParameters = SseParameters()
    part: Part | None = None
    shows_md5: bool = True


class EncryptedStore:
    """A store that encrypts and decrypts bodies.

    `default` applies if neither the request nor the container selects a method; None means no
    encryption.
    """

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
        # Operations without a body are delegated directly.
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

    # -- Views ------------------------------------------------------------------------------------

    def _with_view(self, view: View) -> EncryptedStore:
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
        """The encryption parameters of this view's request."""
        return self._asked

    def with_opaque_tags(self) -> EncryptedStore:
        """Return a view whose entity tags are MD5s only where S3 documents that."""
        return self._with_view(self._view._replace(shows_md5=False))

    def for_request(self, parameters: SseParameters) -> EncryptedStore:
        """Return a view with one request's encryption parameters."""
        return self._with_view(self._view._replace(asked=parameters))

    def for_part(self, upload: StoredObject, number: int) -> EncryptedStore:
        """Return a view for writing a part, which is encrypted like its upload."""
        return self._with_view(self._view._replace(part=Part(upload, number)))

    # -- Keys -------------------------------------------------------------------------------------

    async def _keys(self, method: Method) -> Keys:
        """Return the master keys for a method.

        Raises:
            Refused: The KMS key is missing or disabled.
            Unavailable: The keys cannot be loaded.
        """
        if method.kind != KMS or not method.key_id:
            return self._masters.current()
        key = await self._named_keys.get(method.key_id)
        if not key.enabled:
            raise Refused("KMS.DisabledException", f"Key {method.key_id!r} is disabled")
        return keys_of(list(key.versions))

    def _salt(self) -> bytes:
        return self._env.random_bytes(SALT_BYTES)

    def _secret_of(self, where: ObjectName, method: Method, key: DataKey) -> bytes:
        """Return the secret for the master key to wrap.

        With SSE-C, this is the data key already wrapped by the customer key.
        """
        if method.kind != CUSTOMER:
            return key.packed
        return envelope.wrap(
            method.customer_key, key.packed, _customer_key_binding(where), self._salt()
        )

    def _sealed(
        self, keys: Keys, where: ObjectName, method: Method, secret: bytes, layout: Layout
    ) -> Callable[[Mapping[str, str]], dict[str, str]]:
        """Return a function that converts an object's attributes to their stored form."""

        def attributes_of(plain_attributes: Mapping[str, str]) -> dict[str, str]:
            method_fields = (method.kind, method.key_id, method.context, method.bucket_key)
            new = EncryptionEnvelope(*method_fields, b"", b"", layout)
            bound = new.associated_data(where)
            master, sealed = keys.seal(secret, bound, self._salt())
            hidden = envelope.sensitive_attributes(plain_attributes) if method.is_opaque else {}
            wrapped_hidden = b""
            if hidden:
                packed = msgspec.msgpack.encode(hidden)
                _, wrapped_hidden = keys.seal(packed, bound + envelope.HIDDEN, self._salt())
            new = msgspec.structs.replace(new, master=master, sealed=sealed, hidden=wrapped_hidden)
            visible = {
                name: value for name, value in plain_attributes.items() if name not in hidden
            }
            return {**visible, envelope.ATTRIBUTE: envelope.attribute_of(new)}

        return attributes_of

    async def _hidden(self, where: ObjectName, sealed: EncryptionEnvelope) -> dict[str, str]:
        """Decrypt the attributes that are hidden from readers without the store's keys."""
        keys = await self._keys(sealed.method)
        packed = keys.open(
            sealed.master, sealed.hidden, sealed.associated_data(where) + envelope.HIDDEN
        )
        return msgspec.msgpack.decode(packed, type=dict[str, str])

    async def _secret(self, where: ObjectName, sealed: EncryptionEnvelope) -> bytes:
        """Unwrap the envelope's secret. Raise Corrupt, Refused or Unavailable on failure."""
        keys = await self._keys(sealed.method)
        return keys.open(sealed.master, sealed.sealed, sealed.associated_data(where))

    async def _data_key(
        self, where: ObjectName, sealed: EncryptionEnvelope, customer_key: bytes
    ) -> DataKey:
        """Return an object's data key.

        Raise Refused if a required customer key is missing or wrong.
        """
        secret = await self._secret(where, sealed)
        if sealed.kind == CUSTOMER:
            if not customer_key:
                raise key_required()
            opened = envelope.unwrap(customer_key, secret, _customer_key_binding(where))
            if opened is None:
                raise Refused("WrongCustomerKey", "The object was encrypted with a different key.")
            secret = opened
        return envelope.data_key(secret)

    async def check_key(self, stored: StoredObject) -> None:
        """Check that this request can decrypt an object, raising as `_data_key` does."""
        sealed = seal_of(stored.record.attributes)
        if sealed is not None:
            await self._data_key(stored.where, sealed, self._asked.read_key)

    async def has_key_of(self, upload: StoredObject) -> bool:
        """Return True if this request has the customer key of an SSE-C upload."""
        sealed, method = seal_of(upload.record.attributes), self._asked.method
        if sealed is None or method is None:
            return False
        secret = await self._secret(upload.where, sealed)
        return (
            envelope.unwrap(method.customer_key, secret, _customer_key_binding(upload.where))
            is not None
        )

    # -- Reading ----------------------------------------------------------------------------------

    async def get_object(
        self, where: ObjectName, *, version_id: bytes | None = None
    ) -> StoredObject:
        """Return an object, with its record describing the plaintext."""
        stored = await self._store.get_object(where, version_id=version_id)
        if envelope.ATTRIBUTE not in stored.record.attributes:
            return stored
        return await self._plain(stored, is_read=self._shows_md5)

    async def _plain(
        self, stored: StoredObject, key: DataKey | None = None, *, is_read: bool = False
    ) -> StoredObject:
        """Convert an encrypted object to its plaintext view.

        If the key is unavailable, the inline body is omitted. With `is_read`, an unusable
        server-side key raises instead, because the MD5 cannot be shown.
        """
        sealed = seal_of(stored.record.attributes)
        assert sealed is not None
        size, inline, etag = sealed.layout.size, b"", stored.record.etag
        can_open = sealed.kind != CUSTOMER or bool(self._asked.read_key)
        if key is None and can_open and (stored.inline or sealed.hidden or self._shows_md5):
            try:
                key = await self._data_key(stored.where, sealed, self._asked.read_key)
            except Refused:  # The key is disabled or wrong. A later read reports the error.
                if is_read and sealed.kind != CUSTOMER:
                    raise
        if key is not None:
            if stored.inline:
                plan = chunks.plan(sealed.layout, key.key, 0, size)
                inline = b"".join(_decrypt_all(plan.pieces, stored.inline))
            if self._shows_md5 and sealed.method.is_opaque and len(etag) == 2 * len(key.md5):
                etag = key.md5.hex()  # Entity tags of manifests and links are longer.
        attributes = stored.record.attributes
        if sealed.hidden and key is not None:
            attributes = {**attributes, **await self._hidden(stored.where, sealed)}
        record = msgspec.structs.replace(
            stored.record, body_size=size, etag=etag, attributes=attributes
        )
        return stored._replace(record=record, inline=inline)

    def read(
        self, stored_object: StoredObject, start: int = 0, length: int | None = None
    ) -> AsyncIterator[bytes]:
        """Stream plaintext bytes. Raise Refused if a required customer key is missing."""
        sealed = seal_of(stored_object.record.attributes)
        if sealed is None:
            return self._store.read(stored_object, start, length)
        size = sealed.layout.size
        length = size - start if length is None else min(length, size - start)
        if stored_object.inline:
            return _once(stored_object.inline[start : start + length])
        if sealed.kind == CUSTOMER and not self._asked.read_key:
            raise key_required()
        return self._read(stored_object, sealed, start, length)

    async def _read(
        self, stored_object: StoredObject, sealed: EncryptionEnvelope, start: int, length: int
    ) -> AsyncIterator[bytes]:
        key = await self._data_key(stored_object.where, sealed, self._asked.read_key)
        if length <= 0:
            return
        plan = chunks.plan(sealed.layout, key.key, start, length)
        stored = self._store.read(self._stored(stored_object, sealed), plan.start, plan.length)
        try:
            # Batch the chunks, because each yielded piece has a cost.
            rest, ready = memoryview(b""), list[bytes]()
            for piece in plan.pieces:
                chunk, rest = rest[: piece.length], rest[piece.length :]
                while len(chunk) < piece.length:
                    if ready:
                        yield b"".join(ready)
                        ready.clear()
                    following = await anext(stored, None)
                    if following is None:
                        raise Corrupt("BodyCut", "an encrypted body is truncated")
                    rest = memoryview(following)
                    missing = piece.length - len(chunk)
                    chunk = memoryview(b"".join((chunk, rest[:missing])))
                    rest = rest[missing:]
                ready.append(piece.decrypt(chunk))
            yield b"".join(ready)
        finally:
            close = getattr(stored, "aclose", None)
            if close is not None:
                await close()

    @staticmethod
    def _stored(stored_object: StoredObject, sealed: EncryptionEnvelope) -> StoredObject:
        """Return the object with the ciphertext size that the underlying store uses."""
        record = msgspec.structs.replace(stored_object.record, body_size=sealed.layout.sealed_size)
        return stored_object._replace(record=record)

    def near(self, stored_object: StoredObject) -> Near | None:
        """Return direct access to a body, or None if it is encrypted."""
        if envelope.ATTRIBUTE in stored_object.record.attributes:
            return None
        return self._store.near(stored_object)

    async def read_stretches(
        self, byte_ranges: Sequence[tuple[StoredObject, int, int]]
    ) -> list[Buffer | None]:
        """Read byte ranges of unencrypted objects, returning None for encrypted ones."""
        plain = [
            envelope.ATTRIBUTE not in stored_object.record.attributes
            for stored_object, _, _ in byte_ranges
        ]
        read = await self._store.read_stretches(
            [
                byte_range
                for byte_range, is_plain in zip(byte_ranges, plain, strict=True)
                if is_plain
            ]
        )
        rest = iter(read)
        return [next(rest) if is_plain else None for is_plain in plain]

    # -- Writing ----------------------------------------------------------------------------------

    async def _method(self, where: ObjectName) -> Method | None:
        """Return the encryption method for a new object, or None.

        Raises:
            NotFound: The container is missing.
            Refused: The bucket blocks customer keys.
        """
        if where.space == PARTS or where.account.startswith(RESERVED):
            return None
        default = default_of(await self._store.container_attributes(where.account, where.container))
        method = self._asked.method
        if method is None:
            default = default or self.default
            return None if default is None else default.method
        if default is not None and default.blocks_customer_keys and method.kind == CUSTOMER:
            raise Refused(
                "CustomerKeyBlocked",
                "The bucket accepts no objects encrypted with customer-provided keys.",
            )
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
        """Store a streamed object. An encrypted body is always hashed, despite `hashed`."""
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
        keys = await self._keys(method)  # Report missing keys before reading the body.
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
        """Return the draft that describes an encrypted body to the underlying store."""
        return draft._replace(
            attributes=attributes,
            size=digest.size if draft.size is None else draft.size,
            etag=draft.etag or self._tag(method, digest.md5),
        )

    def _tag(self, method: Method, md5: str) -> str:
        """Return the entity tag of a new body."""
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
        """Store a part, encrypted with its upload's key.

        The salt starts with the part number, so that no part can replace another.
        """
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
        """Store an object from bytes, encrypting it if required."""
        method = await self._method(where)
        # The underlying store rejects a draft without an entity tag.
        if method is None or draft.etag is None:
            return await self._store.put_bytes(
                where, body, draft, check=check, series=series, stored=stored
            )
        keys = await self._keys(method)
        writing = EncryptingStream(self._env, self._env.random_bytes(DATA_KEY_BYTES), self._salt())
        body = b"".join([piece async for piece in writing.stream(_once(body))])
        secret = self._secret_of(where, method, writing.key)
        attributes_of = self._sealed(keys, where, method, secret, writing.layout)
        draft = self._draft(draft, method, writing.digest, attributes_of(draft.attributes))
        written = await self._store.put_bytes(
            where, body, draft, check=check, series=series, stored=stored
        )
        return await self._plain(written, writing.key)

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
        """Update an object's metadata, always preserving its envelope."""

        def keep(record: ObjectRecord) -> Draft:
            draft = change(record)
            sealed = record.attributes.get(envelope.ATTRIBUTE)
            if sealed is None:
                return draft
            return draft._replace(attributes={**draft.attributes, envelope.ATTRIBUTE: sealed})

        updated = await self._store.update_object(
            where,
            keep,
            touch=touch,
            version_id=version_id,
            bypass_lock=bypass_lock,
            unless_locked=unless_locked,
        )
        if envelope.ATTRIBUTE not in updated.record.attributes:
            return updated
        return await self._plain(updated)

    async def reseal(
        self,
        where: ObjectName,
        method: Method,
        *,
        version_id: bytes | None = None,
        check: Check | None = None,
    ) -> StoredObject:
        """Rewrap an object's data key with another master key or the newest version.

        Nothing else changes. `check` runs on the record at commit time.

        Raises:
            NotFound: The object does not exist.
            Refused: NotEncrypted, CustomerKeyRequired or a KMS error.
            PreconditionFailed: The object changed meanwhile (SourceChanged).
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

        updated = await self._store.update_object(where, change, touch=False, version_id=version_id)
        return await self._plain(updated)

    # -- Copies -----------------------------------------------------------------------------------

    async def copy_object(
        self,
        source: StoredObject,
        where: ObjectName,
        draft: Draft,
        *,
        check: Check | None = None,
        policy: str | None = None,
    ) -> StoredObject:
        """Copy an object.

        Between server-side keys, only the data key is rewrapped. Otherwise, an encrypted copy
        rewrites the body.
        """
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
        """Return the draft for an encrypted copy.

        It keeps the source's entity tag, unless the copy must hide an MD5 or must show one that the
        source lacks.
        """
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
        if source.parts:  # The MD5s of the parts would reveal as much.
            parts = tuple(msgspec.structs.replace(part, etag="") for part in source.parts)
            tag = f"{self._env.random_bytes(16).hex()}-{len(parts)}"
            return draft._replace(etag=tag, parts=parts)
        return draft

    async def _stored_now(
        self, source: StoredObject, sealed: EncryptionEnvelope | None
    ) -> StoredObject:
        """Return a source object as the underlying store holds it.

        Raise PreconditionFailed("SourceChanged") if it has changed.
        """
        if sealed is None:
            return source
        if not sealed.method.is_opaque:
            return self._stored(source, sealed)
        version_id = None if source.record.versions is None else source.record.version_id
        # The plaintext view differs from the stored record, so read the record again.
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
        """Compose an object from pieces.

        Parts of an encrypted upload are joined unchanged. Other encrypted pieces are written as a
        new body.
        """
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
        attributes = (upload, *(piece_object.record.attributes for piece_object, _, _ in pieces))
        if draft.etag is None or not any(
            envelope.ATTRIBUTE in attribute_set for attribute_set in attributes
        ):
            return await join(where, pieces, draft)
        assert not request_id, "request_id applies only to joining multipart upload parts"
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
        """Return the ciphertext pieces and draft for joining an encrypted upload's parts.

        Raise Corrupt if a part is invalid.
        """
        part_objects = [part for part, _, _ in pieces]
        marked = zip(part_objects, draft.parts, strict=True)
        layout = layout_of([_part_body(part.record, mark) for part, mark in marked])
        secret = await self._secret(where, of)
        attributes_of = self._sealed(await self._keys(of.method), where, of.method, secret, layout)
        digest = BodyDigest(layout.size, "")
        stored = [(part, 0, chunks.ciphertext_size(part.record.size)) for part in part_objects]
        return stored, self._draft(draft, of.method, digest, attributes_of(draft.attributes))

    async def _joined(
        self, pieces: Sequence[tuple[StoredObject, int, int]]
    ) -> AsyncIterator[bytes]:
        for piece_object, start, length in pieces:
            async for data in self.read(piece_object, start, length):
                yield data


def _described(record: ObjectRecord) -> tuple[object, ...]:
    """Return the record fields that are equal in every view.

    They include the envelope, which is unique to each body.
    """
    sensitive = envelope.sensitive_attributes(record.attributes)
    visible = {name: value for name, value in record.attributes.items() if name not in sensitive}
    return record.modified_us, record.content_type, record.expires_s, visible


def _part_body(record: ObjectRecord, mark: PartMark) -> Body:
    """Return a part's layout entry. Raise Corrupt if its salt has another part number."""
    salt = bytes.fromhex(record.attributes.get(envelope.PART, ""))
    if int.from_bytes(salt[:NUMBER_BYTES], "big") != mark.number or len(salt) != SALT_BYTES:
        raise Corrupt(
            "BadPart",
            f"part {mark.number} of an upload does not match the part uploaded with that number",
        )
    return Body(salt, record.size)


def _decrypt_all(pieces: Iterator[Piece], stored: bytes) -> Iterator[bytes]:
    at = 0
    for piece in pieces:
        yield piece.decrypt(stored[at : at + piece.length])
        at += piece.length


async def _once(data: bytes) -> AsyncIterator[bytes]:
    if data:
        yield data


def _customer_key_binding(where: ObjectName) -> bytes:
    """Return the associated data for wrapping with a customer key."""
    return "\0".join(envelope.object_path(where)).encode()


def key_required() -> Refused:
    """Return the error for a request that lacks an object's customer key."""
    return Refused(
        "CustomerKeyRequired",
        "The object was stored using a form of Server Side Encryption. The correct parameters "
        "must be provided to retrieve the object.",
    )

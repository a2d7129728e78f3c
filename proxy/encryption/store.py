"""A `store.contract.Store` wrapper that encrypts object bodies.

Layers above it read and write plaintext. The request (`for_request`) or the container selects the
encryption method. Records report plaintext sizes and keep their envelope across metadata changes. A
copy is never less protected than its source.

Any authorized caller can inspect, move or delete an SSE-C object. Reading it requires a store view
that has the customer key.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

from core.auth import key_wrap
from core.env import Buffer, Env
from core.errors import Refused
from proxy.encryption import chunks, envelope
from proxy.encryption.bucket_default import BucketEncryption, default_encryption_of
from proxy.encryption.chunks import DATA_KEY_BYTES, layout_of
from proxy.encryption.decryption import decrypt_range, to_plaintext, with_ciphertext_size
from proxy.encryption.drafts import (
    PART_NUMBER_BYTES,
    copy_draft,
    encrypted_draft,
    part_sequence,
    view_independent_fields,
)
from proxy.encryption.encrypting_stream import EncryptingStream
from proxy.encryption.envelope import (
    AES256,
    CUSTOMER,
    DataKey,
    EncryptionEnvelope,
    Method,
    envelope_of,
)
from proxy.encryption.key_wrapper import KeyWrapper, customer_key_binding, key_required
from proxy.encryption.view import Part, SseParameters, View
from store.contract import Change, Check, Finish, LocalReader, Store
from store.layer import StoreLayer
from store.master_keys import MasterKeys, NamedKeys
from store.objects.decision import source_changed, source_unchanged_check
from store.record import PARTS, UPLOADS, BodyDigest, Draft, ObjectName, ObjectRecord, StoredObject

RESERVED_ACCOUNT_PREFIX = (
    "."  # Prefix of the internal accounts, which hold system records without bodies.
)


class EncryptedStore(StoreLayer):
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
        view: View = View(),  # noqa: B008 - immutable default
    ) -> None:
        super().__init__(store)
        self._env = env
        self._masters = masters
        self._named_keys = named_keys
        self._wrapper = KeyWrapper(env, masters, named_keys)
        self.default = default
        self._view = view
        self._sse, self._part, self._shows_md5 = view
        self._draft = partial(encrypted_draft, env, shows_md5=view.shows_md5)
        self._to_plaintext = partial(to_plaintext, self._wrapper, view)
        # Operations without a body are delegated directly.
        self.delete_object = store.delete_object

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
    def sse_parameters(self) -> SseParameters:
        """The encryption parameters of this view's request."""
        return self._sse

    def with_opaque_tags(self) -> EncryptedStore:
        """Return a view of this store that, like S3, hides the MD5 of SSE-KMS and SSE-C objects."""
        return self._with_view(self._view._replace(shows_md5=False))

    def for_request(self, parameters: SseParameters) -> EncryptedStore:
        """Return a view with one request's encryption parameters."""
        return self._with_view(self._view._replace(sse=parameters))

    def for_part(self, upload: StoredObject, number: int) -> EncryptedStore:
        """Return a view for writing a part, which is encrypted like its upload."""
        return self._with_view(self._view._replace(part=Part(upload, number)))

    # -- Keys -------------------------------------------------------------------------------------

    async def check_key(self, stored: StoredObject) -> None:
        """Check that this request can decrypt an object, raising as `KeyWrapper.data_key` does."""
        key_envelope = envelope_of(stored.record.attributes)
        if key_envelope is not None:
            await self._wrapper.data_key(stored.where, key_envelope, self._sse.read_key)

    async def has_key_of(self, upload: StoredObject) -> bool:
        """Return True if this request has the customer key of an SSE-C upload."""
        key_envelope, method = envelope_of(upload.record.attributes), self._sse.method
        if key_envelope is None or method is None:
            return False
        secret = await self._wrapper.unwrap_secret(upload.where, key_envelope)
        return (
            key_wrap.unwrap(method.customer_key, secret, customer_key_binding(upload.where))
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
        return await self._to_plaintext(stored, is_read=self._shows_md5)

    def read(
        self, stored_object: StoredObject, start: int = 0, length: int | None = None
    ) -> AsyncIterator[bytes]:
        """Stream plaintext bytes. Raise Refused if a required customer key is missing."""
        key_envelope = envelope_of(stored_object.record.attributes)
        if key_envelope is None:
            return self._store.read(stored_object, start, length)
        size = key_envelope.layout.size
        length = size - start if length is None else min(length, size - start)
        if stored_object.inline:
            return _single_chunk(stored_object.inline[start : start + length])
        if key_envelope.kind == CUSTOMER and not self._sse.read_key:
            raise key_required()
        load_key = partial(
            self._wrapper.data_key, stored_object.where, key_envelope, self._sse.read_key
        )
        return decrypt_range(self._store, stored_object, key_envelope, load_key, start, length)

    def local_reader(self, stored_object: StoredObject) -> LocalReader | None:
        """Return direct access to a body, or None if it is encrypted."""
        if envelope.ATTRIBUTE in stored_object.record.attributes:
            return None
        return self._store.local_reader(stored_object)

    async def read_byte_ranges(
        self, byte_ranges: Sequence[tuple[StoredObject, int, int]]
    ) -> list[Buffer | None]:
        """Read byte ranges of unencrypted objects, returning None for encrypted ones."""
        plain = [
            envelope.ATTRIBUTE not in stored_object.record.attributes
            for stored_object, _, _ in byte_ranges
        ]
        read = await self._store.read_byte_ranges(
            [
                byte_range
                for byte_range, is_plain in zip(byte_ranges, plain, strict=True)
                if is_plain
            ]
        )
        rest = iter(read)
        return [next(rest) if is_plain else None for is_plain in plain]

    # -- Writing ----------------------------------------------------------------------------------

    async def _choose_method(self, where: ObjectName) -> Method | None:
        """Return the encryption method for a new object, or None.

        Raises:
            NotFound: The container is missing.
            Refused: The bucket blocks customer keys.
        """
        if where.space == PARTS or where.account.startswith(RESERVED_ACCOUNT_PREFIX):
            return None
        default = default_encryption_of(
            await self._store.container_attributes(where.account, where.container)
        )
        method = self._sse.method
        if method is None:
            default = default or self.default
            return None if default is None else default.method
        if default is not None and default.blocks_customer_keys and method.kind == CUSTOMER:
            raise Refused(
                "CustomerKeyBlocked",
                "The bucket does not accept objects encrypted with customer-provided keys.",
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
        """Store a streamed object, encrypting it if required.

        The MD5 of an encrypted object's plaintext is computed even if `hashed` is False.
        """
        if self._part is not None:
            return await self._put_part(self._part, where, body, finish, check, policy)
        method = await self._choose_method(where)
        if method is None:
            return await self._store.put_object(
                where, body, finish, check=check, hashed=hashed, policy=policy
            )
        return await self._put_encrypted(where, method, body, finish, check, policy)

    async def _put_encrypted(
        self,
        where: ObjectName,
        method: Method,
        body: AsyncIterator[bytes],
        finish: Finish,
        check: Check | None,
        policy: str,
    ) -> StoredObject:
        keys = await self._wrapper.master_keys(
            method
        )  # Report missing keys before reading the body.
        encryptor = EncryptingStream(
            self._env, self._env.random_bytes(DATA_KEY_BYTES), self._wrapper.new_salt()
        )

        def key_envelope(_: BodyDigest) -> Draft:
            draft = finish(encryptor.digest)
            key = encryptor.key if where.space != UPLOADS else DataKey(encryptor.key.key)
            secret = self._wrapper.secret_to_wrap(where, method, key)
            attributes_of = self._wrapper.attribute_encoder(
                keys, where, method, secret, encryptor.layout
            )
            return self._draft(draft, method, encryptor.digest, attributes_of(draft.attributes))

        stored = await self._store.put_object(
            where, encryptor.stream(body), key_envelope, check=check, hashed=False, policy=policy
        )
        return await self._to_plaintext(stored, encryptor.key)

    async def _put_part(
        self,
        part: Part,
        where: ObjectName,
        body: AsyncIterator[bytes],
        finish: Finish,
        check: Check | None,
        policy: str,
    ) -> StoredObject:
        """Store a multipart upload part, encrypted with the upload's data key if it has one.

        The salt starts with the part number, so a part moved to another position is detected.
        """
        upload_envelope = envelope_of(part.upload.record.attributes)
        if upload_envelope is None:
            return await self._store.put_object(where, body, finish, check=check, policy=policy)
        method = self._sse.method
        customer_key = b"" if method is None else method.customer_key
        key = await self._wrapper.data_key(part.upload.where, upload_envelope, customer_key)
        salt = (
            part.number.to_bytes(PART_NUMBER_BYTES, "big")
            + self._wrapper.new_salt()[PART_NUMBER_BYTES:]
        )
        encryptor = EncryptingStream(self._env, key.key, salt)

        def key_envelope(_: BodyDigest) -> Draft:
            draft = finish(encryptor.digest)
            attributes = {**draft.attributes, envelope.PART_SALT_ATTRIBUTE: salt.hex()}
            return self._draft(draft, upload_envelope.method, encryptor.digest, attributes)

        return await self._store.put_object(
            where, encryptor.stream(body), key_envelope, check=check, hashed=False, policy=policy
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
        method = await self._choose_method(where)
        # The underlying store rejects a draft without an entity tag.
        if method is None or draft.etag is None:
            return await self._store.put_bytes(
                where, body, draft, check=check, series=series, stored=stored
            )
        keys = await self._wrapper.master_keys(method)
        encryptor = EncryptingStream(
            self._env, self._env.random_bytes(DATA_KEY_BYTES), self._wrapper.new_salt()
        )
        body = b"".join([piece async for piece in encryptor.stream(_single_chunk(body))])
        secret = self._wrapper.secret_to_wrap(where, method, encryptor.key)
        attributes_of = self._wrapper.attribute_encoder(
            keys, where, method, secret, encryptor.layout
        )
        draft = self._draft(draft, method, encryptor.digest, attributes_of(draft.attributes))
        written = await self._store.put_bytes(
            where, body, draft, check=check, series=series, stored=stored
        )
        return await self._to_plaintext(written, encryptor.key)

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
            key_envelope = record.attributes.get(envelope.ATTRIBUTE)
            if key_envelope is None:
                return draft
            return draft._replace(attributes={**draft.attributes, envelope.ATTRIBUTE: key_envelope})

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
        return await self._to_plaintext(updated)

    async def rewrap(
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
        key_envelope = envelope_of(old.record.attributes)
        if key_envelope is None:
            raise Refused("NotEncrypted", "the object is not encrypted")
        key = await self._wrapper.data_key(where, key_envelope, b"")
        hidden = (
            await self._wrapper.hidden_attributes(where, key_envelope)
            if key_envelope.hidden
            else {}
        )
        keys = await self._wrapper.master_keys(method)
        attributes_of = self._wrapper.attribute_encoder(
            keys, where, method, key.packed, key_envelope.layout
        )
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
        return await self._to_plaintext(updated)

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
        """Copy an object, encrypting the copy if the source or the destination requires it.

        If the source and the copy both use server-side keys, the copy shares the source's blobs and
        only the data key is rewrapped. Any other encrypted copy reads and rewrites the body.
        """
        key_envelope = envelope_of(source.record.attributes)
        method = await self._choose_method(where)
        if method is None:
            if key_envelope is None:
                return await self._store.copy_object(
                    source, where, draft, check=check, policy=policy
                )
            method = key_envelope.method if key_envelope.kind != CUSTOMER else Method(AES256)
        draft = copy_draft(
            self._env, source.record, key_envelope, method, draft, shows_md5=self._shows_md5
        )
        stored = await self._as_stored(source, key_envelope)
        if (
            key_envelope is None
            or CUSTOMER in {key_envelope.kind, method.kind}
            or not source.record.manifest
        ):
            if source.where == where and source.record.versions is None:
                check = source_unchanged_check(stored.record, check)
            body = self.read(source)
            return await self._put_encrypted(
                where, method, body, lambda _: draft, check, policy or ""
            )
        key = await self._wrapper.data_key(source.where, key_envelope, b"")
        keys = await self._wrapper.master_keys(method)
        attributes_of = self._wrapper.attribute_encoder(
            keys, where, method, key.packed, key_envelope.layout
        )
        digest = BodyDigest(source.record.size, key.md5.hex())
        draft = self._draft(draft, method, digest, attributes_of(draft.attributes))
        copied = await self._store.copy_object(stored, where, draft, check=check, policy=policy)
        return await self._to_plaintext(copied, key)

    async def _as_stored(
        self, source: StoredObject, key_envelope: EncryptionEnvelope | None
    ) -> StoredObject:
        """Return a source object as the underlying store holds it.

        Raise PreconditionFailed("SourceChanged") if it has changed.
        """
        if key_envelope is None:
            return source
        if not key_envelope.method.is_opaque:
            return with_ciphertext_size(source, key_envelope)
        version_id = None if source.record.versions is None else source.record.version_id
        # The plaintext view differs from the stored record, so read the record again.
        current = await self._store.get_object(source.where, version_id=version_id)
        if view_independent_fields(current.record) != view_independent_fields(source.record):
            raise source_changed()
        return current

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
        upload_envelope = envelope_of(draft.attributes)
        if upload_envelope is not None:
            pieces, draft = await self._prepare_parts(where, upload_envelope, pieces, draft)
            return await self._to_plaintext(await join(where, pieces, draft))
        upload = {} if self._part is None else self._part.upload.record.attributes
        attributes = (upload, *(piece_object.record.attributes for piece_object, _, _ in pieces))
        if draft.etag is None or not any(
            envelope.ATTRIBUTE in attribute_set for attribute_set in attributes
        ):
            return await join(where, pieces, draft)
        assert not request_id, "request_id applies only to joining multipart upload parts"
        new = draft if self._part is None else draft._replace(etag=None)
        body = self._read_pieces(pieces)
        return await self.put_object(where, body, lambda _: new, check=check, policy=policy)

    async def _prepare_parts(
        self,
        where: ObjectName,
        upload_envelope: EncryptionEnvelope,
        pieces: Sequence[tuple[StoredObject, int, int]],
        draft: Draft,
    ) -> tuple[list[tuple[StoredObject, int, int]], Draft]:
        """Return the ciphertext pieces and draft for joining an encrypted upload's parts.

        Raise Corrupt if a part is invalid.
        """
        part_objects = [part for part, _, _ in pieces]
        marked = zip(part_objects, draft.parts, strict=True)
        layout = layout_of([part_sequence(part.record, mark) for part, mark in marked])
        secret = await self._wrapper.unwrap_secret(where, upload_envelope)
        attributes_of = self._wrapper.attribute_encoder(
            await self._wrapper.master_keys(upload_envelope.method),
            where,
            upload_envelope.method,
            secret,
            layout,
        )
        digest = BodyDigest(layout.size, "")
        stored = [(part, 0, chunks.ciphertext_size(part.record.size)) for part in part_objects]
        return stored, self._draft(
            draft, upload_envelope.method, digest, attributes_of(draft.attributes)
        )

    async def _read_pieces(
        self, pieces: Sequence[tuple[StoredObject, int, int]]
    ) -> AsyncIterator[bytes]:
        for piece_object, start, length in pieces:
            async for data in self.read(piece_object, start, length):
                yield data


async def _single_chunk(data: bytes) -> AsyncIterator[bytes]:
    if data:
        yield data

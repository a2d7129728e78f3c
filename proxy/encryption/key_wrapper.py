"""Wrapping of object data keys with master keys and customer keys."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from core.auth import key_wrap
from core.auth.key_wrap import SALT_BYTES
from core.env import Env
from core.errors import Refused
from proxy.encryption import envelope
from proxy.encryption.chunks import Layout
from proxy.encryption.envelope import CUSTOMER, KMS, DataKey, EncryptionEnvelope, Method
from store.master_keys import KeyVersions, MasterKeys, NamedKeys, keys_of
from store.record import ObjectName


class KeyWrapper:
    """Builder and reader of the envelopes that hold wrapped data keys."""

    def __init__(self, env: Env, masters: MasterKeys, named_keys: NamedKeys) -> None:
        self._env = env
        self._masters = masters
        self._named_keys = named_keys

    async def master_keys(self, method: Method) -> KeyVersions:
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

    def new_salt(self) -> bytes:
        """Return a random salt."""
        return self._env.random_bytes(SALT_BYTES)

    def secret_to_wrap(self, where: ObjectName, method: Method, key: DataKey) -> bytes:
        """Return the secret for the master key to wrap.

        With SSE-C, this is the data key already wrapped by the customer key.
        """
        if method.kind != CUSTOMER:
            return key.packed
        return key_wrap.wrap(
            method.customer_key, key.packed, customer_key_binding(where), self.new_salt()
        )

    def attribute_encoder(
        self, keys: KeyVersions, where: ObjectName, method: Method, secret: bytes, layout: Layout
    ) -> Callable[[Mapping[str, str]], dict[str, str]]:
        """Return a function that converts an object's attributes to their stored form."""

        def attributes_of(plain_attributes: Mapping[str, str]) -> dict[str, str]:
            method_fields = (method.kind, method.key_id, method.context, method.bucket_key)
            new = EncryptionEnvelope(*method_fields, b"", b"", layout)
            associated_data = new.associated_data(where)
            master, sealed = keys.wrap(secret, associated_data, self.new_salt())
            hidden = envelope.sensitive_attributes(plain_attributes) if method.is_opaque else {}
            wrapped_hidden = b""
            if hidden:
                packed = msgspec.msgpack.encode(hidden)
                _, wrapped_hidden = keys.wrap(
                    packed, associated_data + envelope.HIDDEN, self.new_salt()
                )
            new = msgspec.structs.replace(new, master=master, sealed=sealed, hidden=wrapped_hidden)
            visible = {
                name: value for name, value in plain_attributes.items() if name not in hidden
            }
            return {**visible, envelope.ATTRIBUTE: envelope.encode_envelope(new)}

        return attributes_of

    async def renamed(
        self, attributes: dict[str, str], old: ObjectName, new: ObjectName
    ) -> dict[str, str]:
        """Return an object's stored attributes for another name. No customer key is needed.

        The errors are those of `unwrap_secret`.
        """
        if (before := envelope.envelope_of(attributes)) is None or old == new:
            return attributes
        keys, secret = await self.master_keys(before.method), await self.unwrap_secret(old, before)
        hidden = await self.hidden_attributes(old, before) if before.hidden else {}
        encode = self.attribute_encoder(keys, new, before.method, secret, before.layout)
        attributes = encode(attributes | hidden)
        if before.kind == CUSTOMER and (after := envelope.envelope_of(attributes)) is not None:
            binding = before.customer_binding or customer_key_binding(old)
            after = msgspec.structs.replace(after, customer_binding=binding)
            attributes[envelope.ATTRIBUTE] = envelope.encode_envelope(after)
        return attributes

    async def hidden_attributes(
        self, where: ObjectName, object_envelope: EncryptionEnvelope
    ) -> dict[str, str]:
        """Decrypt the attributes that are hidden from readers without the store's keys."""
        keys = await self.master_keys(object_envelope.method)
        packed = keys.unwrap(
            object_envelope.master,
            object_envelope.hidden,
            object_envelope.associated_data(where) + envelope.HIDDEN,
        )
        return msgspec.msgpack.decode(packed, type=dict[str, str])

    async def unwrap_secret(self, where: ObjectName, object_envelope: EncryptionEnvelope) -> bytes:
        """Unwrap the envelope's secret. Raise Corrupt, Refused or Unavailable on failure."""
        keys = await self.master_keys(object_envelope.method)
        return keys.unwrap(
            object_envelope.master, object_envelope.sealed, object_envelope.associated_data(where)
        )

    async def data_key(
        self, where: ObjectName, object_envelope: EncryptionEnvelope, customer_key: bytes
    ) -> DataKey:
        """Return an object's data key.

        Raise Refused if a required customer key is missing or wrong.
        """
        secret = await self.unwrap_secret(where, object_envelope)
        if object_envelope.kind == CUSTOMER:
            if not customer_key:
                raise key_required()
            binding = object_envelope.customer_binding or customer_key_binding(where)
            unwrapped = key_wrap.unwrap(customer_key, secret, binding)
            if unwrapped is None:
                raise Refused("WrongCustomerKey", "The object was encrypted with a different key.")
            secret = unwrapped
        return envelope.data_key(secret)


def customer_key_binding(where: ObjectName) -> bytes:
    """Return the associated data for wrapping with a customer key."""
    return "\0".join(envelope.object_path(where)).encode()


def key_required() -> Refused:
    """Return the error for a request that lacks an object's customer key."""
    return Refused(
        "CustomerKeyRequired",
        "The object was stored using a form of Server Side Encryption. The correct parameters "
        "must be provided to retrieve the object.",
    )

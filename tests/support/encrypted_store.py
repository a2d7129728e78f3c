"""An encrypting store wrapper with fixed test keys."""

from __future__ import annotations

from typing import Any

import msgspec

from core.env import Env
from proxy.encryption.bucket_default import BucketEncryption
from proxy.encryption.envelope import ATTRIBUTE
from proxy.encryption.store import EncryptedStore
from store.contract import Store
from store.master_keys import FixedMasterKeys, StoredKeys
from store.record import StoredObject


def encrypted(store: Store, env: Env, default: BucketEncryption | None = None) -> EncryptedStore:
    """Wrap a store so that it encrypts on request, or everything if `default` is set."""
    masters = FixedMasterKeys(b"m" * 32)
    return EncryptedStore(store, env, masters, StoredKeys(store, env, masters), default=default)


class AttributesIgnoringEnvelope(dict[str, str]):
    """Object attributes that ignore the encryption attribute when compared."""

    __hash__ = None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, dict) and _without_encryption_attribute(
            self
        ) == _without_encryption_attribute(other)


def _without_encryption_attribute(attributes: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in attributes.items() if name != ATTRIBUTE}


class ContractAdapter:
    """An adapter that lets an encrypted store run the shared store test suite."""

    def __init__(self, store: EncryptedStore) -> None:
        self._store = store

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._store, name)
        if name not in {
            "get_object",
            "put_object",
            "put_bytes",
            "copy_object",
            "compose_object",
            "update_object",
        }:
            return method

        async def call(*args: Any, **options: Any) -> StoredObject:
            stored: StoredObject = await method(*args, **options)
            attributes = AttributesIgnoringEnvelope(stored.record.attributes)
            return stored._replace(
                record=msgspec.structs.replace(stored.record, attributes=attributes)
            )

        return call

"""An encrypted store over another one, with keys of its own."""

from __future__ import annotations

from typing import Any

import msgspec

from core.env import Env
from proxy.encryption.bucket_default import BucketEncryption
from proxy.encryption.envelope import ATTRIBUTE
from proxy.encryption.master_keys import FixedMasters, StoredKeys
from proxy.encryption.store import EncryptedStore
from store.contract import Store
from store.record import StoredObject


def encrypted(store: Store, env: Env, default: BucketEncryption | None = None) -> EncryptedStore:
    """It encrypts what is asked for, or everything by the default."""
    masters = FixedMasters(b"m" * 32)
    return EncryptedStore(store, env, masters, StoredKeys(store, env, masters), default=default)


class Unsealed(dict[str, str]):
    """Attributes that equal those that were asked for: the seal is nothing that a caller compares."""

    __hash__ = None  # type: ignore[assignment]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, dict) and _asked_for(self) == _asked_for(other)


def _asked_for(attributes: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in attributes.items() if name != ATTRIBUTE}


class Judged:
    """An encrypted store for the suite that all stores have in common."""

    def __init__(self, store: EncryptedStore) -> None:
        self._store = store

    def __getattr__(self, name: str) -> Any:
        verb = getattr(self._store, name)
        if name not in {
            "get_object",
            "put_object",
            "put_bytes",
            "copy_object",
            "compose_object",
            "update_object",
        }:
            return verb

        async def call(*args: Any, **options: Any) -> StoredObject:
            found = await verb(*args, **options)
            attributes = Unsealed(found.record.attributes)
            return found._replace(
                record=msgspec.structs.replace(found.record, attributes=attributes)
            )

        return call

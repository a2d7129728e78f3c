"""Isolated bucket names, with which every test can create a bucket of the same name."""

from __future__ import annotations

import asyncio
from pathlib import Path

from core.env import Env
from proxy.bucket_directory import BucketDirectory, BucketLocation
from store.contract import Store

# Directories with one empty file for each such account.
ISOLATED, DELETED = "isolated-accounts", "deleted-accounts"


def mark(data: Path, kind: str, account: str) -> None:
    """Record that the project of an account is `ISOLATED` or `DELETED`."""
    (data / kind).mkdir(exist_ok=True)
    (data / kind / account).touch()


class IsolatingDirectory(BucketDirectory):
    """A namespace in which isolated accounts do not see each other's buckets.

    For all other callers, a name refers to the newest bucket. A deleted project holds no names.
    """

    def __init__(self, env: Env, store: Store, data: Path) -> None:
        super().__init__(env, store)
        self._data = data
        self._claiming = asyncio.Lock()

    async def claim(self, name: str, account: str) -> bool:
        async with self._claiming:  # Many parallel tests would exhaust the retries of a claim.
            return await super().claim(name, account)

    def _are_separate(self, owner: str, caller: str) -> bool:
        are_isolated = all((self._data / ISOLATED / name).is_file() for name in (owner, caller))
        return owner != caller and (are_isolated or (self._data / DELETED / owner).is_file())

    async def find(self, name: str, account: str = "") -> BucketLocation | None:
        location = await super().find(name, account)
        if location and ":" not in name and self._are_separate(location.account, account):
            return None
        return location

    async def _is_taken(self, name: str, owner: str, account: str) -> bool:
        return not self._are_separate(owner, account) and await super()._is_taken(
            name, owner, account
        )

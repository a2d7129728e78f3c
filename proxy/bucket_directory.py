"""The global bucket namespace, which maps each bucket name to its account.

A bucket is a container of an account. The owner always finds it in that account, even if others use
the same name. All other callers, including anonymous ones, resolve the name here.

A name is claimed by a conditional write after its container is created, so only one of two
concurrent creators gets it. A claim without a container, left by a crash during deletion, can be
taken over. Any container can also be addressed as `PROJECT:NAME`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from core.aws.principal import ACCOUNT_PREFIX, project_of
from core.env import Env
from core.errors import Conflict, NotFound, PreconditionFailed
from store.contract import Check, Store
from store.record import Draft, ObjectName, ObjectRecord, StoredObject

ACCOUNT, CONTAINER = ".buckets", "names"
OWNER = "s3:bucket-owner"
TRIES = 5


class BucketLocation(NamedTuple):
    """A resolved bucket: its account, attributes and container name.

    The request is bound to this bucket, and cannot reach a later one of the same name (see
    `store.container.container_pins`).
    """

    account: str
    attributes: Mapping[str, str]
    name: str = ""


class BucketDirectory:
    """The bucket namespace of one store."""

    def __init__(self, env: Env, store: Store) -> None:
        self._env = env
        self._store = store

    async def find(self, name: str, account: str = "") -> BucketLocation | None:
        """Resolve a bucket name for a caller of `account` ("" if anonymous), or return None.

        If a bucket addressed as `PROJECT:NAME` does not exist, the result describes a private
        bucket with no attributes. Other accounts therefore cannot probe which buckets exist.
        """
        if account:
            try:
                attributes = await self._store.container_attributes(account, name)
                return BucketLocation(account, attributes, name)
            except NotFound:
                pass
        project, colon, rest = name.partition(":")
        if colon:
            owner, name = ACCOUNT_PREFIX + project_of(project), rest
            if not project or not rest:
                return None
        else:
            name_claim = await self._get_claim(name)
            if name_claim is None:
                return None
            owner = name_claim.record.attributes[OWNER]
        try:
            return BucketLocation(owner, await self._store.container_attributes(owner, name), name)
        except NotFound:
            return BucketLocation(owner, {}, name) if colon else None

    async def claim(self, name: str, account: str) -> bool:
        """Claim a global name for an account's bucket.

        Returns:
            False if another account's bucket has the name.

        Raises:
            Conflict: Concurrent claims kept interfering.
            Unavailable: The store cannot be reached.
        """
        draft = Draft("", {OWNER: account}, etag=self._env.random_bytes(16).hex())
        for _ in range(TRIES):
            name_claim = await self._get_claim(name)
            if name_claim is not None:
                owner = name_claim.record.attributes[OWNER]
                if await self._is_taken(name, owner, account):
                    return False
            try:
                await self._put_claim(name, draft, name_claim)
            except PreconditionFailed:
                continue
            return True
        raise Conflict("Contended", "the name is being claimed by concurrent requests; try again")

    async def delete(self, name: str, account: str) -> None:
        """Delete a bucket and release its name.

        Raises:
            NotFound: The bucket does not exist.
            Conflict: The bucket is not empty (ContainerNotEmpty).
        """
        name_claim = await self._get_claim(name)
        await self._store.delete_container(account, name)
        if name_claim is not None and name_claim.record.attributes[OWNER] == account:
            try:
                await self._store.delete_object(
                    _claim_name(name), check=_unchanged_check(name_claim)
                )
            except (NotFound, PreconditionFailed):
                return  # Another request has already taken over the name.

    async def _is_taken(self, name: str, owner: str, account: str) -> bool:
        """Return True if the claim of `owner` keeps `account` from using a name."""
        if owner == account:
            return False
        try:
            await self._store.get_container(owner, name)
        except NotFound:
            return False
        return True

    async def _get_claim(self, name: str) -> StoredObject | None:
        try:
            return await self._store.get_object(_claim_name(name))
        except NotFound:
            return None

    async def _put_claim(self, name: str, draft: Draft, before: StoredObject | None) -> None:
        try:
            await self._store.put_bytes(
                _claim_name(name), b"", draft, check=_unchanged_check(before)
            )
        except NotFound:
            await self._store.create_container(ACCOUNT, CONTAINER, policy=None, change={})
            await self._store.put_bytes(
                _claim_name(name), b"", draft, check=_unchanged_check(before)
            )


def _claim_name(name: str) -> ObjectName:
    return ObjectName(ACCOUNT, CONTAINER, name)


def _unchanged_check(before: StoredObject | None) -> Check:
    """Return a write condition that fails if a bucket name's claim record is not `before`."""
    etag = None if before is None else before.record.etag

    def check(record: ObjectRecord | None) -> None:
        if (None if record is None else record.etag) != etag:
            raise PreconditionFailed("Changed", "another request has claimed the name")

    return check

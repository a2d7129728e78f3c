"""Names of buckets that everybody means the same by: which account has the bucket that others find under a name.

A bucket is a container of an account. Its owner finds it there, whatever others call theirs; all others, and who is nobody, find it here.
A name is claimed after its container was made, by a conditional write: so of two who create a bucket at the same time one gets the name,
and a claim without its container, left by who died over a deletion, is free for the next. Any container of an account can also be
addressed as `PROJECT:NAME`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from core.env import Env
from core.errors import Conflict, NotFound, PreconditionFailed
from proxy.access.principal import ACCOUNT_PREFIX, project_of
from store.contract import Check, Store
from store.record import Draft, ObjectName, ObjectRecord, StoredObject

ACCOUNT, ROOM = ".buckets", "names"
OWNER = "s3:bucket-owner"
TRIES = 5


class BucketLocation(NamedTuple):
    """A bucket that was found: whose it is, the attributes of its record, at most a second old, and what its owner calls it."""

    account: str
    attributes: Mapping[str, str]
    name: str = ""


class Directory:
    """The names of one store."""

    def __init__(self, env: Env, store: Store) -> None:
        self._env = env
        self._store = store

    async def find(self, name: str, account: str = "") -> BucketLocation | None:
        """The bucket that somebody of an account ("" for nobody) means by a name.

        Any container can be named with its project: there, one that is missing is found as a closed one, for nobody to learn which there are.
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
            found = await self._claim_on(name)
            if found is None:
                return None
            owner = found.record.attributes[OWNER]
        try:
            return BucketLocation(owner, await self._store.container_attributes(owner, name), name)
        except NotFound:
            return BucketLocation(owner, {}, name) if colon else None

    async def claim(self, name: str, account: str) -> bool:
        """Have others mean the account's bucket by its name; False: another account's has it. Raises Unavailable."""
        draft = Draft("", {OWNER: account}, etag=self._env.random_bytes(16).hex())
        for _ in range(TRIES):
            found = await self._claim_on(name)
            if found is not None:
                owner = found.record.attributes[OWNER]
                if owner != account and await self._has(owner, name):
                    return False
            try:
                await self._put(name, draft, found)
            except PreconditionFailed:
                continue
            return True
        raise Conflict("Contended", "the name is being taken by others; try again")

    async def delete(self, name: str, account: str) -> None:
        """Delete a bucket, and give its name away. Raises NotFound, Conflict("ContainerNotEmpty")."""
        found = await self._claim_on(name)
        await self._store.delete_container(account, name)
        if found is not None and found.record.attributes[OWNER] == account:
            try:
                await self._store.delete_object(_where(name), check=_still(found))
            except (NotFound, PreconditionFailed):
                return  # somebody has it already

    async def _has(self, account: str, name: str) -> bool:
        try:
            await self._store.get_container(account, name)
        except NotFound:
            return False
        return True

    async def _claim_on(self, name: str) -> StoredObject | None:
        try:
            return await self._store.get_object(_where(name))
        except NotFound:
            return None

    async def _put(self, name: str, draft: Draft, before: StoredObject | None) -> None:
        try:
            await self._store.put_bytes(_where(name), b"", draft, check=_still(before))
        except NotFound:
            await self._store.create_container(ACCOUNT, ROOM, policy=None, change={})
            await self._store.put_bytes(_where(name), b"", draft, check=_still(before))


def _where(name: str) -> ObjectName:
    return ObjectName(ACCOUNT, ROOM, name)


def _still(before: StoredObject | None) -> Check:
    """The condition that a claim is as it was found."""
    etag = None if before is None else before.record.etag

    def check(record: ObjectRecord | None) -> None:
        if (None if record is None else record.etag) != etag:
            raise PreconditionFailed("Changed", "somebody else has claimed the name")

    return check

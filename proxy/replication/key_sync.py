"""The replication of one key's versions to one destination, in their order.

A destination orders versions by their arrival. Whenever an older version may arrive after a newer
one, the newest version therefore becomes PENDING again.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection
from typing import NamedTuple, Protocol

from core.env import Env
from core.errors import NotFound, PreconditionFailed, Refused, RingstackError, Unavailable
from proxy.replication import rules
from proxy.replication.rules import COMPLETED, FAILED, PENDING, Destination, Rule, State, Step
from store.contract import Deleted, Store
from store.history import version_order
from store.record import Draft, ListQuery, ObjectName, ObjectRecord, StoredObject

PAGE_VERSIONS = 20
UNVERSIONED = "null"


class Unreplicable(Refused):
    """An error that concerns only one version, which becomes FAILED."""


class Writer(Protocol):
    """The writes to a destination. Every error other than Unreplicable leads to a retry."""

    async def probe(self) -> None:
        """Raise RingstackError if the destination accepts no request at all."""
        ...

    async def check(self, version: StoredObject) -> None:
        """Raise Unreplicable if a version cannot be read."""
        ...

    async def copy(self, version: StoredObject, rule: Rule) -> str:
        """Add a version or a delete marker, and return its ID at the destination."""
        ...

    async def update(self, version: StoredObject, version_id: str) -> None:
        """Give the destination's version `version_id` the tags and locks of `version`."""
        ...


class KeySync(NamedTuple):
    """The replication of the key `where`.

    `revisit` adds the key to the backlog again, and `report` receives the reason for FAILED.
    """

    env: Env
    store: Store
    where: ObjectName
    destination: Destination
    writer: Writer
    revisit: Callable[[], Awaitable[None]]
    report: Callable[[str], Awaitable[None]]

    async def run(self, changed: Collection[bytes]) -> None:
        """Replicate the PENDING versions and those in `changed`, which may have ALL_VERSIONS."""
        retries = rules.ALL_VERSIONS in changed
        due, late, newest_copy = await self._find_work(set(changed), retries=retries)
        for version_id in late:
            assert newest_copy is not None
            if await self._may_arrive_late(version_id, newest_copy):
                await self._copy_again(newest_copy.version_id)
            else:
                del due[version_id]
        for version_id in reversed(due):
            await self._replicate(version_id, retries=retries)

    async def _find_work(
        self, unseen: set[bytes], *, retries: bool
    ) -> tuple[dict[bytes, None], list[bytes], ObjectRecord | None]:
        """Return the versions to visit, the missing ones below the newest copy, and that copy."""
        due: dict[bytes, None] = {}
        late: list[bytes] = []
        newest_copy, is_deleted = None, None
        async with contextlib.aclosing(self._versions()) as versions:
            async for record in versions:
                unseen.discard(record.version_id)
                state = rules.state_of(record, self.destination)
                step = self._step(record, retries=retries)
                if is_deleted is None:  # A deleted object does not count as an existing one.
                    is_deleted = record.is_marker and not self._rule(record)
                # A destination without versioning has only the newest copy.
                is_replaced = newest_copy is not None and state.version_id == UNVERSIONED
                if state.version_id and newest_copy is None:
                    newest_copy, due[record.version_id] = record, None
                    unseen = {other for other in unseen if retries or await self._needs_work(other)}
                elif step and not is_replaced and (state.status or not is_deleted):
                    due[record.version_id] = None
                    late += [record.version_id] if step is Step.COPY and newest_copy else []
                if state.status in {COMPLETED, FAILED} and not unseen:
                    break
        return due, late, newest_copy

    def _step(self, record: ObjectRecord, *, retries: bool) -> Step | None:
        state = rules.state_of(record, self.destination)
        return rules.step_for(record, state, retries=retries) if self._rule(record) else None

    async def _needs_work(self, version_id: bytes) -> bool:
        version = await self._read(version_id)
        return bool(version and self._step(version.record, retries=False))

    async def _may_arrive_late(self, version_id: bytes, newest_copy: ObjectRecord) -> bool:
        """Return True if a version and then the newest copy can be sent. Otherwise, set a state."""
        version, newest = await self._read(version_id), await self._read(newest_copy.version_id)
        if version is None or newest is None:
            return version is not None
        state = rules.state_of(newest_copy, self.destination)
        if state.version_id == UNVERSIONED and not newest_copy.is_marker:
            await self._set(version_id, rules.state_after(version.record, COMPLETED, UNVERSIONED))
            return False
        reason = "it would hide a newer replica that no rule selects"
        try:
            await self.writer.check(version)
            if rules.state_of(newest.record, self.destination).status != PENDING:
                await self.writer.check(newest)
            if self._rule(newest.record):
                return True
        except Unreplicable as error:
            reason = error.message
        await self.report(reason)
        await self._set(version_id, rules.state_after(version.record, FAILED))
        return False

    def _rule(self, record: ObjectRecord) -> Rule | None:
        rule = rules.rule_for(self.destination, self.where.name, record)
        is_selected = self.destination.attribute in record.attributes
        return rule if rule and (is_selected or rule.existing) else None

    async def _versions(self) -> AsyncGenerator[ObjectRecord, None]:
        """Yield the key's versions, newest first."""
        account, container, key, _ = self.where
        query = ListQuery(prefix=key, end_marker=f"{key}\x01", limit=PAGE_VERSIONS)
        after = None
        if newest := await self._read(None):
            yield newest.record
            if not (newest.record.versions and newest.record.versions.older_count):
                return
            query, after = query._replace(marker=key), newest.record.version_id
        while True:
            page = await self.store.list_versions(account, container, query, after=after)
            for row in page.rows:
                assert row.summary is not None
                after = version_order.paging_marker(row.summary, is_latest=row.is_latest)
                if version := await self._read(row.summary.version_id):
                    yield version.record
            if not page.truncated:
                return
            query = query._replace(marker=key)

    async def _read(self, version_id: bytes | None) -> StoredObject | None:
        try:
            return await self.store.get_object(self.where, version_id=version_id)
        except Deleted as deleted:
            return StoredObject(self.where, deleted.marker, b"", b"")
        except NotFound:
            return None

    async def _replicate(self, version_id: bytes, *, retries: bool) -> None:
        version = await self._read(version_id)
        if version is None or (rule := self._rule(version.record)) is None:
            return
        old = rules.state_of(version.record, self.destination)
        if (step := rules.step_for(version.record, old, retries=retries)) is None:
            return
        status, copy_id = COMPLETED, old.version_id if step is Step.UPDATE else ""
        try:
            if copy_id:
                await self.writer.update(version, copy_id)
            else:
                copy_id = await self.writer.copy(version, rule) or UNVERSIONED
        except Unreplicable as error:
            status = FAILED
            await self.report(error.message)
        except RingstackError:  # The write may have taken effect.
            current = await self._read(version_id)
            if current and rules.state_of(current.record, self.destination) != old:
                await self._recover_order()
            raise
        try:
            await self._set(version_id, rules.state_after(version.record, status, copy_id), old)
        except NotFound:  # The version was deleted, so another process may have skipped it.
            await self._recover_order()
        except PreconditionFailed:
            await self._recover_order()
            raise Unavailable("Overtaken", "another process is replicating this key") from None

    async def _recover_order(self) -> None:
        """Handle a write that may have arrived after the later writes of another process."""
        async with contextlib.aclosing(self._versions()) as versions:
            async for record in versions:
                if self._rule(record) and rules.state_of(record, self.destination).status != FAILED:
                    await self._copy_again(record.version_id)
                    break
        await self.revisit()

    async def _copy_again(self, version_id: bytes) -> None:
        # The random value also invalidates a copy that is in progress.
        with contextlib.suppress(NotFound):
            await self._set(version_id, State(PENDING, self.env.random_bytes(8).hex()))

    async def _set(self, version_id: bytes, new: State, expected: State | None = None) -> None:
        bucket = await self.store.container_attributes(*self.where[:2])

        def change(record: ObjectRecord) -> Draft:
            if expected not in {None, rules.state_of(record, self.destination)}:
                raise PreconditionFailed("StateChanged", "another process has set the state")
            destinations = rules.configuration_of(bucket).destinations
            attributes = rules.without_states(record.attributes, except_for=destinations)
            attributes[self.destination.attribute] = new.encode()
            return Draft(record.content_type, attributes, record.expires_s)

        await self.store.update_object(self.where, change, touch=False, version_id=version_id)

"""A `store.contract.Store` wrapper that sends an event after each change of an object.

It lies below both APIs, encryption and archiving, so no handler can write without an event. An
operation returns only after its event is stored, and otherwise raises Unavailable.

A client repeats a failed deletion, and the repetition finds nothing to delete. Deleting a missing
object or version therefore sends an event too.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence

from core.env import Env
from core.errors import NotFound, RingstackError
from core.observability.request_scope import current_context
from proxy.notification import rules
from proxy.notification.message import Event, event_of
from proxy.notification.notifier import EVENT_NAME, Notifier
from store.contract import Change, Check, Deleted, Finish, Store, VersionDelete
from store.record import Draft, ObjectName, ObjectRecord, StoredObject


class NotifyingStore:
    """A store that reports created and removed objects to `notifier`."""

    def __init__(self, store: Store, env: Env, notifier: Notifier) -> None:
        self._store = store
        self._env = env
        self._notifier = notifier
        self.policies = store.policies
        self.get_account = store.get_account
        self.account_attributes = store.account_attributes
        self.update_account = store.update_account
        self.list_containers = store.list_containers
        self.list_container_records = store.list_container_records
        self.part_bytes = store.part_bytes
        self.create_container = store.create_container
        self.get_container = store.get_container
        self.count_container = store.count_container
        self.container_attributes = store.container_attributes
        self.update_container = store.update_container
        self.delete_container = store.delete_container
        self.list_objects = store.list_objects
        self.list_versions = store.list_versions
        self.get_object = store.get_object
        self.read = store.read
        self.local_reader = store.local_reader
        self.read_byte_ranges = store.read_byte_ranges
        self.new_request = store.new_request
        self.cancel_request = store.cancel_request
        self.own_blobs = store.own_blobs
        # Only lifecycle rules and the cleanup of multipart uploads use these changes.
        self.move_object = store.move_object
        self.discard_objects = store.discard_objects
        self.prune_versions = store.prune_versions

    async def _created(self, where: ObjectName, name: str, stored: StoredObject) -> StoredObject:
        if await self._notifier.rules_for(where):
            await self._notifier.notify(where, event_of(name, stored.record))
        return stored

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
        """Store a streamed object. The request may have chosen the event with `name_uploads`."""
        stored = await self._store.put_object(
            where, body, finish, check=check, hashed=hashed, policy=policy
        )
        return await self._created(where, current_context().get(EVENT_NAME, rules.PUT), stored)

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
        """Store an object from bytes, and send `ObjectCreated:Put`."""
        written = await self._store.put_bytes(
            where, body, draft, check=check, series=series, stored=stored
        )
        return await self._created(where, rules.PUT, written)

    async def copy_object(
        self,
        source: StoredObject,
        where: ObjectName,
        draft: Draft,
        *,
        check: Check | None = None,
        policy: str | None = None,
    ) -> StoredObject:
        """Copy an object, and send `ObjectCreated:Copy`."""
        stored = await self._store.copy_object(source, where, draft, check=check, policy=policy)
        return await self._created(where, rules.COPY, stored)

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
        """Compose an object, and send `ObjectCreated:CompleteMultipartUpload`."""
        stored = await self._store.compose_object(
            where, pieces, draft, check=check, adopt=adopt, request_id=request_id, policy=policy
        )
        return await self._created(where, rules.COMPLETE, stored)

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
        """Change an object's metadata.

        A change with `touch` is a Swift POST. It sends `ObjectCreated:Copy`, because an S3 client
        replaces metadata by copying the object onto itself.
        """
        stored = await self._store.update_object(
            where,
            change,
            touch=touch,
            version_id=version_id,
            bypass_lock=bypass_lock,
            unless_locked=unless_locked,
        )
        return await self._created(where, rules.COPY, stored) if touch else stored

    async def delete_object(
        self, where: ObjectName, *, check: Check | None = None
    ) -> ObjectRecord | None:
        """Delete an object, and send `ObjectRemoved:Delete` or `DeleteMarkerCreated`."""
        order_us = self._env.wall_us()

        def follow_current(current: ObjectRecord | None) -> None:
            # This orders the deletion between two uploads, even if the clocks of nodes differ.
            nonlocal order_us
            if current is not None:
                order_us = current.modified_us + 1
            if check is not None:
                check(current)

        has_rules = await self._notifier.rules_for(where)
        try:
            marker = await self._store.delete_object(
                where, check=follow_current if has_rules else check
            )
        except NotFound:
            if has_rules:
                await self._removed(where, await self._current_marker(where), order_us)
            raise
        await self._removed(where, marker, order_us)
        return marker

    async def _removed(self, where: ObjectName, marker: ObjectRecord | None, order_us: int) -> None:
        if marker is None:
            await self._notifier.notify(where, Event(rules.DELETE, order_us))
        else:
            await self._notifier.notify(where, event_of(rules.MARKER_CREATED, marker))

    async def _current_marker(self, where: ObjectName) -> ObjectRecord | None:
        """Return an object's delete marker. Unlike S3, Swift adds no second one on a retry."""
        try:
            await self._store.get_object(where)
        except NotFound as error:
            return error.marker if isinstance(error, Deleted) else None
        return None

    async def delete_version(
        self,
        where: ObjectName,
        version_id: bytes,
        *,
        check: Check | None = None,
        bypass_lock: bool = False,
    ) -> ObjectRecord:
        """Delete a version, and send `ObjectRemoved:Delete`."""
        try:
            deleted = await self._store.delete_version(
                where, version_id, check=check, bypass_lock=bypass_lock
            )
        except NotFound as error:
            await self._notifier.notify(where, self._version_event(version_id, error))
            raise
        await self._notifier.notify(where, self._version_event(version_id, deleted))
        return deleted

    async def delete_versions(
        self, where: ObjectName, requests: Sequence[VersionDelete]
    ) -> Sequence[ObjectRecord | RingstackError]:
        """Delete versions, and send `ObjectRemoved:Delete` for each one that is now absent."""
        results = await self._store.delete_versions(where, requests)
        events = [
            self._version_event(request.version_id, result)
            for request, result in zip(requests, results, strict=True)
            if isinstance(result, ObjectRecord | NotFound)
        ]
        await self._notifier.notify(where, *events)
        return results

    def _version_event(self, version_id: bytes, result: ObjectRecord | NotFound) -> Event:
        earliest_us = result.modified_us + 1 if isinstance(result, ObjectRecord) else 0
        return Event(rules.DELETE, max(self._env.wall_us(), earliest_us), version_id=version_id)

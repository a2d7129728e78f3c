"""Implementation of `volume.contract.Volumes` on the object store.

Each operation reads the state, computes the change and performs one compare-and-swap, restarting if
the swap fails. No locks are held, so any number of processes may use the same volumes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

from msgspec.structs import replace

from core.env import Env
from core.errors import Conflict, Corrupt, NotFound, PreconditionFailed, Refused, UnknownOutcome
from store.contract import Store
from store.log_objects import StoreObjects
from volume import removal
from volume.context import VolumeContext, create_context
from volume.contract import Extent, Overtaken, SnapshotInfo, VolumeInfo
from volume.diff import differences
from volume.disk import TAKEOVER_WAIT_S, LogDisk, ViewDisk, create_read_view
from volume.format.branch import BranchRow, BranchTable
from volume.format.cipher import BlockCipher
from volume.format.naming import ID, check_id, check_size
from volume.format.state import (
    CLONE,
    SNAPSHOT,
    VIEW,
    Checkpoint,
    Origin,
    Pin,
    VolumeState,
    next_state,
    snapshot_info,
    with_pin,
    with_size,
    without_pin,
)
from volume.group_snapshot import Member, snapshot_group_pins
from volume.keys import KeyStore, StoreKeys
from volume.log_tail import LogEnd, find_end
from volume.recovery import RecoveredLog
from volume.revert_flatten import flatten, revert
from volume.state_store import VersionedState
from volume.takeover import ClosedBranch, close_branch, new_branch
from volume.tuning import DEFAULT_TUNING, Tuning
from volume.unpin import limit_history, unpin

TRIES = 40
KEY_ID_BYTES = 16
READ_CONCURRENCY = 32  # Volume states read concurrently.


def volumes_on(
    env: Env, store: Store, keys: KeyStore | Path, tuning: Tuning = DEFAULT_TUNING
) -> StoreVolumes:
    """Return the operator's view of all volumes on a store.

    `keys` is a key store for encrypted volumes, or the directory of the wrapping keys.
    """
    objects = StoreObjects(store)
    key_store = StoreKeys(env, objects, keys) if isinstance(keys, Path) else keys
    return StoreVolumes(create_context(env, objects, key_store, tuning))


class StoreVolumes:
    """The volumes on the object store that are visible to one service."""

    def __init__(self, context: VolumeContext, service: str = "") -> None:
        self._context = context
        self._env = context.env
        self._service = service

    def for_service(self, service: str) -> StoreVolumes:
        """Return a view that owns the volumes it creates and hides those of others."""
        return StoreVolumes(self._context, service)

    async def _load(self, volume_id: str, of: str = "") -> VersionedState:
        """Load a volume's state, or raise NotFound("NoSuchVolume").

        A volume that is being deleted or belongs to another service is not found.
        """
        check_id(volume_id)
        loaded = await self._context.states.load(volume_id)
        if loaded.state.deleted:
            raise NotFound("NoSuchVolume", f"volume {volume_id} has been deleted")
        if not loaded.state.is_visible_to(of or self._service):
            raise NotFound("NoSuchVolume", f"there is no volume {volume_id}")
        return loaded

    async def _load_existing(self, volume_id: str) -> VolumeState | None:
        """Return the state of an existing volume, purging a deleted one first.

        Raises:
            Conflict: Clones still need the deleted volume, or the ID belongs to another service
                (VolumeExists).
        """
        try:
            state = (await self._context.states.load(volume_id)).state
        except NotFound:
            return None
        if not state.is_visible_to(self._service):
            raise Conflict("VolumeExists", f"a different volume with ID {volume_id} already exists")
        if not state.deleted:
            return state
        await removal.purge(self._context, volume_id)
        try:
            await self._context.states.load(volume_id)
        except NotFound:
            return None
        raise Conflict("VolumeExists", f"clones still need the deleted volume {volume_id}")

    async def _add(self, state: VolumeState) -> VolumeState:
        """Store the initial state, or return the one that a concurrent call stored."""
        for _ in range(TRIES):
            try:
                await self._context.states.add(state)
                return state
            except PreconditionFailed:
                return (await self._load(state.id)).state
            except UnknownOutcome:
                continue
        raise UnknownOutcome(
            "Contended",
            f"could not create volume {state.id}: the object store did not confirm the write",
        )

    # -- Creation and deletion --------------------------------------------------------------------

    async def create(
        self,
        volume_id: str,
        size: int,
        *,
        policy: str | None = None,
        encrypted: bool = False,
        retention_s: int = 0,
    ) -> VolumeInfo:
        check_id(volume_id)
        check_size(size)
        state = await self._load_existing(volume_id)
        if state is None:
            name = await self._context.objects.create_container(volume_id, policy)
            key_id = ""
            if encrypted:
                key_id = self._env.random_bytes(KEY_ID_BYTES).hex()
                await self._context.keys.create(key_id, volume_id)
            now_us = self._env.wall_us()
            first = BranchRow(1, volume_id, new_branch(self._context))
            initial = VolumeState(
                volume_id,
                size,
                size,
                now_us,
                name,
                (first,),
                (Checkpoint(0, now_us),),
                key_id=key_id,
                retention_s=retention_s,
                service=self._service,
            )
            state = await self._add(initial)
        kind = (state.first_size, bool(state.key_id), state.origin)
        if kind != (size, encrypted, None) or policy not in {None, state.policy}:
            raise Conflict("VolumeExists", f"a different volume with ID {volume_id} already exists")
        return state.info()

    async def clone(
        self,
        volume_id: str,
        source_id: str,
        snapshot_id: str,
        *,
        size: int | None = None,
        policy: str | None = None,
        retention_s: int = 0,
        of: str = "",
    ) -> VolumeInfo:
        check_id(volume_id)
        check_id(snapshot_id)
        if size is not None:
            check_size(size)
        state = await self._load_existing(volume_id)
        if state is None:
            source = (await self._load(source_id, of)).state
            state = await self._create_clone(
                volume_id, source, snapshot_id, size, policy, retention_s=retention_s
            )
        origin = state.origin
        same = origin is not None and (origin.volume, origin.snapshot) == (source_id, snapshot_id)
        if not same or size not in {None, state.first_size}:
            raise Conflict("VolumeExists", f"a different volume with ID {volume_id} already exists")
        return state.info()

    async def _create_clone(
        self,
        volume_id: str,
        source: VolumeState,
        snapshot_id: str,
        size: int | None,
        policy: str | None,
        *,
        retention_s: int,
    ) -> VolumeState:
        """Pin the source's snapshot position, then start the clone's log after it."""
        source_id = source.id
        pin = source.snapshot(snapshot_id)
        if size is not None and size < pin.size:
            raise Conflict(
                "Shrink", f"the clone cannot be smaller than the snapshot ({pin.size} bytes)"
            )
        now_us = self._env.wall_us()

        def change(state: VolumeState) -> VolumeState:
            if state.deleted:
                raise NotFound("NoSuchVolume", f"volume {source_id} has been deleted")
            pin = state.snapshot(snapshot_id)
            clone_pin = Pin(CLONE, volume_id, pin.position, pin.size, now_us, pin.checkpoint)
            return with_pin(state, clone_pin)

        source = await self._context.states.change(source_id, change)
        name = await self._context.objects.create_container(
            volume_id, policy or source.policy or None
        )
        if source.key_id:
            await self._context.keys.share(source.key_id, volume_id)
        first_row = BranchRow(pin.position + 1, volume_id, new_branch(self._context))
        initial = VolumeState(
            volume_id,
            size or pin.size,
            size or pin.size,
            now_us,
            name,
            (*BranchTable(source.rows).until(pin.position), first_row),
            # The source's clock may be ahead, but this checkpoint starts the clone's history.
            (replace(pin.checkpoint, time_us=min(pin.checkpoint.time_us, now_us)),),
            position=pin.position,
            origin=Origin(source_id, snapshot_id, pin.position),
            parent=source_id,
            horizon=pin.position,
            retention_s=retention_s,
            key_id=source.key_id,
            service=self._service,
        )
        state = await self._add(initial)
        await removal.confirm_clone(self._context, volume_id, source_id)
        return state

    async def describe(self, volume_id: str, *, of: str = "") -> VolumeInfo:
        return (await self._load(volume_id, of)).state.info()

    async def list_all(self) -> list[VolumeInfo]:
        infos: list[VolumeInfo] = []
        after = ""
        while names := await self._context.objects.volumes(after, READ_CONCURRENCY):
            read = await asyncio.gather(
                *(self._describe_if_exists(name) for name in names if ID.match(name))
            )
            infos += [info for info in read if info is not None]
            after = names[-1]
        return infos

    async def _describe_if_exists(self, volume_id: str) -> VolumeInfo | None:
        # This includes a volume that has a container but no state yet.
        with suppress(NotFound):
            return await self.describe(volume_id)
        return None

    async def delete(self, volume_id: str, after: str = "") -> None:
        check_id(volume_id)
        if not (await self._context.states.load(volume_id)).state.is_visible_to(self._service):
            raise NotFound("NoSuchVolume", f"there is no volume {volume_id}")
        await removal.delete(self._context, volume_id, after)

    async def resize(self, volume_id: str, size: int) -> VolumeInfo:
        check_size(size)
        await self._load(volume_id)
        state = await self._context.states.change(volume_id, lambda state: with_size(state, size))
        return state.info()

    async def limit_history(self, volume_id: str, limit_bytes: int | None) -> VolumeInfo:
        await self._load(volume_id)
        return (await limit_history(self._context, volume_id, limit_bytes)).info()

    # -- Snapshots --------------------------------------------------------------------------------

    async def snapshot(
        self, volume_id: str, snapshot_id: str, *, time_us: int | None = None
    ) -> SnapshotInfo:
        check_id(snapshot_id)
        if time_us is None:
            return snapshot_info(await self._pin_end(volume_id, SNAPSHOT, snapshot_id))
        return snapshot_info(await self._pin_time(volume_id, time_us, SNAPSHOT, snapshot_id))

    async def _pin_end(self, volume_id: str, kind: str, pin_id: str, *, expires_us: int = 0) -> Pin:
        """Pin the current end of the log, or return the existing pin with this kind and ID.

        The end that `find_end` returns is valid only if the state did not change during the search.
        The compare-and-swap that stores the pin verifies this.
        """
        for _ in range(TRIES):
            loaded = await self._load(volume_id)
            state = loaded.state
            existing = state.pin(kind, pin_id)
            if existing is not None:
                return existing
            end = await find_end(self._context, state)
            now_us = self._env.wall_us()
            pin = Pin(kind, pin_id, end.position, state.size, now_us, state.newest, expires_us)
            new_state = next_state(with_pin(state, pin), rows=end.table.rows)
            try:
                await self._context.states.swap(loaded, new_state)
                return pin
            except (PreconditionFailed, UnknownOutcome):
                continue
        raise UnknownOutcome(
            "Contended", f"could not update volume {volume_id} because of concurrent changes"
        )

    async def snapshot_group(self, members: Sequence[tuple[str, str]]) -> list[SnapshotInfo]:
        """Snapshot several (volume, snapshot ID) pairs at one instant.

        No write is included without the writes that it depends on.

        Raises:
            UnknownOutcome: Continuous writes leave no such instant. Pause the writers with
                `LogDisk.hold`.
        """
        for _, snapshot_id in members:
            check_id(snapshot_id)

        async def load(volume_id: str) -> VolumeState:
            return (await self._load(volume_id)).state

        pins = await snapshot_group_pins(
            self._context, [Member(*member) for member in members], load
        )
        return [snapshot_info(pin) for pin in pins]

    async def drop_snapshot(self, volume_id: str, snapshot_id: str) -> None:
        check_id(snapshot_id)
        await self._load(volume_id)
        await unpin(self._context, volume_id, SNAPSHOT, snapshot_id)
        await removal.release_parent(self._context, volume_id)

    async def _unpin(self, volume_id: str, kind: str, pin_id: str) -> None:
        await self._context.states.change(volume_id, lambda state: without_pin(state, kind, pin_id))

    async def revert(
        self, volume_id: str, snapshot_id: str, after: str = "", owner: str = ""
    ) -> None:
        check_id(snapshot_id)
        for _ in range(TRIES):
            loaded = await self._load(volume_id)
            loaded.state.check_writer(after)
            loaded.state.snapshot(snapshot_id)
            try:
                expected = loaded if after else None
                await revert(self._context, loaded, snapshot_id, owner, expected=expected)
            except (PreconditionFailed, UnknownOutcome, Overtaken):
                continue
            if loaded.state.owner:
                await asyncio.sleep(TAKEOVER_WAIT_S)
            return
        raise UnknownOutcome(
            "Contended", f"could not update volume {volume_id} because of concurrent changes"
        )

    async def flatten(self, volume_id: str) -> None:
        """Make a clone independent of its parent. Any other attachment is fenced."""
        if (await self._load(volume_id)).state.parent is None:
            return
        if not (await self._load(volume_id)).state.flattened:
            disk = await self.attach(volume_id, "flatten")
            try:
                await flatten(self._context, volume_id, disk)
            finally:
                disk.abandon()
        await removal.release_parent(self._context, volume_id)

    async def collect(self, volume_id: str) -> None:
        """Reclaim the space of a detached volume. Any other attachment is fenced."""
        disk = await self.attach(volume_id, "collect")
        try:
            await disk.maintenance.stop()
            await disk.maintenance.collect_all()
        finally:
            disk.abandon()

    # -- Disks ------------------------------------------------------------------------------------

    async def attach(self, volume_id: str, owner: str, after: str = "") -> LogDisk:
        for _ in range(TRIES):
            loaded = await self._load(volume_id)
            loaded.state.check_writer(after)
            recovered = await self._recover(loaded)
            if recovered is None:
                continue
            try:
                expected = loaded if after else None
                closed = await self._close_branch(recovered, loaded.state.size, expected=expected)
            except (PreconditionFailed, UnknownOutcome, Overtaken):
                continue
            state = await self._claim(loaded, closed, owner)
            if state is None:
                continue
            if loaded.state.owner not in {"", owner}:
                # The previous owner may still serve reads from its memory.
                await asyncio.sleep(TAKEOVER_WAIT_S)
            recovered = recovered._replace(table=closed.end.table)
            row = closed.end.table.last
            disk = LogDisk(self._context, row, state, recovered, await self._cipher(state))
            if len(state.rows) > 1:
                disk.maintenance.start()
            return disk
        raise UnknownOutcome(
            "Contended",
            f"could not attach volume {volume_id} because of concurrent attach requests",
        )

    async def _recover(self, loaded: VersionedState) -> RecoveredLog | None:
        """Recover the log to its end, or return None if the state changed meanwhile."""
        state = loaded.state
        try:
            return await self._context.recovery.recover(state, state.newest, None)
        except (NotFound, Corrupt):
            if (await self._load(state.id)).tag == loaded.tag:
                raise
            return None

    async def _close_branch(
        self, recovered: RecoveredLog, size: int, *, expected: VersionedState | None
    ) -> ClosedBranch:
        """Close the branch, and apply any entries that were committed meanwhile."""
        progress = recovered.progress
        progress.size = max(progress.size, size)
        log_end = LogEnd(progress.position, recovered.table)
        end = await close_branch(self._context, log_end, progress.size, expected=expected)
        for entry in end.entries:
            progress.apply(entry)
            recovered.fresh.append(entry)
        return end

    async def _claim(
        self, loaded: VersionedState, closed: ClosedBranch, owner: str
    ) -> VolumeState | None:
        """Record the new branch in the state, or return None to restart the takeover."""
        for _ in range(TRIES):
            new_state = next_state(
                loaded.state,
                rows=closed.end.table.rows,
                position=closed.end.position,
                owner=owner[:128],
                service=loaded.state.service or self._service,
            )
            try:
                return (await self._context.states.swap(loaded, new_state)).state
            except (PreconditionFailed, UnknownOutcome):
                current = await self._load(loaded.state.id)
            # A concurrent reader of the log may have recorded these rows.
            if current.state.rows == new_state.rows:
                if current.state.owner == new_state.owner:
                    return current.state
            elif (
                current.state.rows != loaded.state.rows
                or current.state.newest.position != loaded.state.newest.position
            ):
                return None
            loaded = current
        return None

    async def _cipher(self, state: VolumeState) -> BlockCipher | None:
        if not state.key_id:
            return None
        return BlockCipher(await self._context.keys.get(state.key_id))

    async def view(
        self,
        volume_id: str,
        *,
        snapshot_id: str | None = None,
        time_us: int | None = None,
        of: str = "",
    ) -> ViewDisk:
        state = (await self._load(volume_id, of if snapshot_id is not None else "")).state
        if snapshot_id is not None:
            check_id(snapshot_id)
            return await self._view(state, state.snapshot(snapshot_id), None)
        pin_id = self._env.random_bytes(8).hex()
        lease_us = self._env.wall_us() + self._context.tuning.view_lease_s * 1_000_000
        if time_us is None:
            pin = await self._pin_end(volume_id, VIEW, pin_id, expires_us=lease_us)
        else:
            pin = await self._pin_time(volume_id, time_us, VIEW, pin_id, expires_us=lease_us)
        state = (await self._load(volume_id)).state
        return await self._view(state, pin, pin_id)

    async def _pin_time(
        self, volume_id: str, time_us: int, kind: str, pin_id: str, *, expires_us: int = 0
    ) -> Pin:
        """Pin the last entry before `time_us`, or raise Refused("OutOfRange")."""
        state = (await self._load(volume_id)).state
        existing = state.pin(kind, pin_id)
        if existing is not None:
            return existing
        # Before its creation, a clone's log is its source's, which retains only the cloned state.
        begin_us = max(state.created_us, self._env.wall_us() - state.retention_s * 1_000_000)
        earlier = list(
            takewhile(lambda checkpoint: checkpoint.time_us <= time_us, state.checkpoints)
        )
        if time_us < begin_us or not earlier:
            raise Refused("OutOfRange", "the requested time is outside the retention window")
        # No entry records a revert, so replay must stop there. Later history starts at the revert's
        # checkpoint.
        until = next(
            (
                revert_record.end
                for revert_record in state.reverts
                if revert_record.end > earlier[-1].position
            ),
            None,
        )
        recovered = await self._context.recovery.recover(state, earlier[-1], until, time_us=time_us)
        progress = recovered.progress
        size = max(progress.size or state.size, state.first_size)
        pin = Pin(kind, pin_id, progress.position, size, time_us, earlier[-1], expires_us)

        def change(state: VolumeState) -> VolumeState:
            # The objects of a dropped checkpoint may have been deleted during the recovery.
            is_retained = pin.checkpoint in state.checkpoints
            return with_pin(state, pin) if is_retained else state

        if (await self._context.states.change(volume_id, change)).pin(kind, pin_id) is None:
            return await self._pin_time(volume_id, time_us, kind, pin_id, expires_us=expires_us)
        return pin

    async def _view(self, state: VolumeState, pin: Pin, lease: str | None) -> ViewDisk:
        recovered = await self._context.recovery.recover(state, pin.checkpoint, pin.position)
        window = create_read_view(self._context, recovered, await self._cipher(state))

        async def release() -> None:
            if lease is not None:
                await self._unpin(state.id, VIEW, lease)

        return ViewDisk(self._context, window, state, pin.size, release)

    async def changes(
        self, volume_id: str, from_snapshot: str | None, to_snapshot: str
    ) -> AsyncIterator[Extent]:
        state = (await self._load(volume_id)).state
        pins = [state.snapshot(to_snapshot)]
        if from_snapshot is not None:
            pins.append(state.snapshot(from_snapshot))
        logs = [
            await self._context.recovery.recover(state, pin.checkpoint, pin.position)
            for pin in pins
        ]
        older = logs[1] if len(logs) > 1 else None
        async for extent in differences(self._context, older, logs[0], pins[0].size):
            yield extent

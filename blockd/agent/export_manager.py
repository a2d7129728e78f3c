"""A node's volume exports, and their recovery after a crash.

Each export is recorded durably before it is served. A restarted daemon therefore serves the same
exports under the same names, and reconnecting clients continue with all their writes intact
(`spool`). All exports of a volume share its single writer.

Each attachment has a unique owner name, which the volume stores (`VolumeInfo.owner`). The name is
recorded locally before it is written to the volume. Any process of this node can therefore check
whether the volume and its spooled writes still belong to its attachment. A volume that has since
been attached elsewhere or reverted to a snapshot is not served again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import msgspec

from blockd.agent.export_calls import (
    attached_elsewhere_error,
    check_name,
    disk_key_of,
    is_same_export,
    is_view,
)
from blockd.agent.export_locks import ExportLocks
from blockd.agent.exports_file import ExportsFile, read_exports_file
from blockd.agent.read_only import ReadOnly
from blockd.agent.relay import Relay
from blockd.agent.spool import Spool, SpooledDisk, resume, spool_root
from blockd.agent.wire import OpenCall, RelayCall
from blockd.contract import ExportInfo, ExportRow
from blockd.nbd.export import Export, derive_secret
from blockd.nbd.server import NbdServer
from core.checksummed_json import with_sum
from core.errors import Conflict, Corrupt, NotFound, RingstackError, Unavailable
from core.observability.damage import DAMAGE, VOLUME
from core.real import write_durably
from volume.contract import Disk, Overtaken, Volumes

log = logging.getLogger("ringstack.block")

RESTORE_BACKOFF_S = (0.5, 1.0, 2.0, 5.0)
CHECK_INTERVAL_S = 1.0  # Interval between checks for failed disks.
CHECKS_PER_OWNERSHIP_QUERY = (
    # Checks between ownership queries. These disconnect idle clients; active ones are rejected
    # earlier.
    20
)
ATTACH_ATTEMPTS = 5  # Attempts to attach while other attach requests compete.
HOLD_TIMEOUT_S = 10.0  # Maximum time that writes are held for an operation across several nodes.


@dataclass(slots=True)
class _SharedDisk:
    """A disk and the names of the exports that use it."""

    disk: Disk
    export_names: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class _Hold:
    """Exports with paused writes, and the timer that resumes them."""

    exports: list[Export]
    timer: asyncio.TimerHandle


class ExportManager:
    """All exports of one node.

    `volumes` returns the volume engine, and is not called before the first use of a volume.
    TLS clients connect to `address` and `port`; the port is 0 if TLS is not served.
    """

    def __init__(
        self,
        volumes: Callable[[], Volumes],
        server: NbdServer,
        path: Path,
        *,
        node: str,
        key: bytes,
    ) -> None:
        self._volumes = volumes
        self._server = server
        self._path = path
        self._node = node
        self._key = key
        spools = spool_root(path.with_name("spool"))
        if spools is None:
            raise Corrupt("NoBootId", "cannot read the kernel boot ID (is /proc mounted?)")
        self._spools = spools
        exports_file = read_exports_file(path)  # The file contains only this node's exports.
        self._open_calls = {call.name: call for call in exports_file.exports}
        self._relay_calls = {call.name: call for call in exports_file.relays}
        legacy_owners = {
            call.volume_id: f"node {node}" for call in exports_file.exports if not is_view(call)
        }
        # Releases up to 2026 used one owner name for all volumes.
        self._owners = exports_file.owners or legacy_owners
        self._relays: dict[str, Relay] = {}
        self._restoring: set[asyncio.Task[None]] = set()
        self._disks: dict[tuple[str, str, int], _SharedDisk] = {}
        self._holds: dict[frozenset[str], _Hold] = {}
        self._locks = ExportLocks(lambda: self._open_calls)
        self.address = "127.0.0.1"
        self.port = 0

    # -- opening and closing ----------------------------------------------------------------------

    async def open(self, call: OpenCall) -> ExportInfo:
        """Export a volume.

        Raises:
            NotFound: The volume does not exist.
            Conflict: The name is in use for a different export.
            Unavailable: The volume cannot be attached now.
        """
        check_name(call.name)
        async with self._locks.export(call.name, call.volume_id):
            if not is_view(call):
                await self._close_lost(call.volume_id)
            if call.name in self._relay_calls:
                await self._close_relay_for(call)
            existing = self._open_calls.get(call.name)
            if existing is not None and not is_same_export(existing, call):
                raise Conflict(
                    "ExportExists", f"export {call.name} already exists with different parameters"
                )
            export = self._server.export(call.name)
            if export is None:
                export = await self._record_and_serve(call, new=existing is None)
            if existing != call:
                export.set_limits(call.limits)
                self._save_state(calls={**self._open_calls, call.name: call})
            return self._info(export)

    async def _close_relay_for(self, call: OpenCall) -> None:
        """Disconnect a relay's clients before the fence, which would fail their requests."""
        if call.after and call.after != (await self._volumes().describe(call.volume_id)).writer:
            raise Unavailable("Late", f"volume {call.volume_id} has a newer attachment")
        await self._close_relay(call.name)

    async def _record_and_serve(self, call: OpenCall, *, new: bool) -> Export:
        """Record the export durably, then serve it."""
        if not new:
            return await self._serve(call, may_reattach=True)
        await self._volumes().describe(call.volume_id)
        self._save_state(calls={**self._open_calls, call.name: call})
        try:
            return await self._serve(call, may_reattach=True)
        except (RingstackError, OSError):
            self._remove_record(call)
            raise

    async def close(self, name: str) -> None:
        """Stop an export and disconnect its clients.

        Their writes are flushed when the disk is released. Writes that cannot be flushed are
        discarded with the attachment, because they were never acknowledged as durable.
        """
        async with self._locks.export(name):
            relay = self._relays.get(name)
            if self._server.client_count(name) or (relay is not None and relay.has_clients):
                self._server.fence_marks.add(name)  # A guest loses a disk that it still uses.
            if name in self._relay_calls:
                await self._close_relay(name)
            else:
                await self._close_export(name)
            self._server.delete_sockets_except([*self._open_calls, *self._relay_calls])

    async def close_unused(self, name: str) -> None:
        """Stop an export if its volume is attached elsewhere, or a relay if it has no clients."""
        async with self._locks.export(name):
            if call := self._open_calls.get(name):
                await self._close_lost(call.volume_id)
            elif name not in self._relays or not self._relays[name].has_clients:
                await self._close_relay(name)

    async def _close_export(self, name: str) -> None:
        await self._server.remove(name)
        call = self._open_calls.get(name)
        if call is not None:
            await self._release_disk(call)
            self._remove_record(call)

    def _remove_record(self, call: OpenCall) -> None:
        """Remove an export's record, and its attachment if no other export uses it.

        Raises:
            OSError: The exports file cannot be written.
        """
        calls = {name: other for name, other in self._open_calls.items() if name != call.name}
        if is_view(call) or disk_key_of(call) in map(disk_key_of, calls.values()):
            self._save_state(calls=calls)
            return
        owners = {name: owner for name, owner in self._owners.items() if name != call.volume_id}
        self._save_state(calls=calls, owners=owners)
        self._spool(call.volume_id).remove()

    async def relay(self, call: RelayCall) -> ExportInfo:
        """Expose another node's export at a local socket.

        Raises:
            Conflict: The name belongs to an export of this node.
        """
        check_name(call.name)
        async with self._locks.export(call.name):
            if export_call := self._open_calls.get(call.name):
                await self._close_lost(export_call.volume_id)
            if call.name in self._open_calls:
                raise Conflict(
                    "ExportExists", f"{call.name} is already a local export on this node"
                )
            if self._relay_calls.get(call.name) != call:
                await self._close_relay(call.name)
                self._save_state(relays={**self._relay_calls, call.name: call})
            self._server.fence_marks.remove(call.name)
            socket = self._server.socket(call.name)
            if call.name not in self._relays:
                secret = self.secret(call.name)
                relay = Relay(call.name, call.host, call.port, secret=secret, socket=socket)
                await relay.listen()
                self._relays[call.name] = relay
            return ExportInfo(
                call.name, call.host, call.port, tls=True, unix_socket=str(socket), node=self._node
            )

    async def _close_relay(self, name: str) -> None:
        relay = self._relays.pop(name, None)
        if relay is not None:
            await relay.close()
        if name in self._relay_calls:
            self._save_state(
                relays={
                    relay_name: relay_call
                    for relay_name, relay_call in self._relay_calls.items()
                    if relay_name != name
                }
            )

    async def _serve(self, call: OpenCall, *, may_reattach: bool) -> Export:
        disk_key = disk_key_of(call)
        shared = self._disks.get(disk_key)
        if shared is None:
            with DAMAGE.watch(VOLUME, call.volume_id):
                disk = await self._open_disk(call, may_reattach=may_reattach)
            shared = self._disks[disk_key] = _SharedDisk(disk)
        shared.export_names.add(call.name)
        try:
            return await self._add_export(call, shared.disk)
        except (RingstackError, OSError):
            await self._release_disk(call)
            raise

    async def _add_export(self, call: OpenCall, shared: Disk) -> Export:
        disk: Disk = ReadOnly(shared) if call.read_only else shared
        info = await self._volumes().describe(call.volume_id)
        export = Export(
            call.name,
            call.volume_id,
            disk,
            snapshots={snapshot.id: snapshot.position for snapshot in info.snapshots},
            secret=self.secret(call.name),
        )
        export.set_limits(call.limits)
        await self._server.add(export)
        return export

    async def _open_disk(self, call: OpenCall, *, may_reattach: bool) -> Disk:
        if call.snapshot_id:
            return await self._volumes().view(call.volume_id, snapshot_id=call.snapshot_id)
        if call.time_us:
            return await self._volumes().view(call.volume_id, time_us=call.time_us)
        for _ in range(ATTACH_ATTEMPTS):
            try:
                return await self._attach(call, may_reattach=may_reattach)
            except Overtaken as error:
                log.info("%s: %s", call.name, error.message)
        raise Unavailable(
            "Contended",
            f"could not attach volume {call.volume_id} because of concurrent attach requests; "
            "retry later",
        )

    async def _attach(self, call: OpenCall, *, may_reattach: bool) -> SpooledDisk:
        """Attach a volume for writing, and replay the writes left in its spool.

        If the volume's owner is still this node's attachment, that attachment is resumed. Otherwise
        `may_reattach` must be set, and a new attachment starts with an empty spool.

        Raises:
            Conflict: The volume is attached elsewhere, and `may_reattach` is not set.
            NotFound: The volume does not exist.
            Overtaken: A concurrent attach won.
            Unavailable: The store is unavailable, or the request is outdated.
        """
        volume_id = call.volume_id
        spool, info = self._spool(volume_id), await self._volumes().describe(volume_id)
        if info.owner != self._owners.get(volume_id):
            if not may_reattach:
                raise attached_elsewhere_error(info)
            if call.after and call.after != info.writer:
                raise Unavailable("Late", f"volume {volume_id} has a newer attachment")
            spool.remove()  # Discard the previous attachment's spool and exports.
            others = [
                other
                for other in self._open_calls.values()
                if disk_key_of(other) != disk_key_of(call)
            ]
            name = f"node {self._node} after {info.writer}"
            self._save_state(
                calls={export_call.name: export_call for export_call in [*others, call]},
                owners={**self._owners, volume_id: name},
            )
        disk = await self._volumes().attach(volume_id, self._owners[volume_id], info.writer)
        try:
            return await resume(disk, spool)
        except BaseException:
            disk.abandon()
            raise

    def _spool(self, volume_id: str) -> Spool:
        return Spool(self._spools / volume_id)

    async def _release_disk(self, call: OpenCall) -> None:
        disk_key = disk_key_of(call)
        shared = self._disks.get(disk_key)
        if shared is None:
            return
        shared.export_names.discard(call.name)
        if not shared.export_names:
            del self._disks[disk_key]
            try:
                await shared.disk.close()
            except RingstackError as error:
                log.warning("volume %s: %s", call.volume_id, error.message)

    async def restore(self) -> None:
        """Serve the exports and relays that were recorded before the daemon restarted.

        An export that cannot be restored yet is retried until it succeeds or is closed.
        """
        relays = [self.relay(call) for call in self._relay_calls.values()]
        await asyncio.gather(*relays, *(self._restore(call) for call in self._open_calls.values()))

    async def _restore(self, call: OpenCall) -> None:
        attempt = 0
        while call.name in self._open_calls:
            async with self._locks.export(call.name):
                if call.name not in self._open_calls or self._server.export(call.name) is not None:
                    return
                try:
                    await self._restore_export(call)
                except (RingstackError, OSError) as error:
                    log.warning("%s cannot be served yet: %s", call.name, error)
                else:
                    return
            await asyncio.sleep(RESTORE_BACKOFF_S[min(attempt, len(RESTORE_BACKOFF_S) - 1)])
            attempt += 1

    async def _restore_export(self, call: OpenCall) -> None:
        """Serve an export again, or drop it if its attachment has ended."""
        try:
            await self._serve(call, may_reattach=False)
        except (NotFound, Conflict) as error:
            self._record_loss(call.name, error)
            self._remove_record(call)

    def _record_loss(self, name: str, error: RingstackError) -> None:
        log.warning("%s is no longer exported: %s", name, error.message)
        if error.code == "AttachedElsewhere":
            self._server.fence_marks.add(name)

    async def watch(self) -> None:
        """Periodically close the exports of volumes that were deleted or attached elsewhere."""
        for number in count(1):
            await asyncio.sleep(CHECK_INTERVAL_S)
            if number % CHECKS_PER_OWNERSHIP_QUERY == 0 or any(
                map(is_unwritable, self._disks.values())
            ):
                await self.drop_lost()

    async def drop_lost(self) -> None:
        """Stop exporting volumes that are attached elsewhere and so reject all writes."""
        volume_ids = [key[0] for key in self._disks if key == (key[0], "", 0)]
        await asyncio.gather(*map(self._check_owner, volume_ids))

    async def _check_owner(self, volume_id: str) -> None:
        try:
            if not (lock := self._locks.volume(volume_id)).locked():  # The next pass checks it.
                async with lock:
                    await self._close_lost(volume_id)
        except (RingstackError, OSError) as error:
            log.info("could not check volume %s: %s", volume_id, error)

    async def _close_lost(self, volume_id: str) -> None:
        """Close a volume's exports if the volume was deleted or attached elsewhere.

        If this node still owns the volume but cannot write to it, reopen the exports instead.

        Raises:
            Unavailable: The volume's owner cannot be read.
            OSError: The exports file cannot be written.
        """
        shared = self._disks.get((volume_id, "", 0))
        if shared is None:
            return
        lost: RingstackError | None = None
        try:
            info = await self._volumes().describe(volume_id)
            if info.owner != self._owners.get(volume_id):
                lost = attached_elsewhere_error(info)
        except NotFound as error:
            lost = error
        if lost is None and not is_unwritable(shared):
            return
        for call in [self._open_calls[name] for name in sorted(shared.export_names)]:
            if lost is not None:
                self._record_loss(call.name, lost)
                await self._close_export(call.name)
                continue
            await self._server.remove(call.name)
            await self._release_disk(call)
            task = asyncio.create_task(self._restore(call))
            self._restoring.add(task)
            task.add_done_callback(self._restoring.discard)

    async def stop(self) -> None:
        """Disconnect all clients and flush the disks, keeping the export records."""
        for task in self._restoring:
            task.cancel()
        for relay in self._relays.values():
            await relay.close()
        await self._server.close()
        disks = [shared.disk.close() for shared in self._disks.values()]
        for error in await asyncio.gather(*disks, return_exceptions=True):
            if error is not None:
                log.warning("a volume could not be flushed: %s", error)

    # -- operations on exports --------------------------------------------------------------------

    async def flush(self, volume_ids: Sequence[str]) -> None:
        """Make the clients' writes to these volumes durable.

        Raises:
            Unavailable: An export of one of the volumes has not been restored yet.
        """
        await asyncio.gather(*(shared.disk.flush() for shared in self._writers(volume_ids)))

    async def resize(self, volume_id: str, size: int) -> None:
        """Grow a volume.

        New connections see the new size immediately, and existing ones when they query it again.
        """
        writers = self._writers([volume_id])
        if not writers:
            await self._volumes().resize(volume_id, size)
        for shared in writers:
            await shared.disk.resize(size)

    async def snapshot(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Snapshot several volumes at one consistent point.

        If the snapshots contain a write, they contain all earlier writes to any of the volumes.
        """
        volume_ids = [volume_id for volume_id, _ in pairs]
        exports = self._writer_exports(volume_ids)
        for export in exports:
            export.hold()
        try:
            await self.flush(volume_ids)
            await asyncio.gather(*(self._volumes().snapshot(*pair) for pair in pairs))
        finally:
            for export in exports:
                export.release()

    def hold(self, volume_ids: Sequence[str]) -> None:
        """Block new writes to these volumes until `release`, for at most `HOLD_TIMEOUT_S`."""
        key = frozenset(volume_ids)
        self._end_hold(key)
        exports = self._writer_exports(volume_ids)
        for export in exports:
            export.hold()
        timer = asyncio.get_running_loop().call_later(HOLD_TIMEOUT_S, self._end_hold, key)
        self._holds[key] = _Hold(exports, timer)

    def release(self, volume_ids: Sequence[str]) -> None:
        """Resume the writes that `hold` blocked. Raise Conflict (HoldOver) if it timed out."""
        if not self._end_hold(frozenset(volume_ids)):
            raise Conflict(
                "HoldOver", "the volumes were held for too long, and writes have resumed"
            )

    def _end_hold(self, key: frozenset[str]) -> bool:
        hold = self._holds.pop(key, None)
        if hold is None:
            return False
        hold.timer.cancel()
        for export in hold.exports:
            export.release()
        return True

    def _check_restored(self, volume_ids: Sequence[str]) -> None:
        """Raise Unavailable until the volumes' exports are restored after a crash.

        Spooled writes reach a volume only when its export is restored.
        """
        for call in self._open_calls.values():
            is_served = is_view(call) or self._server.export(call.name) is not None
            if call.volume_id in volume_ids and not is_served:
                raise Unavailable("NotServedYet", f"export {call.name} has not been restored yet")

    def _writer_exports(self, volume_ids: Sequence[str]) -> list[Export]:
        self._check_restored(volume_ids)
        names = (
            name
            for volume_id in dict.fromkeys(volume_ids)
            for name in sorted(self._export_names(volume_id))
        )
        candidates = (self._server.export(name) for name in names)
        return [export for export in candidates if export is not None]

    def rows(self) -> tuple[ExportRow, ...]:
        """Return the status of all active exports."""
        export_rows = []
        for name in self._server.names:
            export = self._server.export(name)
            assert export is not None
            export_rows.append(
                ExportRow(
                    name,
                    export.volume_id,
                    export.disk.read_only,
                    export.disk.size,
                    self._server.client_count(name),
                    str(self._server.socket(name)),
                )
            )
        return tuple(export_rows)

    def secret(self, name: str) -> bytes:
        """Return the pre-shared key of an export."""
        return derive_secret(self._key, name)

    def _export_names(self, volume_id: str) -> set[str]:
        shared = self._disks.get((volume_id, "", 0))
        return set() if shared is None else shared.export_names

    def _writers(self, volume_ids: Sequence[str]) -> list[_SharedDisk]:
        self._check_restored(volume_ids)
        candidates = (
            self._disks.get((volume_id, "", 0)) for volume_id in dict.fromkeys(volume_ids)
        )
        return [shared for shared in candidates if shared is not None]

    def _info(self, export: Export) -> ExportInfo:
        return ExportInfo(
            export.name,
            self.address,
            self.port,
            tls=self.port != 0,
            unix_socket=str(self._server.socket(export.name)),
            node=self._node,
        )

    def _save_state(
        self,
        *,
        calls: dict[str, OpenCall] | None = None,
        relays: dict[str, RelayCall] | None = None,
        owners: dict[str, str] | None = None,
    ) -> None:
        """Durably update the exports file. On OSError, the in-memory state is unchanged."""
        calls = self._open_calls if calls is None else calls
        relays = self._relay_calls if relays is None else relays
        owners = self._owners if owners is None else owners
        exports_file = ExportsFile(
            [call for _, call in sorted(calls.items())],
            [relay_call for _, relay_call in sorted(relays.items())],
            owners,
        )
        write_durably(self._path, with_sum(msgspec.json.encode(exports_file)))
        self._open_calls, self._relay_calls, self._owners = calls, relays, owners


def is_unwritable(shared: _SharedDisk) -> bool:
    """Return True if the disk can no longer be written."""
    try:
        shared.disk.check()
    except RingstackError:
        return True
    return False

"""The volumes that a node serves: disks, their exports, and how they come back after a crash.

What is served is written down durably before it is served, so that a daemon that was killed serves the same again
under the same names, and clients that try again go on where they were, with all that they had written (`spool`). All
exports of a volume share its one writer.

Each attachment of a volume has a name of its own, which the volume itself keeps (`VolumeInfo.owner`). It is written down here before
it is written there, so every process of this node knows whether the volume, and the writes that are kept beside it, are still those of its
attachment. What was attached elsewhere or taken back to a snapshot since is not served again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import msgspec

from blockd.agent.relay import Relay
from blockd.agent.spool import Spool, SpooledDisk, resume, spool_root
from blockd.agent.wire import OpenCall, RelayCall
from blockd.contract import ExportInfo, ExportRow
from blockd.nbd.export import Export, secret_of
from blockd.nbd.server import NbdServer
from core.checksummed_json import with_sum, without_sum
from core.errors import Conflict, Corrupt, NotFound, Refused, RingstackError, Unavailable
from core.real import write_durably
from volume.contract import Disk, Overtaken, Taken, Told, VolumeInfo, Volumes

log = logging.getLogger("ringstack.block")

NAME_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-")
NAME_MAX = 64
REOPEN_S = (0.5, 1.0, 2.0, 5.0)
CHECK_S = 1.0  # between two looks at what has ended by itself
LOOK_CHECKS = (
    20  # then it is asked who has the volumes: idle clients are let go, others are refused before
)
TRIES = 5  # of attaching beside somebody else
HOLD_S = 10.0  # clients of volumes on several nodes wait for each other no longer


class Served(msgspec.Struct):
    """What the file says. `owners`: the name of our attachment of each volume."""

    exports: list[OpenCall] = []
    relays: list[RelayCall] = []
    owners: dict[str, str] = {}


@dataclass(slots=True)
class _Shared:
    """A disk and the names of the exports that use it."""

    disk: Disk
    users: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class _Hold:
    """Exports whose writes wait, and what ends that."""

    exports: list[Export]
    timer: asyncio.TimerHandle


class Host:
    """All exports of one node. `address` and `port`: where TLS clients find them, port 0 when they do not."""

    def __init__(
        self, volumes: Volumes, server: NbdServer, path: Path, *, node: str, key: bytes
    ) -> None:
        self._volumes = volumes
        self._server = server
        self._path = path
        self._node = node
        self._key = key
        spools = spool_root(path.with_name("spool"))
        if spools is None:
            raise Corrupt("NoBootId", "the kernel does not say which boot this is (no /proc?)")
        self._spools = spools
        served = read_served(path)  # the file holds no others
        self._calls = {call.name: call for call in served.exports}
        self._relay_calls = {call.name: call for call in served.relays}
        earlier = {call.volume_id: f"node {node}" for call in served.exports if not is_view(call)}
        self._owners = served.owners or earlier  # releases up to 2026 had one name for all
        self._relays: dict[str, Relay] = {}
        self._restoring: set[asyncio.Task[None]] = set()
        self._disks: dict[tuple[str, str, int], _Shared] = {}
        self._holds: dict[frozenset[str], _Hold] = {}
        self._lock = asyncio.Lock()  # exports come and go one after the other
        self.address = "127.0.0.1"
        self.port = 0

    # -- coming and going ----------------------------------------------------------------------

    async def open(self, call: OpenCall) -> ExportInfo:
        """Serve a volume. Raises NotFound, Conflict when the name is used for another one, Unavailable."""
        check_name(call.name)
        async with self._lock:
            if not is_view(call):
                await self._end_lost(call.volume_id)
            before = self._calls.get(call.name)
            if before is not None and not is_same(before, call):
                raise Conflict("ExportExists", f"{call.name} is an export of something else")
            export = self._server.export(call.name)
            if export is None:
                export = await self._begin(call, new=before is None)
            if before != call:
                export.limit(call.limits)
                self._write(calls={**self._calls, call.name: call})
            return self._info(export)

    async def _begin(self, call: OpenCall, *, new: bool) -> Export:
        """Write down what is to be served, then serve it."""
        if not new:
            return await self._serve(call, anew=True)
        await self._volumes.describe(call.volume_id)
        self._write(calls={**self._calls, call.name: call})
        try:
            return await self._serve(call, anew=True)
        except (RingstackError, OSError):
            self._forget(call)
            raise

    async def close(self, name: str) -> None:
        """Serve it no longer: clients are cut off, what they wrote is flushed when the disk is let go.

        What cannot be flushed goes with the attachment: clients were never told that it is safe.
        """
        async with self._lock:
            if name in self._relay_calls:
                await self._end_relay(name)
            else:
                await self._end(name)

    async def _end(self, name: str) -> None:
        await self._server.remove(name)
        call = self._calls.get(name)
        if call is not None:
            await self._let_go(call)
            self._forget(call)

    def _forget(self, call: OpenCall) -> None:
        """It is not to be served again, nor is its attachment once nobody else uses that. Raises OSError."""
        calls = {name: one for name, one in self._calls.items() if name != call.name}
        if is_view(call) or place_of(call) in map(place_of, calls.values()):
            self._write(calls=calls)
            return
        owners = {name: one for name, one in self._owners.items() if name != call.volume_id}
        self._write(calls=calls, owners=owners)
        self._spool(call.volume_id).remove()

    async def relay(self, call: RelayCall) -> ExportInfo:
        """Have an export of another node at a socket of this one. Raises Conflict when the name is an export here."""
        check_name(call.name)
        async with self._lock:
            if call.name in self._calls:
                raise Conflict("ExportExists", f"{call.name} is an export of this node")
            if self._relay_calls.get(call.name) != call:
                await self._end_relay(call.name)
                self._write(relays={**self._relay_calls, call.name: call})
            socket = self._server.socket(call.name)
            if call.name not in self._relays:
                secret = self.secret(call.name)
                relay = Relay(call.name, call.host, call.port, secret=secret, socket=socket)
                await relay.listen()
                self._relays[call.name] = relay
            return ExportInfo(
                call.name, call.host, call.port, tls=True, unix_socket=str(socket), node=self._node
            )

    async def _end_relay(self, name: str) -> None:
        relay = self._relays.pop(name, None)
        if relay is not None:
            await relay.close()
        if name in self._relay_calls:
            self._write(relays={one: it for one, it in self._relay_calls.items() if one != name})

    async def _serve(self, call: OpenCall, *, anew: bool) -> Export:
        place = place_of(call)
        shared = self._disks.get(place)
        if shared is None:
            shared = self._disks[place] = _Shared(await self._disk(call, anew=anew))
        shared.users.add(call.name)
        try:
            return await self._export(call, shared.disk)
        except (RingstackError, OSError):
            await self._let_go(call)
            raise

    async def _export(self, call: OpenCall, shared: Disk) -> Export:
        disk: Disk = _ReadOnly(shared) if call.read_only else shared
        info = await self._volumes.describe(call.volume_id)
        export = Export(
            call.name,
            call.volume_id,
            disk,
            snapshots={one.id: one.position for one in info.snapshots},
            secret=self.secret(call.name),
        )
        export.limit(call.limits)
        await self._server.add(export)
        return export

    async def _disk(self, call: OpenCall, *, anew: bool) -> Disk:
        if call.snapshot_id:
            return await self._volumes.view(call.volume_id, snapshot_id=call.snapshot_id)
        if call.time_us:
            return await self._volumes.view(call.volume_id, time_us=call.time_us)
        for _ in range(TRIES):
            try:
                return await self._attach(call, anew=anew)
            except Overtaken as error:
                log.info("%s: %s", call.name, error.message)
        raise Unavailable("Contended", f"volume {call.volume_id} is attached again and again")

    async def _attach(self, call: OpenCall, *, anew: bool) -> SpooledDisk:
        """Go on with our attachment, or begin one `anew` when it is over. Raises Conflict, NotFound, Overtaken, Unavailable."""
        volume_id = call.volume_id
        spool, info = self._spool(volume_id), await self._volumes.describe(volume_id)
        if info.owner != self._owners.get(volume_id):
            if not anew:
                raise elsewhere(info)
            if call.after and call.after != info.writer:
                raise Unavailable("Late", f"volume {volume_id} has been attached since")
            spool.remove()  # what is left of the one before, and whom it served
            others = [one for one in self._calls.values() if place_of(one) != place_of(call)]
            name = f"node {self._node} after {info.writer}"
            self._write(
                calls={one.name: one for one in [*others, call]},
                owners={**self._owners, volume_id: name},
            )
        disk = await self._volumes.attach(volume_id, self._owners[volume_id], info.writer)
        try:
            return await resume(disk, spool)
        except BaseException:
            disk.abandon()
            raise

    def _spool(self, volume_id: str) -> Spool:
        return Spool(self._spools / volume_id)

    async def _let_go(self, call: OpenCall) -> None:
        place = place_of(call)
        shared = self._disks.get(place)
        if shared is None:
            return
        shared.users.discard(call.name)
        if not shared.users:
            del self._disks[place]
            try:
                await shared.disk.close()
            except RingstackError as error:
                log.warning("volume %s: %s", call.volume_id, error.message)

    async def restore(self) -> None:
        """Serve again what was served when the process ended; what cannot be is tried again for as long as it is wanted."""
        relays = [self.relay(call) for call in self._relay_calls.values()]
        await asyncio.gather(*relays, *(self._restore(call) for call in self._calls.values()))

    async def _restore(self, call: OpenCall) -> None:
        attempt = 0
        while call.name in self._calls:
            async with self._lock:
                if call.name not in self._calls or self._server.export(call.name) is not None:
                    return
                try:
                    await self._take_back(call)
                except (RingstackError, OSError) as error:
                    log.warning("%s cannot be served yet: %s", call.name, error)
                else:
                    return
            await asyncio.sleep(REOPEN_S[min(attempt, len(REOPEN_S) - 1)])
            attempt += 1

    async def _take_back(self, call: OpenCall) -> None:
        """Serve again, unless the attachment is over."""
        try:
            await self._serve(call, anew=False)
        except (NotFound, Conflict) as error:
            log.warning("%s is served no longer: %s", call.name, error.message)
            self._forget(call)

    async def watch(self) -> None:
        """Let go of attachments that are over."""
        for number in count(1):
            await asyncio.sleep(CHECK_S)
            if number % LOOK_CHECKS == 0 or any(map(has_ended, self._disks.values())):
                await self.drop_lost()

    async def drop_lost(self) -> None:
        """Serve no longer what has been attached elsewhere: nothing can be written to it any more."""
        for volume_id in [place[0] for place in self._disks if place == (place[0], "", 0)]:
            try:
                async with self._lock:
                    await self._end_lost(volume_id)
            except (RingstackError, OSError) as error:
                log.info("volume %s could not be looked at: %s", volume_id, error)

    async def _end_lost(self, volume_id: str) -> None:
        """End an attachment that is over, and all exports of it. One that is ours and has failed begins again. Raises Unavailable, OSError."""
        shared = self._disks.get((volume_id, "", 0))
        if shared is None:
            return
        lost: RingstackError | None = None
        try:
            info = await self._volumes.describe(volume_id)
            if info.owner != self._owners.get(volume_id):
                lost = elsewhere(info)
        except NotFound as error:
            lost = error
        if lost is None and not has_ended(shared):
            return
        for call in [self._calls[name] for name in sorted(shared.users)]:
            if lost is not None:
                log.warning("%s is served no longer: %s", call.name, lost.message)
                await self._end(call.name)
                continue
            await self._server.remove(call.name)
            await self._let_go(call)
            task = asyncio.create_task(self._restore(call))
            self._restoring.add(task)
            task.add_done_callback(self._restoring.discard)

    async def stop(self) -> None:
        """End in order: clients are cut off, disks flushed; what is written down stays."""
        for task in self._restoring:
            task.cancel()
        for relay in self._relays.values():
            await relay.close()
        await self._server.close()
        disks = [shared.disk.close() for shared in self._disks.values()]
        for error in await asyncio.gather(*disks, return_exceptions=True):
            if error is not None:
                log.warning("a volume could not be flushed: %s", error)

    # -- what is served ------------------------------------------------------------------------

    async def flush(self, volume_ids: Sequence[str]) -> None:
        """Make durable what clients have written. Raises Unavailable while some of it waits for a volume to be served again."""
        await asyncio.gather(*(one.disk.flush() for one in self._writers(volume_ids)))

    async def resize(self, volume_id: str, size: int) -> None:
        """Grow a volume; new connections see it at once, others when they ask again."""
        writers = self._writers([volume_id])
        if not writers:
            await self._volumes.resize(volume_id, size)
        for shared in writers:
            await shared.disk.resize(size)

    async def snapshot(self, pairs: Sequence[tuple[str, str]]) -> None:
        """One cut through several volumes: no write that came after one that is in it is missing from another."""
        volume_ids = [volume_id for volume_id, _ in pairs]
        exports = self._exports(volume_ids)
        for export in exports:
            export.hold()
        try:
            await self.flush(volume_ids)
            await asyncio.gather(*(self._volumes.snapshot(*pair) for pair in pairs))
        finally:
            for export in exports:
                export.release()

    def hold(self, volume_ids: Sequence[str]) -> None:
        """Let no write to these volumes begin until `release`, for `HOLD_S` at most."""
        key = frozenset(volume_ids)
        self._end_hold(key)
        exports = self._exports(volume_ids)
        for export in exports:
            export.hold()
        timer = asyncio.get_running_loop().call_later(HOLD_S, self._end_hold, key)
        self._holds[key] = _Hold(exports, timer)

    def release(self, volume_ids: Sequence[str]) -> None:
        """End a hold. Raises Conflict("HoldOver") when it had ended by itself."""
        if not self._end_hold(frozenset(volume_ids)):
            raise Conflict("HoldOver", "the volumes were held for too long: others have written")

    def _end_hold(self, key: frozenset[str]) -> bool:
        hold = self._holds.pop(key, None)
        if hold is None:
            return False
        hold.timer.cancel()
        for export in hold.exports:
            export.release()
        return True

    def _check_back(self, volume_ids: Sequence[str]) -> None:
        """After a kill, what clients had written comes back with their exports. Raises Unavailable until then."""
        for call in self._calls.values():
            served = is_view(call) or self._server.export(call.name) is not None
            if call.volume_id in volume_ids and not served:
                raise Unavailable("NotServedYet", f"{call.name} is not served again yet")

    def _exports(self, volume_ids: Sequence[str]) -> list[Export]:
        self._check_back(volume_ids)
        names = (name for one in dict.fromkeys(volume_ids) for name in sorted(self._names(one)))
        found = (self._server.export(name) for name in names)
        return [export for export in found if export is not None]

    def rows(self) -> tuple[ExportRow, ...]:
        """What is served."""
        found = []
        for name in self._server.names:
            export = self._server.export(name)
            assert export is not None
            found.append(
                ExportRow(
                    name,
                    export.volume_id,
                    export.disk.read_only,
                    export.disk.size,
                    self._server.clients(name),
                    str(self._server.socket(name)),
                )
            )
        return tuple(found)

    def secret(self, name: str) -> bytes:
        """The pre-shared key of an export."""
        return secret_of(self._key, name)

    def _names(self, volume_id: str) -> set[str]:
        shared = self._disks.get((volume_id, "", 0))
        return set() if shared is None else shared.users

    def _writers(self, volume_ids: Sequence[str]) -> list[_Shared]:
        self._check_back(volume_ids)
        found = (self._disks.get((volume_id, "", 0)) for volume_id in dict.fromkeys(volume_ids))
        return [one for one in found if one is not None]

    def _info(self, export: Export) -> ExportInfo:
        return ExportInfo(
            export.name,
            self.address,
            self.port,
            tls=self.port != 0,
            unix_socket=str(self._server.socket(export.name)),
            node=self._node,
        )

    def _write(
        self,
        *,
        calls: dict[str, OpenCall] | None = None,
        relays: dict[str, RelayCall] | None = None,
        owners: dict[str, str] | None = None,
    ) -> None:
        """Change what is to be there after a crash. Raises OSError: nothing has changed then."""
        calls = self._calls if calls is None else calls
        relays = self._relay_calls if relays is None else relays
        owners = self._owners if owners is None else owners
        served = Served(
            [one for _, one in sorted(calls.items())],
            [one for _, one in sorted(relays.items())],
            owners,
        )
        write_durably(self._path, with_sum(msgspec.json.encode(served)))
        self._calls, self._relay_calls, self._owners = calls, relays, owners


def read_served(path: Path) -> Served:
    """What was served when the file was written. A flipped bit is turned back; of worse damage nothing is known: it is put aside, and others can be served."""
    try:
        return msgspec.json.decode(without_sum(path.read_bytes(), path.name), type=Served)
    except FileNotFoundError:
        return Served()
    except (Corrupt, msgspec.MsgspecError, UnicodeDecodeError) as error:
        aside = path.with_suffix(".damaged")
        path.replace(aside)
        log.error(
            "%s cannot be read (%s) and is %s now: what it named is not served until it is attached again",
            path,
            error,
            aside.name,
        )
        return Served()


def is_same(one: OpenCall, other: OpenCall) -> bool:
    """They ask for the same, at another time or with other limits."""
    return one == msgspec.structs.replace(other, limits=one.limits, after=one.after)


def is_view(call: OpenCall) -> bool:
    """It is of a snapshot or a time, and needs no writer."""
    return bool(call.snapshot_id or call.time_us)


def elsewhere(info: VolumeInfo) -> Conflict:
    """Why an attachment of ours is over."""
    return Conflict("AttachedElsewhere", f"it was attached for {info.owner or 'nobody'} since")


def has_ended(shared: _Shared) -> bool:
    """Nothing can be written to the disk any more."""
    try:
        shared.disk.check()
    except RingstackError:
        return True
    return False


def place_of(call: OpenCall) -> tuple[str, str, int]:
    """What exports of the same disk have in common."""
    return call.volume_id, call.snapshot_id, call.time_us


def check_name(name: str) -> None:
    """Names become file names of sockets. Raises Refused."""
    if not 0 < len(name) <= NAME_MAX or not NAME_CHARACTERS.issuperset(name):
        raise Refused("BadName", "an export's name has 1 to 64 letters, digits, - and _")


class _ReadOnly:
    """A disk that others write to, for a client that may not."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.read_only = True
        self.read = disk.read
        self.is_hole = disk.is_hole
        self.extents = disk.extents
        self.changed = disk.changed
        self.check = disk.check
        self.flush = disk.flush
        self.flushed = disk.flushed
        self.close = disk.close

    @property
    def size(self) -> int:
        """Bytes."""
        return self._disk.size

    def take(self, offset: int, data: bytes | memoryview, told: Told) -> Taken:
        """Never."""
        del offset, data, told
        return Taken.NO

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        """Refused."""
        del offset, data, durable
        raise Refused("ReadOnly", "the export is read-only")

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        """Refused."""
        del offset, length, durable, allocate
        raise Refused("ReadOnly", "the export is read-only")

    async def resize(self, size: int) -> None:
        """Refused."""
        del size
        raise Refused("ReadOnly", "the export is read-only")

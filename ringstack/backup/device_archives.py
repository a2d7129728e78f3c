"""The archives in the object store of a stopped cloud, read directly from its devices.

No file of the data directory is needed, because each device stores the ring. No quorum is needed
either: the newest record on any device is used, and the archive's own signature verifies the bytes.
"""

from __future__ import annotations

import contextlib
import secrets
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from core.errors import Conflict, Corrupt, NotFound, Unavailable
from core.installation import IDENTITY
from core.real import RealEnv
from objectd import wire
from objectd.device import Device
from objectd.index import rows
from objectd.placement import Placement
from objectd.rpc.server import ObjectServer
from objectd.state import followed_ring
from ring.epoch import account_range_id
from ringstack.fsck.findings import Report
from ringstack.fsck.offline import identity_in, lock_device, open_read_only
from ringstack.fsck.scratch_index import MemoryBudget
from ringstack.noded.backup.destinations import ACCOUNT, CONTAINER
from store import names
from store.blob.blobs import Blobs
from store.cluster import Cluster
from store.envelope import NIL, decode_envelope
from store.objects.body import read_extents
from store.record import OBJECTS, ObjectRecord

CONNECT_TIMEOUT_S = 10.0


def find_devices(directories: Sequence[Path]) -> list[Path]:
    """Return the devices that are at, or directly below, some directories.

    Raises:
        NotFound: A directory has no device.
    """
    devices = []
    for directory in directories:
        identities = [*directory.glob(IDENTITY), *sorted(directory.glob(f"*/{IDENTITY}"))]
        if not identities:
            raise NotFound(
                "NoDevice",
                f"there is no device in {directory}: mount the disks, and name them with --devices",
            )
        devices += [identity.parent.resolve() for identity in identities]
    return list(dict.fromkeys(devices))


class DeviceArchives:
    """The archives on some read-only devices of one cloud."""

    def __init__(self, devices: Sequence[Device], scratch: Path) -> None:
        self._devices = devices
        self._scratch = scratch
        # The record and inline body of each archive, oldest first.
        self.archives: dict[str, tuple[ObjectRecord, bytes]] = {}
        container = self._records(account_range_id(ACCOUNT)).get(CONTAINER)
        if container is not None:
            incarnation = names.decode_container(container[0]).incarnation
            objects = self._records(names.container_range(incarnation, OBJECTS))
            for name, (record, inline) in sorted(objects.items()):
                self.archives[name] = names.decode_object(record), inline

    def _records(self, range_id: bytes) -> dict[str, tuple[bytes, bytes]]:
        """Return the newest intact record and inline body of each existing name in a range."""
        prefix = rows.register_key(range_id, b"")
        versions = []
        for device in self._devices:
            for key, value in device.index.scan(prefix, prefix + b"\xff"):
                row = rows.unpack_register(value)
                stored = device.log.read_record(row.position)
                body = stored[len(stored) - row.total_body_bytes :]
                if not row.damaged and wire.digest_of(body) == row.digest:
                    meta_end = row.summary_bytes + row.meta_bytes
                    record = bytes(decode_envelope(body[row.summary_bytes : meta_end]).record)
                    versions.append((row.ballot, key.removeprefix(prefix), record, body[meta_end:]))
        newest = {name.decode(): (record, inline) for _, name, record, inline in sorted(versions)}
        return {name: version for name, version in newest.items() if version[0] != NIL}

    async def download(self, name: str, target: Path) -> None:
        """Write one of the `archives` to a file.

        Raises:
            Corrupt: The devices have no ring.
            Unavailable: A part of the archive is only on other devices.
        """
        record, inline = self.archives[name]
        with target.open("wb") as file:
            file.write(inline)
            if not record.manifest:
                return
            rings = (followed_ring(device.disk, device.identity.name) for device in self._devices)
            epoch = max(filter(None, rings), key=lambda ring: ring.number, default=None)
            if epoch is None:
                raise Corrupt("NoRing", "none of the devices has a copy of the ring")
            env, key, address = RealEnv(), secrets.token_bytes(32), f"unix:{self._scratch}/socket"
            by_id = {device.identity.device: device for device in self._devices}
            server = ObjectServer(env, key, by_id, Placement(epoch, lambda _: None))
            await server.frames.listen(address)
            cluster = Cluster(env, epoch, key, address_of=lambda _: address)
            cluster.start()
            try:
                await cluster.wait_up(CONNECT_TIMEOUT_S)
                async for chunk in read_extents(Blobs(cluster), record.manifest, 0, record.size):
                    file.write(chunk)
            except (Unavailable, Corrupt, NotFound) as error:
                raise Unavailable(
                    "IncompleteArchive",
                    f"cannot read {name} from these devices ({error.message}): add more devices, "
                    "or name an older archive from `ringstack backup list --devices`",
                ) from None
            finally:
                cluster.close()
                server.frames.close()


@contextlib.contextmanager
def open_archives(paths: Sequence[Path]) -> Iterator[DeviceArchives]:
    """Lock some devices, and yield their archives. Nothing on the devices changes.

    Raises:
        Conflict: A device is in use, or the devices belong to several clouds.
        Corrupt: A device cannot be read.
    """
    identities = {path: identity_in(path) for path in paths}
    if len({identity.installation for identity in identities.values()}) > 1:
        raise Conflict(
            "OtherCloud", "the devices belong to several clouds: name those of one cloud"
        )
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="backup-")))
        budget, devices = MemoryBudget(), []
        for number, (path, identity) in enumerate(identities.items()):
            stack.enter_context(lock_device(path))
            device = open_read_only(path, scratch / str(number), identity, Report(), budget)
            stack.callback(device.log.close)
            stack.callback(device.index.close, clean=False)
            devices.append(device)
        yield DeviceArchives(devices, scratch)

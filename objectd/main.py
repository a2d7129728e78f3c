"""The objectd process, which serves one machine's devices at one address.

Run it with `python -m objectd.main --data DIR --name NAME`. The ring assigns devices to this
process. A device is rejected if its identity differs from the ring's, if it has lost its identity,
or if another process holds its lock. Rejected devices are retried periodically while the others are
served.
"""

from __future__ import annotations

import argparse
import asyncio
import fcntl
import logging
import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import msgspec

from core.data_format import SHARED_FORMAT_MIN
from core.env import Disk, Env
from core.errors import Conflict, Corrupt, RingstackError
from core.format_record import read_formats
from core.installation import IDENTITY, Installation
from core.observability.metrics import Metrics
from core.real import RealDisk, RealEnv, make_directory, write_durably
from core.rpc.mtls import Trust
from core.runtime import daemon
from objectd import metrics
from objectd.device import Device
from objectd.identity import DeviceIdentity, read_identity, refresh_identity, write_identity
from objectd.index.lmdb import LmdbError, LmdbIndex
from objectd.maintenance import compact
from objectd.maintenance.device_recovery import DeviceMaintenance
from objectd.placement import Placement
from objectd.rollback_marker import RollbackMarker, delete_markers
from objectd.rpc.server import ObjectServer
from objectd.state import read_state
from ring.device import Device as RingDevice
from ring.epoch import Epoch
from ring.local import served_by
from ring.settings import Settings
from ring.store import RingStore

log = logging.getLogger("ringstack.objectd")

COMMIT_INTERVAL_S = 1.0
LOCK_WAIT_S = 15.0  # A stopping process may still be writing its last group.
LOCK_RETRY_S = 0.05
OPEN_RETRY_S = (2.0, 5.0, 10.0, 30.0)
RING_POLL_S = 1.0


async def lock_device(path: Path, wait_s: float = LOCK_WAIT_S) -> int:
    """Lock a device for the lifetime of this process and return the descriptor.

    Raises:
        Conflict: Another process still holds the lock after `wait_s` seconds.
    """
    fd = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    deadline = asyncio.get_running_loop().time() + wait_s
    while True:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return fd
        except BlockingIOError:
            if asyncio.get_running_loop().time() >= deadline:
                os.close(fd)
                raise Conflict("DeviceLocked", f"{path} is in use by another process") from None
        await asyncio.sleep(LOCK_RETRY_S)


def lost_device_error(path: Path, expected: DeviceIdentity) -> Corrupt:
    """Return the error, with recovery instructions, for a missing device."""
    condition = "is empty" if path.is_dir() else "does not exist"
    return Corrupt(
        "LostDevice",
        f"{path} {condition}, but device {expected.name} has held data: mount its disk there, "
        "or move its directory back. Only if the data is lost, replace the device with "
        f"`ringstack ring replace {expected.name}` and `ringstack ring apply`",
    )


def check_identity(
    path: Path, expected: DeviceIdentity, usage_marker: Path, promised: int = SHARED_FORMAT_MIN
) -> None:
    """Write the identity of a new device, or verify that of an existing one.

    `usage_marker` is the local file that records that the device has been in use. A device that has
    promised and accepted ballots must not return empty, because it would vote as if it never had.
    `promised` is the shared format to record on the device (`core.shared_format`).

    Raises:
        Corrupt: The identity is missing, or belongs to another device or ring.
    """
    marker = path / IDENTITY
    if not marker.exists():
        if (path / "log").exists():
            raise Corrupt("NoIdentity", f"{path} has data but no {IDENTITY}: is it the right disk?")
        if usage_marker.exists():
            raise lost_device_error(path, expected)
        delete_markers(usage_marker)
        write_identity(path, expected)
    actual = read_identity(path)
    if (actual.device, actual.installation) != (expected.device, expected.installation):
        raise Corrupt(
            "WrongDevice",
            f"{path} belongs to device {actual.device} of installation {actual.installation}; "
            f"device {expected.device} of installation {expected.installation} is expected "
            "there",
        )
    if (actual.part_power, actual.seed) != (expected.part_power, expected.seed):
        raise Corrupt(
            "WrongRing", f"{path} was created for a ring with a different part power or seed"
        )
    refresh_identity(path, actual, promised)
    if not usage_marker.exists():
        make_directory(usage_marker.parent)
        write_durably(usage_marker, msgspec.json.encode(actual))


def create_device_directory(path: Path, identity: DeviceIdentity, usage_marker: Path) -> None:
    """Create the directory of a new device.

    Raises:
        Corrupt: The device was in use and its directory is missing, so its disk is lost.
        OSError: The directory cannot be created.
    """
    if usage_marker.exists() and not path.is_dir():
        raise lost_device_error(path, identity)
    make_directory(path)


def check_device_path(installation: Installation, path: Path) -> None:
    """Raise Corrupt if `path` holds no device and is not suitable for a new one."""
    allowed_files = ("lock", f".{IDENTITY}.*")
    if not (path / IDENTITY).exists() and not installation.accepts_device(path, allowed_files):
        text = f"there is no empty directory for a device at {path}: create one, or mount a disk"
        raise Corrupt("NoDevice", text)


async def _recover_device(
    env: Env, disk: Disk, index: LmdbIndex, identity: DeviceIdentity
) -> Device:
    """Open and recover the device on a disk in a thread.

    Reading a long log takes minutes, and other devices are served meanwhile. Raises Corrupt or
    OSError on failure.
    """
    try:
        return await env.offload(lambda: Device(env, disk, index, identity))
    except Exception:
        index.close(clean=False)
        raise


async def open_device(
    env: Env,
    path: Path,
    identity: DeviceIdentity,
    usage_marker: Path,
    *,
    alone: Callable[[], bool] = lambda: True,
    promised: int = SHARED_FORMAT_MIN,
) -> Device:
    """Lock, verify and recover one device.

    `alone` returns True if this process serves no other device. For `promised`, see
    `check_identity`.

    Raises:
        Conflict: Another process holds the lock.
        Corrupt: The identity or the data is invalid.
        OSError: A disk operation failed.
    """
    create_device_directory(path, identity, usage_marker)
    lock = await lock_device(path)
    try:
        disk = RealDisk(path, alone)
        read_state(disk)  # Fail before modifying a device that a newer release wrote.
        check_identity(path, identity, usage_marker, promised)
        device = await _recover_device(env, disk, LmdbIndex(path / "index"), identity)
        device.release = partial(os.close, lock)
    # Keep the lock if the process is exiting, because a thread may still be using the device.
    except Exception:
        os.close(lock)
        raise
    log.info("device %s recovered %d records", identity.name, device.recovered_records)
    try:
        rollback_marker = RollbackMarker(device, usage_marker)
        rollback_marker.check()
    except BaseException:
        device.close(clean=False)
        raise
    device.background_task = rollback_marker.run
    device.release = partial(release_device, rollback_marker, lock)
    return device


def release_device(rollback_marker: RollbackMarker, lock: int) -> None:
    """Save the rollback marker of a closed device and release its lock."""
    try:
        rollback_marker.store()
    except OSError as error:
        log.warning("failed to save a device's rollback marker: %s", error)
    os.close(lock)


class DeviceOpener:
    """Opener of this process's devices, which retries each until it succeeds.

    Opened devices are appended to `opened` and passed to `on_open`. Devices that have left the ring
    are passed to `on_left`.
    """

    def __init__(
        self,
        env: Env,
        installation: Installation,
        on_open: Callable[[Device], None],
        on_left: Callable[[Device], None],
    ) -> None:
        self._env = env
        self._installation = installation
        self._config = installation.config()
        self._on_open = on_open
        self._on_removed = on_left
        self.opened: list[Device] = []

    async def open_all(
        self, ring_devices: Sequence[RingDevice], settings: Settings
    ) -> list[RingDevice]:
        """Try to open each device once, and return the devices that failed."""
        results = await asyncio.gather(*(self._open(device, settings) for device in ring_devices))
        return [device for device, opened in zip(ring_devices, results, strict=True) if not opened]

    async def watch_ring(self, name: str) -> None:
        """Open devices assigned by newer rings, and periodically retry failed ones."""
        store = RingStore(self._installation.ring)
        number = 0
        attempt, waited_s = 0, 0.0
        while True:
            await asyncio.sleep(RING_POLL_S)
            waited_s += RING_POLL_S
            try:
                newest = max(store.numbers(), default=0)
                retry_s = OPEN_RETRY_S[min(attempt, len(OPEN_RETRY_S) - 1)]
                if newest == number and waited_s < retry_s:
                    continue
                attempt = 0 if newest != number else attempt + 1
                number, waited_s = newest, 0.0
                epoch = store.current()
                if epoch is not None:
                    await self.apply_ring(epoch, name)
            # For example, the process has run out of file descriptors.
            except OSError as error:
                log.error("could not read the ring; will retry: %s", error)

    async def apply_ring(self, epoch: Epoch, name: str) -> None:
        """Open the devices that a ring assigns to this process and release the others."""
        assigned = served_by(epoch.devices, self._config.node, name)
        ids = {device.id for device in assigned}
        for device in list(self.opened):
            if device.identity.device not in ids and device.state.epoch <= epoch.number:
                self._on_removed(device)
        open_ids = {device.identity.device for device in self.opened}
        await self.open_all(
            [ring_device for ring_device in assigned if ring_device.id not in open_ids],
            epoch.settings,
        )

    async def _open(self, device: RingDevice, settings: Settings) -> bool:
        installation = self._installation
        identity = DeviceIdentity(
            device.id,
            device.name,
            self._config.installation,
            settings.part_power,
            settings.seed,
        )
        path = installation.device_path(device.path)
        usage_marker = installation.known / f"device-{device.id}"
        try:
            if not usage_marker.exists():
                check_device_path(installation, path)
            # Each device gets its own threads, so that a blocked disk does not starve the others.
            opened = await open_device(
                RealEnv(),
                path,
                identity,
                usage_marker,
                alone=self._has_single_device,
                promised=read_formats(installation).promised,
            )
        except RingstackError as error:
            log.error("device %s is not served: %s", device.name, error.message)
            return False
        except (OSError, LmdbError) as error:
            log.error("device %s is not served: %s: %s", device.name, path, error)
            return False
        except Exception:  # Keep serving the other devices.
            log.exception("device %s is not served", device.name)
            return False
        self.opened.append(opened)
        self._on_open(opened)
        return True

    def _has_single_device(self) -> bool:
        return len(self.opened) < 2

    async def is_usable(self, device: Device) -> bool:
        """Return True if a failed device is mounted again and accepts writes."""
        epoch = RingStore(self._installation.ring).current()
        matches = (
            [
                ring_device
                for ring_device in epoch.devices
                if ring_device.id == device.identity.device
            ]
            if epoch
            else []
        )
        if not matches:
            return False
        path = self._installation.device_path(matches[0].path)
        try:
            await self._env.offload(lambda: probe(path, device.identity))
        except (OSError, RingstackError) as error:
            log.info("device %s cannot be used yet: %s", device.identity.name, error)
            return False
        return True


def probe(path: Path, identity: DeviceIdentity) -> None:
    """Write and sync one byte on a device.

    Raises:
        Corrupt: A different device is mounted at `path`.
        OSError: A disk operation failed.
    """
    actual = read_identity(path)
    if (actual.device, actual.installation) != (identity.device, identity.installation):
        raise Corrupt("WrongDevice", f"{path} belongs to device {actual.device}")
    write_durably(path / "probe", b"1")


async def commit_periodically(devices: list[Device]) -> None:
    """Periodically commit the indexes, so that a restart has little to replay.

    When a device is idle, close the last group of its log.
    """
    while True:
        await asyncio.sleep(COMMIT_INTERVAL_S)
        for device in devices:
            try:
                # Skip a stalled disk, so that the other devices are still served.
                if device.uncommitted and not device.disk.stalled():
                    device.commit_index()
                else:
                    device.log.close_group()
            except Exception:  # The other devices still need their commits.
                log.exception("%s: failed to commit the index", device.identity.name)


async def serve(data: Path, name: str) -> None:
    """Serve the devices until a stop signal arrives."""
    installation = Installation(data)
    config, secrets = installation.config(), installation.secrets()
    store = RingStore(installation.ring)
    newest = store.newest()
    epoch = newest.epoch
    if epoch is None:
        raise Corrupt("NoRing", f"there is no valid ring in {installation.ring}")
    for damage in newest.damaged:
        log.error("a newer ring is damaged and will be fetched again: %s", damage.message)
    env = RealEnv()
    trust = Trust(installation.identity) if config.cluster_listen else None
    placement = Placement(epoch, store.store, min_epoch=max(store.numbers()))
    server = ObjectServer(env, secrets.cluster_key, {}, placement, trust=trust)

    def begin(device: Device) -> None:
        maintenance.add_device(device)

    def leave(device: Device) -> None:
        maintenance.remove_device(device)

    opener = DeviceOpener(env, installation, begin, leave)
    maintenance = DeviceMaintenance(server, opener.opened, opener.is_usable)
    assigned = served_by(epoch.devices, config.node, name)
    await opener.open_all(assigned, epoch.settings)
    socket_address = installation.socket(name)
    await server.frames.listen(socket_address)
    for address in sorted({device.address for device in assigned} - {socket_address}):
        if not address.startswith("unix:"):
            await server.frames.listen(address)
    port = await daemon.serve_metrics(Metrics(lambda: metrics.collect(server)))
    tasks = [
        asyncio.create_task(opener.watch_ring(name)),
        asyncio.create_task(commit_periodically(opener.opened)),
        asyncio.create_task(compact.run_forever(opener.opened)),
    ]
    if trust is not None:
        tasks.append(asyncio.create_task(daemon.watch_membership(trust, server.frames)))
    served = len(opener.opened)
    daemon.report_ready({"metrics": port, "served": served, "refused": len(assigned) - served})
    await daemon.wait_for_signal(asyncio.Event())
    for task in tasks:
        task.cancel()
    await maintenance.stop()
    await server.close(clean=True)


def main() -> None:
    """Parse arguments and serve."""
    parser = argparse.ArgumentParser(prog="objectd")
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--name", required=True)
    arguments = parser.parse_args()
    daemon.run(lambda: serve(arguments.data, arguments.name))


if __name__ == "__main__":
    main()

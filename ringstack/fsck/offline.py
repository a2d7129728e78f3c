"""Read-only access to the devices of a stopped cloud, served in-process to fsck."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Corrupt, NotFound
from core.installation import Installation
from core.real import RealDisk, RealEnv, sync_directory
from objectd.device import Device
from objectd.identity import DeviceIdentity, read_identity
from objectd.index.interface import LOST_LOG, REBUILD_CODES
from objectd.index.lmdb import copy_trusted
from objectd.log.segment_list import write_list
from objectd.maintenance.verify import REPORTED_MAX, differences, verify_device
from objectd.readonly import ReadOnlyDisk
from objectd.state import save_state
from ring.device import Device as RingDevice
from ring.epoch import Epoch
from ring.local import devices_of
from ring.store import RingStore
from ringstack.fsck.findings import Report
from ringstack.fsck.scratch_index import MemoryBudget, ScratchIndex

# Reported as free space, so that the index being rebuilt can be committed.
REBUILT_FREE_BYTES = 1 << 62
NEW_INDEX, OLD_INDEX = "index.new", "index.old"


def ring_of(installation: Installation) -> Epoch:
    """Return this machine's newest ring epoch, or raise Corrupt if none is valid."""
    epoch = RingStore(installation.ring).current()
    if epoch is None:
        raise Corrupt("NoRing", f"there is no valid ring in {installation.ring}")
    return epoch


@contextlib.contextmanager
def lock_device(path: Path) -> Iterator[None]:
    """Lock a device exclusively, or raise Conflict if another process is using it."""
    fd = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    except BlockingIOError:
        raise Conflict("DeviceLocked", f"{path} is in use by another process") from None
    finally:
        os.close(fd)


class OfflineDevices:
    """This machine's devices, opened with private indexes in a scratch directory."""

    def __init__(self, installation: Installation, epoch: Epoch, report: Report) -> None:
        self._installation = installation
        self._epoch = epoch
        self._report = report
        self._stack = contextlib.ExitStack()
        self._budget = MemoryBudget()
        self.devices: dict[int, Device] = {}

    def __enter__(self) -> Self:
        self.scratch = Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="fsck-")))
        return self

    def __exit__(self, *exc: object) -> None:
        for device in self.devices.values():
            device.index.close(clean=False)
            device.log.close()
        self._stack.close()

    @property
    def local_devices(self) -> tuple[RingDevice, ...]:
        """The ring devices that are on this machine."""
        return devices_of(self._epoch.devices, self._installation.config().node)

    def open_all(self) -> None:
        """Open all local devices. Add a finding of kind `away` for each that cannot be opened."""
        for ring_device in self.local_devices:
            try:
                self.devices[ring_device.id] = self._open(ring_device)
            except (Corrupt, Conflict, OSError, *DECODE_ERRORS) as error:
                self._report.add_finding("away", f"{ring_device.name}: {error}")

    def _open(self, ring_device: RingDevice) -> Device:
        path = self._installation.device_path(ring_device.path)
        identity = identity_in(path)
        if identity.device != ring_device.id:
            raise Corrupt("WrongDevice", f"{path} belongs to device {identity.device}")
        self._stack.enter_context(lock_device(path))
        scratch = self.scratch / f"d{ring_device.id}"
        device = open_read_only(path, scratch, identity, self._report, self._budget)
        _report_lost(device, self._report)
        return device

    def verify(self, *, deep: bool) -> None:
        """Verify the internal consistency of each device."""
        for device in self.devices.values():
            for kind, text in verify_device(device, deep=deep):
                self._report.add_finding(kind, f"{device.identity.name}: {text}")


def open_read_only(
    path: Path, scratch: Path, identity: DeviceIdentity, report: Report, budget: MemoryBudget
) -> Device:
    """Open a locked device with a private index in `scratch`, or raise Corrupt.

    If the device's own index is not trusted, the private one is rebuilt from the log.
    """
    device, _ = _open_on_index_copy(path, scratch, identity, report, budget)
    if device is not None:
        return device
    report.notes.append(
        f"{identity.name}: the index is not trusted; it will be rebuilt from the log at the next "
        "start"
    )
    return Device(RealEnv(), ReadOnlyDisk(path), ScratchIndex(scratch, budget), identity)


def identity_in(path: Path) -> DeviceIdentity:
    """Read the identity of the device in a directory, or raise Corrupt."""
    try:
        return read_identity(path)
    except FileNotFoundError:
        raise Corrupt("NoIdentity", f"there is no device in {path}") from None


def rebuild(installation: Installation, device_name: str, report: Report) -> int:
    """Rebuild and install a device's index, and return the number of log records read.

    Differences from the old index are reported as findings, and the old index is then kept next to
    the new one.

    Raises:
        NotFound: This machine has no such device.
        Conflict: The device is in use.
        Corrupt: The ring or the device is unreadable.
    """
    epoch = ring_of(installation)
    local_devices = devices_of(epoch.devices, installation.config().node)
    matches = [
        ring_device
        for ring_device in local_devices
        if device_name in {ring_device.name, str(ring_device.id)}
    ]
    if not matches:
        raise NotFound("NoDevice", f"there is no device {device_name!r} on this machine")
    path = installation.device_path(matches[0].path)
    identity = identity_in(path)
    with lock_device(path), tempfile.TemporaryDirectory(prefix="fsck-") as scratch:
        shutil.rmtree(path / NEW_INDEX, ignore_errors=True)
        disk = ReadOnlyDisk(path, REBUILT_FREE_BYTES)
        budget = MemoryBudget()
        new = Device(RealEnv(), disk, ScratchIndex(path / NEW_INDEX, budget), identity)
        old, has_lost = _open_on_index_copy(path, Path(scratch) / "old", identity, report, budget)
        if old is not None:
            old.write_counters()
            new.write_counters()
            _compare(old, new, report)
        else:
            report.notes.append("there was no trusted index to compare with")
        _report_lost(new, report)
        # Persist the data loss on the device before the new index is trusted.
        if new.lost_regions or has_lost:
            new.begin_doubt()
            save_state(RealDisk(path), new.state)
            write_list(RealDisk(path), new.log.sizes, new.log.active)
        record_count = new.recovered_records
        if old is not None:
            old.index.close(clean=False)
            old.log.close()
        new.close(clean=True)
        _install_new_index(path, keep=not report.clean)
    return record_count


def _open_on_index_copy(
    path: Path, scratch: Path, identity: DeviceIdentity, report: Report, budget: MemoryBudget
) -> tuple[Device | None, bool]:
    """Open a device read-only, using a copy of its index in `scratch`.

    Returns:
        A pair (device, log_lost). `device` is None if the index must be rebuilt first.
        `log_lost` is True if the index has records that are missing from the device's log.

    Raises:
        Corrupt: The device is damaged in a way that a rebuild does not fix.
    """
    if not copy_trusted(path / "index", scratch):
        return None, False
    index = ScratchIndex(scratch, budget)
    try:
        return Device(RealEnv(), ReadOnlyDisk(path), index, identity), False
    except Corrupt as error:
        index.close(clean=False)
        if error.code not in REBUILD_CODES:
            raise
        report.add_finding("log", f"{identity.name}: {error.message}")
        return None, error.code == LOST_LOG


def _report_lost(device: Device, report: Report) -> None:
    for lost_range in device.lost_regions:
        where = f"{device.identity.name}: segment {lost_range.segment}, byte {lost_range.offset}"
        report.add_finding(
            "log",
            (
                f"{where}: {lost_range.length} bytes are lost; registers will be recovered "
                "from other replicas"
            ),
        )


def _compare(old: Device, new: Device, report: Report) -> None:
    generation = new.generation.number
    for position, text in enumerate(differences(old.index, new.index, generation)):
        if position < REPORTED_MAX:
            report.add_finding("count", f"{new.identity.name}: {text}")
        else:
            report.counts["count"] += 1


def _install_new_index(path: Path, *, keep: bool) -> None:
    shutil.rmtree(path / OLD_INDEX, ignore_errors=True)
    if (path / "index").exists():
        (path / "index").rename(path / OLD_INDEX)
    (path / NEW_INDEX).rename(path / "index")
    sync_directory(path)
    if not keep:
        shutil.rmtree(path / OLD_INDEX, ignore_errors=True)

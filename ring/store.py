"""Ring directory on disk, which stores the epochs and the draft.

This is the only module of the package that performs I/O. Files are replaced atomically and durably
(temporary file, fsync, rename, directory fsync). Written epochs never change. Writers take a lock,
so two operators cannot write different epochs with the same number.

The primary node records the last epoch that it built. A newer epoch that was not built locally
means that this directory was restored from an older copy. The staged draft and the goal are then
discarded, and the current ring becomes the desired state.

Epoch files are memory-mapped, so all processes on a node share their pages.
"""

from __future__ import annotations

import fcntl
import mmap
import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from core.errors import Bug, Conflict, Corrupt, NotFound
from core.installation import Installation
from core.real import write_durably
from ring.device import Device
from ring.draft import Draft, decode_draft, encode_draft
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch
from ring.goal import Goal, Throttle, decode_goal, decode_throttle, encode_goal, encode_throttle
from ring.history import Newest, epoch_number, epoch_numbers, file_name, newest
from ring.local import devices_of

DRAFT_NAME = "builder.json"
GOAL_NAME = "goal.json"
THROTTLE_NAME = "throttle.json"
LAST_BUILT_NAME = "made"  # File with the number of the newest locally built epoch.
LOCK_NAME = ".lock"
# A ring contains no secrets, and services running as other users may read it.
FILE_MODE = 0o644

EPOCHS_KEPT = 16


class RingStore:
    """Store for epochs and the draft in one directory, usually `<data>/ring`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def numbers(self) -> list[int]:
        """Return the stored epoch numbers in ascending order.

        The list is empty if the directory is missing.
        """
        if not self.directory.is_dir():
            return []
        return epoch_numbers(path.name for path in self.directory.iterdir())

    def load(self, number: int) -> Epoch:
        """Load an epoch by number. Raises NotFound, or Corrupt with the file name."""
        path = self.directory / file_name(number)
        epoch = load_epoch(path)
        if epoch.number != number:
            raise Corrupt("CorruptRing", f"{path}: holds epoch {epoch.number}")
        return epoch

    def newest(self) -> Newest:
        """Return the current epoch and the errors from corrupt newer files."""
        return newest(self.numbers(), self.load)

    def current(self) -> Epoch | None:
        """Return the valid epoch with the highest number, or None."""
        return self.newest().epoch

    def write(self, epoch: Epoch) -> Path:
        """Durably store a locally built epoch.

        Raises:
            Conflict: A different epoch with the same number exists.
        """
        self._reset_if_outdated()
        if self.has_draft():
            self._record_built_number(epoch.number)
        return self._write(epoch)

    def _write(self, epoch: Epoch) -> Path:
        path = self.directory / file_name(epoch.number)
        if epoch_number(path.name) != epoch.number:
            raise Bug("RingFileName", f"file name {path.name} does not match epoch {epoch.number}")
        data = encode_epoch(epoch)
        self.directory.mkdir(parents=True, exist_ok=True)
        with self._epoch_write_lock():
            if path.exists() and self._is_intact(epoch.number):
                if path.read_bytes() == data:
                    return path
                raise Conflict("EpochExists", f"{path} holds a different epoch {epoch.number}")
            write_durably(path, data, FILE_MODE)
        return path

    @contextmanager
    def _epoch_write_lock(self) -> Iterator[None]:
        """Hold an exclusive lock on the ring directory while an epoch is written.

        A CLI command and the ring change conductor can build different epochs with the same number.
        The lock ensures that the second writer sees the first epoch and fails.
        """
        directory = os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)
            yield
        finally:
            os.close(directory)

    def _is_intact(self, number: int) -> bool:
        try:
            self.load(number)
        except Corrupt:
            return False
        return True

    def store(self, epoch: Epoch) -> None:
        """Store an epoch received from another node and prune old epochs."""
        self._write(epoch)
        self._remove_old()

    def publish(self, epoch: Epoch) -> None:
        """Store a locally built epoch for distribution and prune old epochs.

        Raises Conflict or OSError.
        """
        self.write(epoch)
        self._remove_old()

    def declare_lost(
        self,
        lost: Collection[int],
        description: str,
        *,
        doubtful: Collection[int] = (),
        accept_loss: bool = False,
    ) -> None:
        """Handle the partitions that have no index majority without the `lost` devices.

        If there are none, do nothing. Otherwise, with `accept_loss`, publish an epoch in which the
        lost devices no longer vote. `description` names those devices in the error message.

        Raises:
            Conflict: A majority would be lost and `accept_loss` is not set.
            OSError: The epoch cannot be written.
        """
        epoch = self.current()
        count = 0 if epoch is None else epoch.count_without_majority(lost, doubtful)
        if epoch is None or not count:
            return
        if not accept_loss:
            raise Conflict(
                "NoMajority",
                f"without {description}, the records in {count} of {epoch.part_count} "
                "partitions have no majority. Those partitions cannot be moved, and their "
                "newest records may exist only on the lost devices. Restore the devices if "
                "possible. Otherwise, use --accept-loss to continue with the remaining data",
            )
        self.publish(epoch.with_lost_devices(lost))

    def _remove_old(self) -> None:
        """Delete old epochs, except the one that the current change could revert to."""
        goal = self.goal()
        for number in self.numbers()[:-EPOCHS_KEPT]:
            if goal is None or number != goal.from_epoch:
                (self.directory / file_name(number)).unlink(missing_ok=True)

    def track_built_epochs(self) -> None:
        """Initialize the record of the last epoch that this node built, if it is missing.

        The record is set to the newest stored epoch, and only if the directory has a draft. If a
        newer epoch later arrives from another node, the draft is then known to be outdated.
        """
        if self._last_built_number() is None and self.has_draft():
            self._record_built_number(max(self.numbers(), default=0))

    def _last_built_number(self) -> int | None:
        try:
            return int((self.directory / LAST_BUILT_NAME).read_bytes())
        except (FileNotFoundError, ValueError):
            return None

    def _record_built_number(self, number: int) -> None:
        write_durably(self.directory / LAST_BUILT_NAME, b"%d\n" % number, FILE_MODE)

    def _reset_if_outdated(self) -> None:
        """Reset the draft to the current ring if a newer epoch was built elsewhere."""
        last_built = self._last_built_number()
        if (
            last_built is None
            or last_built >= max(self.numbers(), default=0)
            or not self.has_draft()
        ):
            return
        epoch = self.current()
        if epoch is None or epoch.number <= last_built:
            return
        self.end_goal()
        draft = Draft(epoch.settings, epoch.policies, epoch.devices)
        write_durably(self.directory / DRAFT_NAME, encode_draft(draft), FILE_MODE)
        self._record_built_number(epoch.number)

    def has_draft(self) -> bool:
        """Return True if `ring create` was run in this directory."""
        return (self.directory / DRAFT_NAME).exists()

    def draft(self) -> Draft:
        """Load the draft. Raises NotFound before `ring create`, or Corrupt."""
        self._reset_if_outdated()
        path = self.directory / DRAFT_NAME
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            raise self._no_ring() from None
        return decode_draft(data, str(path))

    def _no_ring(self) -> NotFound:
        text = (
            f"there is no ring in {self.directory}: run `ringstack up` to create a cloud and "
            "its ring"
        )
        return NotFound("NoRing", text)

    def write_draft(self, draft: Draft) -> None:
        """Durably replace the draft."""
        self._reset_if_outdated()
        self.directory.mkdir(parents=True, exist_ok=True)
        write_durably(self.directory / DRAFT_NAME, encode_draft(draft), FILE_MODE)
        self.track_built_epochs()

    def goal(self) -> Goal | None:
        """Load the current goal, or None if no change is in progress.

        Raises Corrupt for an invalid file.
        """
        self._reset_if_outdated()
        path = self.directory / GOAL_NAME
        try:
            return decode_goal(path.read_bytes(), str(path))
        except FileNotFoundError:
            return None

    def write_goal(self, goal: Goal) -> None:
        """Durably store a new goal."""
        self._reset_if_outdated()
        write_durably(self.directory / GOAL_NAME, encode_goal(goal), FILE_MODE)

    def end_goal(self) -> None:
        """Delete the goal after it was reached or abandoned."""
        (self.directory / GOAL_NAME).unlink(missing_ok=True)

    def throttle(self) -> Throttle:
        """Load the data movement throttle. Raises Corrupt for an invalid file."""
        path = self.directory / THROTTLE_NAME
        try:
            return decode_throttle(path.read_bytes(), str(path))
        except FileNotFoundError:
            return Throttle()

    def write_throttle(self, throttle: Throttle) -> None:
        """Durably store the data movement throttle."""
        write_durably(self.directory / THROTTLE_NAME, encode_throttle(throttle), FILE_MODE)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the ring's exclusive writer lock.

        Raises:
            Conflict: Another writer holds the lock.
            NotFound: The directory does not exist.
        """
        if not self.directory.is_dir():
            raise self._no_ring()
        with (self.directory / LOCK_NAME).open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Conflict(
                    "RingLocked", "another command is changing this ring; try again"
                ) from None
            yield


def local_devices(installation: Installation) -> tuple[Device, ...]:
    """Return this node's devices from its newest ring epoch."""
    epoch = RingStore(installation.ring).current()
    return () if epoch is None else devices_of(epoch.devices, installation.config().node)


def load_epoch(path: Path) -> Epoch:
    """Map and verify a ring file. Raises NotFound, or Corrupt with the file name."""
    try:
        with path.open("rb") as file:
            data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    except FileNotFoundError:
        raise NotFound("NoEpoch", f"{path} does not exist") from None
    except ValueError as error:
        raise Corrupt("CorruptRing", f"{path}: empty") from error
    return decode_epoch(memoryview(data), str(path))

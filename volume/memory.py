"""In-memory executable specification of `volume.contract.Volumes`.

Blocks are kept in dictionaries, with no faults, crashes or persistence. It returns the same results
as the store implementation, without delay. The contract suite uses it as the model, and service
tests use it as their backend.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from itertools import pairwise
from typing import NamedTuple

from core.errors import Conflict, NotFound, Refused
from volume.contract import (
    BLOCK_BYTES,
    Extent,
    Fenced,
    Journal,
    Overtaken,
    SnapshotInfo,
    VolumeInfo,
    WriteAcceptance,
    WriteCallback,
)
from volume.format.naming import check_id, check_range, check_size

ZEROS = bytes(BLOCK_BYTES)


class Image(NamedTuple):
    """Volume content at one log position.

    `blocks` holds the data, and `touched` the position at which each block was last written or
    zeroed.
    """

    size: int
    position: int
    blocks: dict[int, bytes]
    touched: dict[int, int]

    def copy(self) -> Image:
        """Return an independent, mutable copy."""
        return Image(self.size, self.position, dict(self.blocks), dict(self.touched))


class Pin(NamedTuple):
    """A snapshot's description and content."""

    info: SnapshotInfo
    image: Image


class MemoryVolume:
    """The state of one in-memory volume."""

    def __init__(
        self,
        volume_id: str,
        image: Image,
        created_us: int,
        *,
        policy: str,
        encrypted: bool,
        retention_s: int,
        origin: tuple[str, str] | None = None,
    ) -> None:
        self.id = volume_id
        self.image = image
        self.created_us = created_us
        self.first_size = image.size
        self.policy = policy
        self.encrypted = encrypted
        self.retention_s = retention_s
        self.service = ""  # The service that created the volume.
        self.origin = origin  # Source volume and snapshot of a clone.
        self.parent = None if origin is None else origin[0]
        self.first_position = image.position
        self.attachment = 0
        self.owner = ""
        self.pins: dict[str, Pin] = {}
        # Pairs of time and image, kept for the retention window.
        self.past: list[tuple[int, Image]] = []
        self.history_start_us = created_us
        self.history_limit_bytes: int | None = None

    def info(self) -> VolumeInfo:
        """Return the volume's description."""
        written = [at for at in self.image.touched.values() if at > self.first_position]
        return VolumeInfo(
            self.id,
            self.image.size,
            self.created_us,
            self.image.position,
            len(written) * BLOCK_BYTES,
            self.policy,
            self.parent,
            self.encrypted,
            self.retention_s,
            tuple(pin.info for pin in self.pins.values()),
            self.owner,
            f"writer-{self.attachment}",
            self.service,
            self.trim_history(),
            self.history_start_us,
            self.history_limit_bytes,
        )

    def trim_history(self) -> int:
        """Drop the oldest images beyond the limit, and return the bytes that the others add."""
        images = [*(image for _, image in self.past), self.image]
        sizes = [
            BLOCK_BYTES * sum(new.touched.get(block) != old.touched[block] for block in old.blocks)
            for old, new in pairwise(images)
        ]
        while self.history_limit_bytes is not None and sum(sizes) > self.history_limit_bytes:
            self.history_start_us = self.past.pop(0)[0]
            del sizes[0]
        return sum(sizes)

    def check_writer(self, after: str) -> None:
        """Raise Overtaken if the expected writer ID, `after`, is set and is not the current ID."""
        if after and after != self.info().writer:
            raise Overtaken(self.id)

    def advance(self, now_us: int) -> None:
        """Advance to the next log position before a change."""
        if self.retention_s:
            self.past.append((now_us, self.image.copy()))
        self.image = self.image._replace(position=self.image.position + 1)

    def resize(self, size: int) -> None:
        """Grow the volume. A smaller size raises Conflict("Shrink")."""
        check_size(size)
        if size < self.image.size:
            raise Conflict(
                "Shrink",
                f"volume {self.id} cannot shrink below its current size of {self.image.size} bytes",
            )
        self.image = self.image._replace(size=size)


class MemoryDisk:
    """An in-memory attachment, or a read-only view of an image."""

    def __init__(
        self, volume: MemoryVolume, clock: Callable[[], int], image: Image | None = None
    ) -> None:
        self._volume = volume
        self._clock = clock
        self._fixed = image
        if image is None:
            volume.attachment += 1
        self._attachment = volume.attachment
        self._journal: Journal | None = None

    @property
    def _image(self) -> Image:
        return self._volume.image if self._fixed is None else self._fixed

    @property
    def size(self) -> int:
        return self._image.size

    @property
    def read_only(self) -> bool:
        return self._fixed is not None

    def _check_writable(self) -> None:
        if self.read_only:
            raise Refused("ReadOnly", "a read-only view of a volume cannot be written")
        self.check()

    def check(self) -> None:
        if self._attachment != self._volume.attachment and not self.read_only:
            raise Fenced(self._volume.id)

    def journal_to(self, journal: Journal) -> None:
        self._journal = journal

    def holds(self, entry: str) -> bool:
        """Return False, because the model has no log entries."""
        del entry
        return False

    async def read(self, offset: int, length: int) -> bytes:
        self.check()
        check_range(self.size, offset, length)
        first, last = offset // BLOCK_BYTES, -(-(offset + length) // BLOCK_BYTES)
        blocks = self._image.blocks
        data = b"".join([blocks.get(block, ZEROS) for block in range(first, last)])
        skip = offset - first * BLOCK_BYTES
        return data[skip : skip + length]

    async def write(self, offset: int, data: bytes | memoryview, *, durable: bool = False) -> None:
        del durable
        self._apply_write(offset, data)

    def try_write(
        self, offset: int, data: bytes | memoryview, on_done: WriteCallback
    ) -> WriteAcceptance:
        del on_done
        self._apply_write(offset, data)
        return WriteAcceptance.YES

    def _apply_write(self, offset: int, data: bytes | memoryview) -> None:
        self._check_writable()
        check_range(self.size, offset, len(data))
        if data:
            self._volume.advance(self._clock())
            self._put(offset, bytes(data))
            self._journal_change(offset, len(data), data)

    def _journal_change(self, offset: int, length: int, data: bytes | memoryview | None) -> None:
        if self._journal is not None:
            self._journal.change(offset, length, data)

    def _put(self, offset: int, data: bytes) -> None:
        image, end = self._image, offset + len(data)
        for block in range(offset // BLOCK_BYTES, -(-end // BLOCK_BYTES)):
            start = block * BLOCK_BYTES
            low, high = max(start, offset), min(start + BLOCK_BYTES, end)
            old = image.blocks.get(block, ZEROS)
            piece = data[low - offset : high - offset]
            image.blocks[block] = old[: low - start] + piece + old[high - start :]
            image.touched[block] = image.position

    async def zero(
        self, offset: int, length: int, *, durable: bool = False, allocate: bool = False
    ) -> None:
        del durable, allocate
        self._check_writable()
        check_range(self.size, offset, length)
        if not length:
            return
        self._volume.advance(self._clock())
        self._journal_change(offset, length, None)
        image, end = self._image, offset + length
        first = -(-offset // BLOCK_BYTES)
        last = -(-end // BLOCK_BYTES) if end == self.size else end // BLOCK_BYTES
        if first > last or first * BLOCK_BYTES > end:
            self._put(offset, bytes(length))
            return
        self._put(offset, bytes(first * BLOCK_BYTES - offset))
        for block in range(first, last):
            image.blocks.pop(block, None)
            image.touched[block] = image.position
        tail = last * BLOCK_BYTES
        if tail < end:
            self._put(tail, bytes(end - tail))

    async def flush(self) -> int:
        if not self.read_only:
            self._check_writable()
        return self._image.position

    def flushed(self) -> bool:
        if not self.read_only:
            self._check_writable()
        return True

    def is_hole(self, offset: int, length: int) -> bool:
        check_range(self.size, offset, length)
        blocks = range(offset // BLOCK_BYTES, -(-(offset + length) // BLOCK_BYTES))
        return self._image.blocks.keys().isdisjoint(blocks)

    async def extents(self, offset: int, length: int) -> list[Extent]:
        return self._runs(offset, length, self._image.blocks.__contains__)

    async def changed(self, since: int, offset: int, length: int) -> list[Extent]:
        touched = self._image.touched
        return self._runs(offset, length, lambda block: touched.get(block, 0) > since)

    def _runs(self, offset: int, length: int, holds: Callable[[int], bool]) -> list[Extent]:
        check_range(self.size, offset, length)
        end = offset + length
        runs: list[Extent] = []
        matching = sorted({block for block in self._image.touched if holds(block)})
        at = offset
        for block in matching:
            low, high = max(block * BLOCK_BYTES, at), min((block + 1) * BLOCK_BYTES, end)
            if low >= high:
                continue
            if low > at:
                runs.append(Extent(at, low - at, data=False))
            if runs and runs[-1].data and runs[-1].offset + runs[-1].length == low:
                runs[-1] = runs[-1]._replace(length=runs[-1].length + high - low)
            else:
                runs.append(Extent(low, high - low, data=True))
            at = high
        if at < end:
            runs.append(Extent(at, end - at, data=False))
        return runs

    async def resize(self, size: int) -> None:
        self._check_writable()
        self._volume.resize(size)

    async def close(self) -> None:
        await self.flush()

    def abandon(self) -> None:
        self._attachment = 0


class MemoryVolumes:
    """The in-memory volumes visible to one service. `clock` returns microseconds."""

    def __init__(
        self, clock: Callable[[], int], *, policy: str = "replicated-3", service: str = ""
    ) -> None:
        self._clock = clock
        self._policy = policy
        self._service = service
        self._volumes: dict[str, MemoryVolume] = {}

    def for_service(self, service: str) -> MemoryVolumes:
        """Return a view that owns the volumes it creates and hides those of others."""
        view = MemoryVolumes(self._clock, policy=self._policy, service=service)
        view._volumes = self._volumes
        return view

    def _is_visible(self, volume: MemoryVolume, of: str = "") -> bool:
        service = of or self._service
        return not service or volume.service in {"", service}

    def _volume(self, volume_id: str, of: str = "") -> MemoryVolume:
        check_id(volume_id)
        volume = self._volumes.get(volume_id)
        if volume is None or not self._is_visible(volume, of):
            raise NotFound("NoSuchVolume", f"there is no volume {volume_id}")
        return volume

    def _pin(self, volume_id: str, snapshot_id: str, of: str = "") -> Pin:
        check_id(snapshot_id)
        pin = self._volume(volume_id, of).pins.get(snapshot_id)
        if pin is None:
            raise NotFound("NoSuchSnapshot", f"volume {volume_id} has no snapshot {snapshot_id}")
        return pin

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
        old = self._volumes.get(volume_id)
        if old is not None:
            same = (old.first_size, old.encrypted, old.origin) == (size, encrypted, None)
            if not same or not self._is_visible(old) or policy not in {None, old.policy}:
                raise Conflict(
                    "VolumeExists", f"a different volume with ID {volume_id} already exists"
                )
            return old.info()
        self._volumes[volume_id] = volume = MemoryVolume(
            volume_id,
            Image(size, 0, {}, {}),
            self._clock(),
            policy=policy or self._policy,
            encrypted=encrypted,
            retention_s=retention_s,
        )
        volume.service = self._service
        return volume.info()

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
        old = self._volumes.get(volume_id)
        if old is not None:
            same = old.origin == (source_id, snapshot_id) and size in {None, old.first_size}
            if not same or not self._is_visible(old):
                raise Conflict(
                    "VolumeExists", f"a different volume with ID {volume_id} already exists"
                )
            return old.info()
        source, pin = self._volume(source_id, of), self._pin(source_id, snapshot_id, of)
        image = pin.image.copy()
        if size is not None:
            check_size(size)
            if size < image.size:
                raise Conflict(
                    "Shrink", f"the clone cannot be smaller than the snapshot ({image.size} bytes)"
                )
            image = image._replace(size=size)
        self._volumes[volume_id] = volume = MemoryVolume(
            volume_id,
            image,
            self._clock(),
            policy=policy or source.policy,
            encrypted=source.encrypted,
            retention_s=retention_s,
            origin=(source_id, snapshot_id),
        )
        volume.service = self._service
        return volume.info()

    async def describe(self, volume_id: str, *, of: str = "") -> VolumeInfo:
        return self._volume(volume_id, of).info()

    async def limit_history(self, volume_id: str, limit_bytes: int | None) -> VolumeInfo:
        volume = self._volume(volume_id)
        volume.history_limit_bytes = limit_bytes
        return volume.info()

    async def list_all(self) -> list[VolumeInfo]:
        return [
            volume.info() for _, volume in sorted(self._volumes.items()) if self._is_visible(volume)
        ]

    async def delete(self, volume_id: str, after: str = "") -> None:
        volume = self._volume(volume_id)
        volume.check_writer(after)
        if volume.pins:
            raise Conflict("HasSnapshots", f"volume {volume_id} has snapshots")
        volume.attachment += 1
        del self._volumes[volume_id]

    async def resize(self, volume_id: str, size: int) -> VolumeInfo:
        volume = self._volume(volume_id)
        volume.resize(size)
        return volume.info()

    async def snapshot(
        self, volume_id: str, snapshot_id: str, *, time_us: int | None = None
    ) -> SnapshotInfo:
        check_id(snapshot_id)
        volume = self._volume(volume_id)
        if snapshot_id not in volume.pins:
            image = volume.image.copy() if time_us is None else self._image_at(volume, time_us)
            taken_us = self._clock() if time_us is None else time_us
            info = SnapshotInfo(snapshot_id, image.position, image.size, taken_us)
            volume.pins[snapshot_id] = Pin(info, image)
        return volume.pins[snapshot_id].info

    async def drop_snapshot(self, volume_id: str, snapshot_id: str) -> None:
        check_id(snapshot_id)
        self._volume(volume_id).pins.pop(snapshot_id, None)

    async def revert(
        self, volume_id: str, snapshot_id: str, after: str = "", owner: str = ""
    ) -> None:
        volume, pin = self._volume(volume_id), self._pin(volume_id, snapshot_id)
        volume.check_writer(after)
        volume.attachment += 1
        volume.owner = owner
        position = volume.image.position + 1
        volume.image = pin.image.copy()._replace(position=position)

    async def flatten(self, volume_id: str) -> None:
        self._volume(volume_id).parent = None

    async def attach(self, volume_id: str, owner: str, after: str = "") -> MemoryDisk:
        volume = self._volume(volume_id)
        volume.check_writer(after)
        volume.owner = owner
        volume.service = volume.service or self._service
        return MemoryDisk(volume, self._clock)

    async def view(
        self,
        volume_id: str,
        *,
        snapshot_id: str | None = None,
        time_us: int | None = None,
        of: str = "",
    ) -> MemoryDisk:
        volume = self._volume(volume_id, of if snapshot_id is not None else "")
        image = volume.image.copy()
        if snapshot_id is not None:
            image = self._pin(volume_id, snapshot_id, of).image
        elif time_us is not None:
            image = self._image_at(volume, time_us)
        return MemoryDisk(volume, self._clock, image)

    def _image_at(self, volume: MemoryVolume, time_us: int) -> Image:
        """Return a volume's image at `time_us`, or raise Refused("OutOfRange")."""
        volume.trim_history()
        if time_us < max(volume.history_start_us, self._clock() - volume.retention_s * 1_000_000):
            raise Refused("OutOfRange", "the requested time is outside the retention window")
        return next((past for at, past in volume.past if at > time_us), volume.image).copy()

    async def changes(
        self, volume_id: str, from_snapshot: str | None, to_snapshot: str
    ) -> AsyncIterator[Extent]:
        pin = self._pin(volume_id, to_snapshot)
        base = Image(0, 0, {}, {})
        if from_snapshot is not None:
            base = self._pin(volume_id, from_snapshot).image
        image = pin.image
        run: Extent | None = None
        for block in sorted(image.touched.keys() | base.touched.keys()):
            if image.touched.get(block) == base.touched.get(block):
                continue
            start = block * BLOCK_BYTES
            length = min(BLOCK_BYTES, image.size - start)
            data = block in image.blocks
            if run is not None and (run.offset + run.length, run.data) == (start, data):
                run = run._replace(length=run.length + length)
                continue
            if run is not None:
                yield run
            run = Extent(start, length, data)
        if run is not None:
            yield run

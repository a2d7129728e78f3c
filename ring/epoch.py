"""Ring epoch: an immutable, numbered mapping from keys to partitions to devices. Pure.

All processes agree on an `Epoch`. It gives a key's partition, primary devices and handoffs. Each
distinct width has one placement table, shared by policies of that width. The register index uses
the table of width `index_replicas`.

A placement change takes two epochs. The *joint* epoch already has the new tables, and a moving
index range needs agreement from both its old and new replica sets. The following *stable* epoch has
only the new set, or the old set if the change was reverted. `since` holds the epoch in which each
partition's index replicas last changed, which is the config part of every ballot. `sources` holds
the origin of each moved replica, because its blobs may still be there. If a table grows by a
replica, the old set is the new set without it. Devices in `lost` no longer count as members.

Tables are flat buffers of unsigned 16-bit positions in `devices`, partition by partition, so they
can be views into a mapped file. This module is on the data path and needs no numpy.
"""

from __future__ import annotations

import dataclasses
from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import compress, count, islice
from typing import NamedTuple

import xxhash

from core.errors import NotFound, Refused
from ring.device import Device, check_devices, readdressed
from ring.policy import Policy, check_policies
from ring.settings import Settings

NUMBER_MAX = 2**24 - 1  # The epoch number is part of every ballot.
CACHED_PARTITIONS_MAX = 65_536  # Per width. A full cache is cleared.

_hash64 = xxhash.xxh3_64_intdigest


class Sources(NamedTuple):
    """Origins of the replicas that the last change moved in one table.

    The parallel columns are sorted by partition, with at most one row per partition. They hold the
    partition (32-bit), the replica (16-bit) and the device's position in the epoch's list (16-bit).
    """

    partitions: memoryview
    replicas: memoryview
    positions: memoryview


class Source(NamedTuple):
    """The device from which one replica of a partition was moved or copied.

    `stays` is True if the partition gained a replica, so that `device` also retains its own copy.
    """

    replica: int
    device: Device
    stays: bool


class Epoch:
    """Numbered ring.

    All fields are read-only, and lookups modify only a cache.

    Table contents are trusted, because they come from the builder or from a file with a verified
    checksum.

    Raises:
        Refused: "InvalidEpoch" if the arguments are inconsistent.
    """

    __slots__ = (
        "_cache",
        "_seed",
        "_shift",
        "_topology",
        "aborted",
        "devices",
        "encoded",
        "joint",
        "lost",
        "number",
        "policies",
        "settings",
        "since",
        "sources",
        "tables",
    )

    def __init__(  # noqa: PLR0913  (one argument per stored field)
        self,
        number: int,
        settings: Settings,
        *,
        devices: tuple[Device, ...],
        policies: tuple[Policy, ...],
        tables: Mapping[int, memoryview],
        since: memoryview | None = None,
        sources: Mapping[int, Sources] | None = None,
        joint: bool = False,
        aborted: bool = False,
        lost: frozenset[int] = frozenset(),
    ) -> None:
        self.number = number
        self.settings = settings
        self.devices = devices
        self.policies = policies
        self.tables = dict(tables)
        if since is None:
            since = memoryview(array("I", [number]) * settings.part_count).toreadonly()
        self.since = since
        self.sources = dict(sources or {})
        self.joint = joint
        self.aborted = aborted
        self.lost = lost
        # Contents of the file that this epoch was decoded from.
        self.encoded: memoryview | None = None
        _check(self)
        self._seed = settings.seed
        self._shift = 64 - settings.part_power
        self._cache: dict[int, dict[int, tuple[Device, ...]]] = {width: {} for width in tables}
        self._topology: _Topology | None = None

    @property
    def part_count(self) -> int:
        """Number of partitions in each table."""
        return self.settings.part_count

    @property
    def index_replicas(self) -> int:
        """Number of devices that store each range of the metadata index."""
        return self.settings.index_replicas

    def partition(self, key: bytes) -> int:
        """Return a key's partition: the top `part_power` bits of its seeded xxh3-64 hash."""
        return _hash64(key, self._seed) >> self._shift

    def primaries(self, partition: int, width: int) -> tuple[Device, ...]:
        """Return a partition's `width` distinct devices, in replica or fragment order.

        An operation that began before the replica count changed may pass a width that no longer has
        a table. If the count was raised, the result is the first `width` devices of the wider
        table, which hold the original replicas. If the increase was reverted, the result may have
        fewer than `width` devices.

        Raises:
            NotFound: "UnknownWidth" if no table can serve the width.
        """
        try:
            cache = self._cache[width]
        except KeyError:
            return self.primaries(partition, self._table_for(width))[:width]
        cached = cache.get(partition)
        return self._read(partition, width) if cached is None else cached

    def _table_for(self, width: int) -> int:
        """Return the smallest table width that is at least `width`.

        If all tables are narrower, raise NotFound. After a reverted change, return the largest
        table width instead of raising.
        """
        wider = [table_width for table_width in self.tables if table_width >= width]
        if not wider and not self.aborted:
            raise NotFound("UnknownWidth", f"the ring has no table of width {width}")
        return min(wider, default=max(self.tables))

    def _read(self, partition: int, width: int) -> tuple[Device, ...]:
        if not 0 <= partition < self.part_count:
            raise Refused("InvalidPartition", f"partition {partition} is not in the ring")
        cache = self._cache[width]
        if len(cache) >= CACHED_PARTITIONS_MAX:
            cache.clear()
        row = self.tables[width][partition * width : partition * width + width]
        primaries = cache[partition] = tuple([self.devices[position] for position in row])
        return primaries

    def source(self, partition: int, width: int) -> Source | None:
        """Return the origin of the partition's replica that last moved, or None."""
        rows = self.sources.get(width)
        if rows is None:
            return None
        row = bisect_left(rows.partitions, partition)
        if row == len(rows.partitions) or rows.partitions[row] != partition:
            return None
        device = self.devices[rows.positions[row]]
        return Source(rows.replicas[row], device, device in self.primaries(partition, width))

    def index_sets(self, partition: int) -> tuple[tuple[Device, ...], ...]:
        """Return the replica sets whose majorities must accept a change to a partition's index.

        The result is (new, old) for a partition that moves in a joint epoch, and otherwise a single
        set. If all devices of a set were lost, the partition's ranges start again empty.
        """
        new = self.primaries(partition, self.index_replicas)
        if not (self.joint or self.lost):
            return (new,)
        source = self.source(partition, self.index_replicas) if self.joint else None
        if source is None:
            return (self._surviving(new),)
        left = () if source.stays else (source.device,)
        old = self._surviving((*new[: source.replica], *left, *new[source.replica + 1 :]))
        return (self._surviving(new), old) if old else (self._surviving(new),)

    def index_partitions_of(self, device_id: int) -> set[int]:
        """Return the partitions in which a device is, or has just been, an index replica."""
        ids = [device.id for device in self.devices]
        if device_id not in ids:
            return set()
        is_device, width = ids.index(device_id).__eq__, self.index_replicas
        offsets = compress(count(), map(is_device, self.tables[width]))
        partitions = {offset // width for offset in offsets}
        rows = self.sources.get(width)
        if rows is not None:
            partitions.update(compress(rows.partitions, map(is_device, rows.positions)))
        return partitions

    def index_groups(self) -> list[list[int]]:
        """Return all partitions, grouped so that those in one group have the same `index_sets`."""
        width = self.index_replicas
        table, rows = self.tables[width], self.sources.get(width)
        origins: list[object] = [None] * self.part_count
        if rows is not None and self.joint:
            for partition, replica, position in zip(*rows, strict=True):
                origins[partition] = replica, position
        groups: dict[object, list[int]] = defaultdict(list)
        columns = (table[replica::width] for replica in range(width))
        for partition, key in enumerate(zip(origins, *columns, strict=True)):
            groups[key].append(partition)
        return list(groups.values())

    def _surviving(self, members: tuple[Device, ...]) -> tuple[Device, ...]:
        return tuple(device for device in members if device.id not in self.lost)

    def count_without_majority(self, lost: Collection[int], doubtful: Collection[int] = ()) -> int:
        """Count the partitions that lose their index majority if `lost` never returns.

        Devices in `doubtful` cannot vote until they have caught up from the other replicas.
        """
        missing = {*lost, *doubtful}
        return sum(
            len(partitions)
            for partitions in self.index_groups()
            if any(
                any(device.id in lost for device in members)
                and sum(device.id in missing for device in members) * 2 >= len(members)
                for members in self.index_sets(partitions[0])
            )
        )

    def with_lost_devices(self, lost: Collection[int]) -> Epoch:
        """Return the next stable epoch, in which the `lost` devices no longer vote.

        Data held only by those devices is lost, even if it is the newest record of a name. A change
        in progress is reverted.
        """
        base = self.reverted() if self.joint else self
        ids = base.lost | set(lost)
        since = array("I", base.since)
        for partition in range(self.part_count):
            members = base.primaries(partition, base.index_replicas)
            if any(device.id in ids for device in members):
                since[partition] = self.number + 1
        return Epoch(
            self.number + 1,
            base.settings,
            devices=base.devices,
            policies=base.policies,
            tables=base.tables,
            since=memoryview(since).toreadonly(),
            sources=_sources_excluding(base, ids),
            # Regardless of the last change, no device may discard its data.
            aborted=True,
            lost=frozenset(ids & {device.id for device in base.devices}),
        )

    def readdressed(self, addresses: Mapping[int, str]) -> Epoch:
        """Return the next stable epoch with only device addresses changed.

        `addresses` is keyed by device ID. Raises Refused if this epoch is joint.
        """
        return self.with_devices(readdressed(self.devices, addresses))

    def with_devices(self, devices: tuple[Device, ...]) -> Epoch:
        """Return the next stable epoch with updated descriptions of the same devices.

        Placement is unchanged. Raises Refused if this epoch is joint.
        """
        _require(not self.joint, f"epoch {self.number} has a ring change in progress")
        return Epoch(
            self.number + 1,
            self.settings,
            devices=devices,
            policies=self.policies,
            tables=self.tables,
            since=self.since,
            sources=self.sources,
            aborted=self.aborted,
            lost=self.lost,
        )

    def settled(self) -> Epoch:
        """Return the stable epoch that completes this joint epoch.

        Raises Refused if this epoch is stable.
        """
        _require(self.joint, f"epoch {self.number} is stable")
        since = array("I", self.since)
        rows = self.sources.get(self.index_replicas)
        for partition in () if rows is None else rows.partitions:
            since[partition] = self.number + 1
        return Epoch(
            self.number + 1,
            self.settings,
            devices=self.devices,
            policies=self.policies,
            tables=self.tables,
            since=memoryview(since).toreadonly(),
            sources=self.sources,
            lost=self.lost,
        )

    def reverted(self) -> Epoch:
        """Return the stable epoch that reverts this joint epoch to the old replicas.

        This is safe because a majority of the old replicas accepted every decision made while
        joint. Raises Refused if this epoch is stable.
        """
        _require(self.joint, f"epoch {self.number} is stable")
        since = array("I", self.since)
        tables: dict[int, memoryview] = {}
        sources: dict[int, Sources] = {}
        for width, table in self.tables.items():
            rows = self.sources.get(width)
            if rows is None:
                tables[width] = table
                continue
            if self.has_grown(width):
                continue
            old, came_from = array("H", table), array("H")
            for partition, replica, position in zip(*rows, strict=True):
                offset = partition * width + replica
                came_from.append(old[offset])
                old[offset] = position
                if width == self.index_replicas:
                    since[partition] = self.number + 1
            tables[width] = memoryview(old).toreadonly()
            sources[width] = rows._replace(positions=memoryview(came_from).toreadonly())
        for width in filter(self.has_grown, self.tables):
            tables.setdefault(width - 1, self._without_last(width))
        settings = self.settings
        if self.has_grown(self.index_replicas):
            settings = dataclasses.replace(settings, index_replicas=self.index_replicas - 1)
            since = array("I", [self.number + 1]) * self.part_count
        policies = tuple(
            dataclasses.replace(policy, replicas=policy.replicas - 1)
            if self.has_grown(policy.width)
            else policy
            for policy in self.policies
        )
        return Epoch(
            self.number + 1,
            settings,
            devices=self.devices,
            policies=policies,
            tables=tables,
            since=memoryview(since).toreadonly(),
            sources=sources,
            aborted=True,
            lost=self.lost,
        )

    def has_grown(self, width: int) -> bool:
        """Return True if the last change added a replica to every partition of a table."""
        rows = self.sources.get(width)
        if rows is None or len(rows.partitions) != self.part_count:
            return False
        source = self.source(0, width)
        return source is not None and source.stays

    def _without_last(self, width: int) -> memoryview:
        """Return a table without the last replica of each partition."""
        narrower = array("H", self.tables[width])
        del narrower[width - 1 :: width]
        return memoryview(narrower).toreadonly()

    def handoffs(self, partition: int, width: int) -> Iterator[Device]:
        """Yield a partition's handoff devices in a fixed order, the most distant first.

        The device that a replica has just left comes first. All other devices of positive weight
        follow: those in regions unused by primaries and earlier handoffs, then in unused zones,
        then on unused nodes, then the rest.

        Within each group, candidates come from the partitions after a pseudorandom starting point,
        so devices appear in proportion to their share.
        """
        primaries = self.primaries(partition, width)
        if self._topology is None:
            self._topology = _Topology.of(self.devices)
        source = self.source(partition, width)
        if source is not None and source.device not in primaries:
            yield source.device
            primaries = (*primaries, source.device)
        yield from _walk(
            self, partition, self._table_for(width), spread=self._topology, primaries=primaries
        )

    def device(self, device_id: int) -> Device:
        """Return the device with this ID, or raise NotFound("UnknownDevice")."""
        for device in self.devices:
            if device.id == device_id:
                return device
        raise NotFound("UnknownDevice", f"the ring has no device {device_id}")

    def policy(self, name: str) -> Policy:
        """Return the policy with this name or alias, ignoring case.

        Raises:
            NotFound: "UnknownPolicy" if no policy matches.
        """
        lowercase_name = name.lower()
        for policy in self.policies:
            if lowercase_name in (policy.name.lower(), *map(str.lower, policy.aliases)):
                return policy
        raise NotFound("UnknownPolicy", f"the ring has no policy {name}")

    @property
    def default_policy(self) -> Policy:
        """Policy for containers that do not specify one."""
        return next(policy for policy in self.policies if policy.is_default)


def _sources_excluding(epoch: Epoch, lost: Collection[int]) -> dict[int, Sources]:
    """Return the origins of the epoch's moved replicas, omitting origins on `lost` devices."""
    sources: dict[int, Sources] = {}
    for width, rows in epoch.sources.items():
        left = [row for row in zip(*rows, strict=True) if epoch.devices[row[2]].id not in lost]
        columns = (array(code, [row[n] for row in left]) for n, code in enumerate("IHH"))
        if left:
            sources[width] = Sources(*(memoryview(column).toreadonly() for column in columns))
    return sources


@dataclass(frozen=True, slots=True)
class Location:
    """Placement of one key: its partition, ordered primaries and first handoffs."""

    partition: int
    primaries: tuple[Device, ...]
    handoffs: tuple[Device, ...]


def locate_key(epoch: Epoch, key: bytes, width: int) -> Location:
    """Return a key's placement for one width, with as many handoffs as primaries."""
    partition = epoch.partition(key)
    handoffs = tuple(islice(epoch.handoffs(partition, width), width))
    return Location(partition, epoch.primaries(partition, width), handoffs)


def account_range_id(name: str) -> bytes:
    """Return the 16-byte ID of an account's index range, derived only from its name."""
    return xxhash.xxh3_128_digest(b"account\x00" + name.encode())


Domain = tuple[int | str, ...]


@dataclass(frozen=True, slots=True)
class _Topology:
    """Usable devices and the number of regions, zones and nodes that they span."""

    usable: frozenset[int]
    domain_counts: tuple[int, int, int]

    @classmethod
    def of(cls, devices: tuple[Device, ...]) -> _Topology:
        usable = [device for device in devices if device.weight > 0]
        counts = [len({_domains(device)[level] for device in usable}) for level in range(3)]
        return cls(frozenset(device.id for device in usable), (counts[0], counts[1], counts[2]))


def _domains(device: Device) -> tuple[Domain, Domain, Domain]:
    region, zone, node = device.region, device.zone, device.node
    return (region,), (region, zone), (region, zone, node)


def _walk(
    epoch: Epoch, partition: int, width: int, *, spread: _Topology, primaries: tuple[Device, ...]
) -> Iterator[Device]:
    used_ids = {device.id for device in primaries}
    used: tuple[set[Domain], ...] = (set(), set(), set())
    for device in primaries:
        if device.id in spread.usable:
            _mark_domains_used(used, device)
    for level, domain_count in enumerate(spread.domain_counts):
        if len(used[level]) >= domain_count:
            continue
        for device in _candidates(epoch, partition, width):
            if (
                device.id in used_ids
                or device.weight == 0
                or _domains(device)[level] in used[level]
            ):
                continue
            used_ids.add(device.id)
            _mark_domains_used(used, device)
            yield device
            if len(used[level]) >= domain_count:
                break
    missing = len(spread.usable - used_ids)
    for device in _candidates(epoch, partition, width) if missing else ():
        if device.id in used_ids or device.weight == 0:
            continue
        used_ids.add(device.id)
        yield device
        missing -= 1
        if not missing:
            return


def _mark_domains_used(used: tuple[set[Domain], ...], device: Device) -> None:
    for domains, domain in zip(used, _domains(device), strict=True):
        domains.add(domain)


def _candidates(epoch: Epoch, partition: int, width: int) -> Iterator[Device]:
    """Yield the devices of all partitions from a pseudorandom start, then all devices."""
    mask = epoch.part_count - 1
    start = _hash64(partition.to_bytes(4, "big"), epoch.settings.seed)
    table, devices = epoch.tables[width], epoch.devices
    for step in range(epoch.part_count):
        first = ((start + step) & mask) * width
        for position in table[first : first + width]:
            yield devices[position]
    yield from devices


def _check(epoch: Epoch) -> None:
    """Validate an epoch's numbers and table sizes.

    Each width in use must have exactly one table.
    """
    _require(
        0 < epoch.number <= NUMBER_MAX,
        f"epoch number {epoch.number} must be between 1 and {NUMBER_MAX}",
    )
    check_devices(epoch.devices)
    check_policies(epoch.policies)
    ids = [device.id for device in epoch.devices]
    _require(ids == sorted(ids), "the devices are not sorted by id")
    widths = {epoch.settings.index_replicas, *(policy.width for policy in epoch.policies)}
    _require(set(epoch.tables) == widths, f"tables {sorted(epoch.tables)}, not {sorted(widths)}")
    for width, table in epoch.tables.items():
        size = epoch.part_count * width
        _require(
            table.format == "H" and len(table) == size,
            f"the table of width {width} must contain {size} 16-bit numbers",
        )
    _require(
        epoch.since.format == "I" and len(epoch.since) == epoch.part_count,
        f"expected {epoch.part_count} 32-bit epoch numbers, one per partition",
    )
    for width, rows in epoch.sources.items():
        _require(
            width in widths, f"moved replicas are listed for width {width}, which has no table"
        )
        _require(
            len(rows.partitions) == len(rows.replicas) == len(rows.positions),
            "the columns of moved replicas differ in length",
        )


def _require(condition: bool, message: str) -> None:  # noqa: FBT001
    if not condition:
        raise Refused("InvalidEpoch", message)

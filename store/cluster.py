"""Placement of keys on devices, and the links to those devices.

Each address has two links, one for registers and listings and one for blobs, so that a small call
never queues behind megabytes of data.

The ring in force is the newest one that this process has received. Every response carries the
sender's epoch number, and the side with the older ring receives the newer one. Ring changes
therefore propagate automatically.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from core.ballot import HybridClock
from core.env import Env
from core.errors import Corrupt
from core.rpc.link import Link
from core.rpc.mtls import Trust
from objectd import wire
from ring.device import Device
from ring.epoch import Epoch
from ring.file import decode_epoch, encode_epoch
from ring.policy import Policy
from store.availability import available_fraction
from store.local_files import SharedFiles
from store.majority import Majority
from store.shared_memory import SharedBufferPool

log = logging.getLogger("ringstack.cluster")

CACHED_MAX = 100_000
EXCHANGE_TIMEOUT_S = 3.0
EPOCH_WAIT_S = 2.0


class Target(NamedTuple):
    """A device and two connections to its node: `bulk` for blobs and `link` for other calls."""

    device: int
    link: Link
    bulk: Link


class Replicas(NamedTuple):
    """The replicas of a range and their majority rule.

    `config` is the ring epoch since which the range has had these replicas. It is part of every
    ballot for the range.
    """

    targets: tuple[Target, ...]
    majority: Majority
    config: int


def ring_address(device: Device) -> str:
    """Return the address of a device's objectd, as recorded in the ring."""
    return device.address


def _monotonic_s() -> float:
    return asyncio.get_running_loop().time()


class Placement:
    """One ring epoch and the links to its devices.

    Lookups stay consistent with each other even if a new ring arrives. An operation that awaits
    between lookups keeps the placement that it started with. A device that has since left the ring
    does not respond.
    """

    def __init__(self, epoch: Epoch, targets: Mapping[int, Target]) -> None:
        self.epoch = epoch
        self.targets = dict(targets)  # By device ID.
        # One device of each objectd process.
        self.processes = list({target.link: target for target in targets.values()}.values())
        self.policies = {policy.id: policy for policy in epoch.policies}
        self._replicas: dict[bytes, Replicas] = {}

    def index_replicas(self, range_id: bytes) -> Replicas:
        """Return the devices that hold a range, in replica order, with their majority rule."""
        replicas = self._replicas.get(range_id)
        if replicas is None:
            partition = self.epoch.partition(range_id)
            replicas = self._compute_replicas(partition, self.epoch.index_sets(partition))
            if len(self._replicas) > CACHED_MAX:
                self._replicas.clear()
            self._replicas[range_id] = replicas
        return replicas

    def _compute_replicas(self, partition: int, sets: Sequence[Sequence[Device]]) -> Replicas:
        ids = list(dict.fromkeys(device.id for members in sets for device in members))
        positions = tuple(tuple(ids.index(device.id) for device in members) for members in sets)
        return Replicas(
            tuple(self.targets[device_id] for device_id in ids),
            Majority(len(ids), positions),
            self.epoch.since[partition],
        )

    def blob_targets(self, blob: bytes, policy: Policy) -> tuple[Target, ...]:
        """Return the primary devices of a blob, in replica or fragment order."""
        devices = self.epoch.primaries(self.epoch.partition(blob), policy.width)
        return tuple([self.targets[device.id] for device in devices])

    def blob_handoffs(self, blob: bytes, policy: Policy) -> Iterator[Target]:
        """Yield the fallback devices of a blob: previous locations first, then handoffs."""
        for device in self.epoch.handoffs(self.epoch.partition(blob), policy.width):
            yield self.targets[device.id]


class Cluster:
    """The ring epoch in force and a pair of links for each address.

    `address_of` may return a shorter route than the ring's, such as the Unix socket of an objectd
    on the same machine. `background` means that no client waits for this instance's calls.
    `is_format_active` returns True if records of a shared format may be written (see
    `core.shared_format`).
    """

    def __init__(
        self,
        env: Env,
        epoch: Epoch,
        key: bytes,
        *,
        address_of: Callable[[Device], str] = ring_address,
        trust: Trust | None = None,
        background: bool = False,
        is_format_active: Callable[[int], bool] = lambda _: True,
    ) -> None:
        self.env = env
        self.is_format_active = is_format_active
        proposer = int.from_bytes(env.random_bytes(4), "big")
        self.clock = HybridClock(env.wall_us, proposer, _monotonic_s)
        self.files = SharedFiles(env)
        self.shared_buffers = SharedBufferPool(env)
        self.generation = 0  # Highest generation reported by any device.
        # When each (device ID, doubt clock) pair was first seen. See `store.repair.resync`.
        self.doubts: dict[tuple[int, int], float] = {}
        self.on_epoch: Callable[[Epoch], None] | None = None
        self.ring_follower: asyncio.Task[None] | None = None  # See `store.connect`.
        self._key = key
        self._address_of = address_of
        self._trust = trust
        self.background = background
        self._started = False
        self._links: dict[str, tuple[Link, Link]] = {}
        self._exchanging: dict[str, asyncio.Task[None]] = {}
        self._epoch_installed = asyncio.Event()
        self.placement = self._activate_epoch(epoch)

    # -- Ring -------------------------------------------------------------------------------------

    def install(self, epoch: Epoch) -> bool:
        """Switch to `epoch`, or return False if it is not newer than the current ring."""
        if epoch.number <= self.epoch.number:
            return False
        log.info("ring epoch %d is now active", epoch.number)
        self.placement = self._activate_epoch(epoch)
        self._epoch_installed.set()
        self._epoch_installed = asyncio.Event()
        if self.on_epoch is not None:
            self.on_epoch(epoch)
        return True

    def _activate_epoch(self, epoch: Epoch) -> Placement:
        """Open links to all devices of `epoch` and close all other links."""
        targets = {device.id: self._target(device) for device in epoch.devices}
        for address in self._links.keys() - {self._address_of(device) for device in epoch.devices}:
            for link in self._links.pop(address):
                link.close()
        for pair in self._links.values():
            for link in pair:
                link.epoch = epoch.number
                if self._started:
                    link.start()
        return Placement(epoch, targets)

    def _target(self, device: Device) -> Target:
        address = self._address_of(device)
        pair = self._links.get(address)
        if pair is None:
            pair = (
                Link(self.env, address, self._key, trust=self._trust),
                Link(self.env, address, self._key, trust=self._trust),
            )
            for link in pair:
                link.on_other_epoch = self._start_ring_exchange
                link.background = self.background
            self._links[address] = pair
        return Target(device.id, *pair)

    def _start_ring_exchange(self, link: Link, number: int) -> None:
        """Send this ring to a peer with an older one, or fetch the peer's newer ring.

        Only one exchange per peer runs at a time.
        """
        if not number or link.address in self._exchanging:
            return
        task = asyncio.get_running_loop().create_task(self._exchange_ring(link, number))
        self._exchanging[link.address] = task
        task.add_done_callback(lambda _: self._exchanging.pop(link.address, None))

    async def _exchange_ring(self, link: Link, number: int) -> None:
        try:
            async with asyncio.timeout(EXCHANGE_TIMEOUT_S):
                if number < self.epoch.number:
                    await link.request(wire.PUSH_RING, 0, b"", encode_epoch(self.epoch))
                    return
                call = wire.encode(wire.RingCall(self.epoch.number))
                frame = await link.request(wire.RING, 0, call)
            if frame.status == wire.OK and len(frame.body):
                self.install(decode_epoch(bytes(frame.body), link.address))
        except TimeoutError:
            log.warning("ring exchange with %s timed out", link.address)
        except Corrupt as error:
            log.error("%s has a ring that cannot be read: %s", link.address, error.message)

    async def wait_for_epoch(self, number: int) -> None:
        """Wait up to `EPOCH_WAIT_S` for epoch `number` to be installed."""
        deadline = asyncio.get_running_loop().time() + EPOCH_WAIT_S
        while self.epoch.number < number:
            remaining_s = deadline - asyncio.get_running_loop().time()
            try:
                async with asyncio.timeout(remaining_s):
                    await self._epoch_installed.wait()
            except TimeoutError:
                return

    def observe_generation(self, generation: int) -> None:
        """Record the highest garbage collection generation seen, to send it with later calls."""
        self.generation = max(self.generation, generation)

    # -- Links ------------------------------------------------------------------------------------

    def start(self) -> None:
        """Begin connecting to every node."""
        self._started = True
        for pair in self._links.values():
            for link in pair:
                link.start()

    async def wait_up(self, timeout_s: float) -> bool:
        """Wait until every node is connected, or return False on timeout."""
        results = await asyncio.gather(
            *(link.wait_up(timeout_s) for pair in self._links.values() for link in pair)
        )
        return all(results)

    def close(self) -> None:
        """Close all links and files."""
        self.files.close()
        self.shared_buffers.close()
        if self.ring_follower is not None:
            self.ring_follower.cancel()
        for task in self._exchanging.values():
            task.cancel()
        for pair in self._links.values():
            for link in pair:
                link.close()

    def is_mostly_reachable(self) -> bool:
        """Return True if enough devices are connected to serve most names."""
        return (
            available_fraction(
                self.epoch, {target.device for target in self.targets if target.link.up}
            )
            >= 0.5
        )

    # -- Placement --------------------------------------------------------------------------------

    @property
    def epoch(self) -> Epoch:
        """The ring in force."""
        return self.placement.epoch

    @property
    def policies(self) -> dict[int, Policy]:
        """Storage policies by id."""
        return self.placement.policies

    @property
    def targets(self) -> list[Target]:
        """Every device of the ring."""
        return list(self.placement.targets.values())

    def index_replicas(self, range_id: bytes) -> Replicas:
        return self.placement.index_replicas(range_id)

    def blob_targets(self, blob: bytes, policy: Policy) -> tuple[Target, ...]:
        return self.placement.blob_targets(blob, policy)

    def blob_handoffs(self, blob: bytes, policy: Policy) -> Iterator[Target]:
        return self.placement.blob_handoffs(blob, policy)

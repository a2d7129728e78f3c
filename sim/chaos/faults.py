"""Faults that can be injected into real processes, networks and disks.

As in the simulator, concurrent faults stay within one zone, except for clock skew. A majority of
every replica set therefore stays available, and no acknowledged write may be lost.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from core.fault_injection import FaultyDisk
from sim.chaos.cluster import LiveCluster
from sim.chaos.node import LiveNode

CLOCK_SKEW_S = 300.0
SLOW_S = 0.25
FLIPS = 8  # Bit flips per corrupted segment.
SEGMENT_SHARE = 0.01
APPLY_TIMEOUT_S = 900.0


class FaultInjector(NamedTuple):
    """One injectable fault.

    `inject` runs concurrently with the load and may take a while. `bounded` means that a majority
    stays available, so errors must stop within seconds. `after_heal` runs once the cluster is
    healed and raises RingstackError if damage remains.
    """

    kind: str
    title: str
    inject: Callable[[LiveCluster, random.Random], None]
    bounded: bool = True
    after_heal: Callable[[LiveCluster], None] | None = None


def pick_node(cluster: LiveCluster, rng: random.Random) -> LiveNode:
    """Pick a random node other than the primary, which manages membership and rings."""
    return rng.choice(cluster.nodes[1:])


def kill(cluster: LiveCluster, rng: random.Random) -> None:
    """Send SIGKILL to every process of one node."""
    pick_node(cluster, rng).kill()


def lose_zone(cluster: LiveCluster, rng: random.Random) -> None:
    """Simulate a power failure in one zone, without even a TCP reset from its nodes."""
    for node in cluster.zone(rng.randint(1, cluster.zones)):
        node.crash()


def pause(cluster: LiveCluster, rng: random.Random) -> None:
    """Freeze a node's processes while its kernel keeps responding."""
    pick_node(cluster, rng).pause()


def _sides(cluster: LiveCluster, rng: random.Random) -> tuple[list[int], list[int]]:
    zone = rng.randint(1, cluster.zones)
    inside = [node.number for node in cluster.nodes if node.zone == zone]
    return inside, [node.number for node in cluster.nodes if node.zone != zone]


def split(cluster: LiveCluster, rng: random.Random) -> None:
    """Partition one zone from the others in both directions. Clients reach both sides."""
    cluster.network.split(*_sides(cluster, rng))


def one_way_partition(cluster: LiveCluster, rng: random.Random) -> None:
    """Drop packets from one zone to the others, but not in the opposite direction."""
    inside, outside = _sides(cluster, rng)
    cluster.network.block((a, b) for a in inside for b in outside)


def skew_clocks(cluster: LiveCluster, rng: random.Random) -> None:
    """Set one node's clock five minutes ahead and another's five minutes behind."""
    ahead, behind = rng.sample(cluster.nodes, 2)
    ahead.set_clock(CLOCK_SKEW_S)
    behind.set_clock(-CLOCK_SKEW_S)


def fill_disk(cluster: LiveCluster, rng: random.Random) -> None:
    """Make one device report that it is full."""
    node = pick_node(cluster, rng)
    node.set_disk(rng.choice(node.devices()), FaultyDisk(full=True))


def slow_disk(cluster: LiveCluster, rng: random.Random) -> None:
    """Delay every operation on one device by a quarter of a second."""
    node = pick_node(cluster, rng)
    node.set_disk(rng.choice(node.devices()), FaultyDisk(delay_s=SLOW_S))


def break_disk(cluster: LiveCluster, rng: random.Random) -> None:
    """Make every operation on one device fail with an I/O error."""
    node = pick_node(cluster, rng)
    node.set_disk(rng.choice(node.devices()), FaultyDisk(broken=True))


def inject_bit_rot(cluster: LiveCluster, rng: random.Random) -> None:
    """Flip bits in 1% of the segments (at least one), all within one zone."""
    total = sum(len(node.segments()) for node in cluster.nodes)
    nodes = cluster.zone(rng.randint(1, cluster.zones))
    segments = [path for node in nodes for path in node.segments() if path.stat().st_size]
    count = min(len(segments), max(1, round(total * SEGMENT_SHARE)))
    for path in rng.sample(segments, count):
        flip_bits(path, rng, FLIPS)


def flip_bits(path: Path, rng: random.Random, count: int) -> None:
    """Flip single bits anywhere in a file."""
    size = path.stat().st_size
    with path.open("r+b") as file:
        for _ in range(count):
            offset = rng.randrange(size)
            file.seek(offset)
            byte = file.read(1)[0]
            file.seek(offset)
            file.write(bytes([byte ^ 1 << rng.randrange(8)]))


def scrub(cluster: LiveCluster) -> None:
    """Scrub all devices and repair corrupt records. No corruption may remain."""
    cluster.nodes[0].json("scrub", "--rate", "200")


def wipe(cluster: LiveCluster, rng: random.Random) -> None:
    """Erase a device and replace it with an empty one, as an operator would."""
    node = pick_node(cluster, rng)
    device = rng.choice(node.devices())
    node.wipe(device)
    cluster.nodes[0].command("ring", "replace", str(device.id))
    apply_ring(cluster)


def apply_ring(cluster: LiveCluster) -> None:
    """Apply the staged ring and wait until all data has moved."""
    cluster.nodes[0].command("ring", "apply", timeout_s=APPLY_TIMEOUT_S)


def join_three(cluster: LiveCluster, rng: random.Random) -> None:
    """Join three nodes and rebalance onto them."""
    del rng
    for _ in range(3):
        cluster.join_node()
    apply_ring(cluster)


def remove_node(cluster: LiveCluster, rng: random.Random) -> None:
    """Drain a node and remove it from the cluster."""
    node = rng.choice(cluster.nodes[cluster.initial_node_count :] or cluster.nodes[1:])
    primary_node = cluster.nodes[0]
    for device in node.devices():
        primary_node.command("ring", "remove", str(device.id))
    apply_ring(cluster)
    primary_node.command("node", "remove", node.name)
    cluster.retire(node)


def change_weights(cluster: LiveCluster, rng: random.Random) -> None:
    """Halve one device's weight and raise another's by 50%."""
    less, more = rng.sample(range(len(cluster.nodes)), 2)
    primary_node = cluster.nodes[0]
    for number, weight in ((less, 50), (more, 150)):
        primary_node.command(
            "ring", "set-weight", str(cluster.nodes[number].devices()[0].id), str(weight)
        )
    apply_ring(cluster)


def kill_all(cluster: LiveCluster, rng: random.Random) -> None:
    """Send SIGKILL to every process of every node at the same time."""
    del rng
    for node in cluster.nodes:
        node.kill()


FAULTS = (
    FaultInjector("kill", "kill -9 of a node", kill),
    FaultInjector("kill", "loss of a whole zone", lose_zone),
    FaultInjector("pause", "a node hangs", pause),
    FaultInjector("partition", "partition, both ways", split),
    FaultInjector("partition", "partition, one way", one_way_partition),
    FaultInjector("clock", "clocks 5 min off", skew_clocks),
    FaultInjector("disk-full", "a full device", fill_disk),
    FaultInjector("slow", "a slow device", slow_disk),
    FaultInjector("broken", "a device with I/O errors", break_disk),
    FaultInjector("bitrot", "flipped bits", inject_bit_rot, after_heal=scrub),
    FaultInjector("wipe", "a wiped device", wipe),
    FaultInjector("ring", "three nodes join", join_three),
    FaultInjector("ring", "a node leaves", remove_node),
    FaultInjector("ring", "weights change", change_weights),
    FaultInjector("kill-all", "kill -9 of all nodes", kill_all, bounded=False),
)
KINDS = tuple(dict.fromkeys(fault.kind for fault in FAULTS))

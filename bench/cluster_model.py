"""Model of one node's background work in clusters of 10, 100 and 1,000 nodes.

Run it with `python -m bench.cluster_model`. The model uses the real ring builder, partition
selection, message codec, repair planner and gossip rotation. The devices' tables are synthetic:
every partition holds blobs and an index range on three replicas. No message is sent, so CPU times
exclude the RPC layer and the devices' index reads.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from objectd import maintenance_wire, wire
from objectd.maintenance_wire import INDEX, PartitionLists
from ring.build import build
from ring.device import Device
from ring.draft import Draft
from ring.epoch import Epoch
from ring.file import encode_epoch
from ring.policy import Policy
from ring.settings import PART_POWER_DEFAULT, Settings
from ringstack.noded.peer_rotation import PeerRotation, peers_per_round
from store.repair.plan import DeviceSummary, plan_piece_repair, plan_range_repair
from store.repair.sharing import SharedPartitions
from store.repair.tables import PAGE_PARTITIONS, summary_of

DEVICES_PER_NODE = 12
REPLICAS = 3
PARTITIONS_PER_DEVICE = 60  # The least number for which the model accepts a partition power.
POLICY = Policy(0, "replicated-3", "replicated", replicas=REPLICAS, is_default=True)
CURSOR = (1_800_000_000_000_000, 1_000_000)
GOSSIP_TRIALS = 5


class PassCost(NamedTuple):
    """The cost of one repair pass for one node. `size_bytes` covers requests and responses."""

    calls: int
    rows: int
    size_bytes: int
    cpu_s: float


def part_power_for(node_count: int) -> int:
    """Return the default partition power, or a higher one if the devices need it."""
    needed = node_count * DEVICES_PER_NODE * PARTITIONS_PER_DEVICE // REPLICAS
    return max(PART_POWER_DEFAULT, (needed - 1).bit_length())


def draft_of(node_count: int, part_power: int) -> Draft:
    """Return a ring of equal nodes in one zone."""
    devices = []
    for number in range(node_count * DEVICES_PER_NODE):
        node, disk = divmod(number, DEVICES_PER_NODE)
        address = f"tls:node-{node}:{7001 + disk}"
        devices.append(
            Device(number, f"node-{node}-d{disk}", 1, 1, f"node-{node}", address, f"/d{disk}", 100)
        )
    return Draft(Settings(part_power, 1, REPLICAS), (POLICY,), tuple(devices))


def partitions_by_device(epoch: Epoch) -> list[list[int]]:
    """Return the partitions of each device, by device ID."""
    partitions: list[list[int]] = [[] for _ in epoch.devices]
    for offset, position in enumerate(epoch.tables[REPLICAS]):
        partitions[position].append(offset // REPLICAS)
    return partitions


def encode_tallies(partitions: Mapping[int, Iterable[int]]) -> bytes:
    """Return the TALLIES response of a device that holds 10,000 blobs in each partition."""
    digest = bytes(range(16))
    pieces = [
        maintenance_wire.PiecesRow(POLICY.id, partition, 0, 10_000, 1 << 33, digest)
        for partition in partitions.get(POLICY.id, ())
    ]
    ranges = [
        maintenance_wire.RangeTallyRow(partition, 3, 10_000, digest)
        for partition in partitions.get(INDEX, ())
    ]
    return wire.encode(maintenance_wire.Tallies(pieces, ranges))


def model_pass(shared: SharedPartitions, assigned: Sequence[list[int]], *, busy: bool) -> PassCost:
    """Return the cost of a pass in which all partitions (`busy`) or none have changed."""
    replies, size_bytes = {}, 0
    for device in shared.local | shared.peers.keys():
        among = shared.peers.get(device)
        changed: PartitionLists = among or {INDEX: assigned[device], POLICY.id: assigned[device]}
        reply = maintenance_wire.ChangedTallies(CURSOR, False, changed if busy else {})
        replies[device] = wire.encode(reply)
        size_bytes += len(wire.encode(maintenance_wire.ChangedTalliesCall(CURSOR, among)))
    started_s = time.process_time()
    requests = shared.rows_to_fetch(
        (device, maintenance_wire.decode_changed_tallies(reply).partitions)
        for device, reply in replies.items()
    )
    heads = [
        wire.encode({policy: sorted(numbers) for policy, numbers in partitions.items()})
        for partitions in requests.values()
    ]
    cpu_s = time.process_time() - started_s
    bodies = {device: encode_tallies(partitions) for device, partitions in requests.items()}
    started_s = time.process_time()
    tables = {device: DeviceSummary({}, {}) for device in shared.local}
    for device, body in bodies.items():
        tallies = maintenance_wire.decode_tallies(body)
        tables[device] = summary_of(tallies.pieces, tallies.ranges)
    assert plan_piece_repair(shared.epoch, tables, shared.local) == ([], [])
    assert not any(plan_range_repair(shared.epoch, tables, device) for device in shared.local)
    cpu_s += time.process_time() - started_s
    row_counts = [len(table.pieces) + len(table.ranges) for table in tables.values()]
    return PassCost(
        len(replies) + sum(-(-count // PAGE_PARTITIONS) for count in row_counts),
        sum(row_counts),
        size_bytes + sum(map(len, (*replies.values(), *heads, *bodies.values()))),
        cpu_s,
    )


def gossip_rounds(node_count: int, seed: int) -> int:
    """Return the rounds until all nodes have an update of the primary node.

    All nodes poll at the same instant, which is the slowest case.
    """
    names = [f"node-{number}" for number in range(node_count)]
    peers = {name: [other for other in names if other != name] for name in names}
    rotations = {name: PeerRotation(seed * node_count + index) for index, name in enumerate(names)}
    count = peers_per_round(node_count - 1, is_primary=False)
    informed, rounds = {names[0]}, 0
    while len(informed) < node_count:
        informed |= {
            name
            for name in names
            if name not in informed
            and informed.intersection(rotations[name].take(peers[name], count))
        }
        rounds += 1
    return rounds


def model(node_count: int, part_power: int) -> dict[str, str]:
    """Return the formatted figures for one cluster size, by label."""
    draft = draft_of(node_count, part_power)
    started_s = time.process_time()
    epoch = build(draft, None).epoch
    built_s = time.process_time()
    shared = SharedPartitions(epoch, set(range(DEVICES_PER_NODE)))
    shared_s = time.process_time()
    assigned = partitions_by_device(epoch)
    idle, busy = (model_pass(shared, assigned, busy=is_busy) for is_busy in (False, True))
    rounds = max(gossip_rounds(node_count, seed) for seed in range(GOSSIP_TRIALS))
    return {
        "partition power": str(part_power),
        "partitions per device": f"{min(map(len, assigned)):,} to {max(map(len, assigned)):,}",
        "ring file, KB": f"{len(encode_epoch(epoch)) / 1e3:,.0f}",
        "first ring build, CPU s": f"{built_s - started_s:.2f}",
        "peer selection per epoch, CPU s": f"{shared_s - built_s:.2f}",
        "idle pass: calls": f"{idle.calls:,}",
        "idle pass: KB": f"{idle.size_bytes / 1e3:,.0f}",
        "busy pass: calls": f"{busy.calls:,}",
        "busy pass: tally rows": f"{busy.rows:,}",
        "busy pass: KB": f"{busy.size_bytes / 1e3:,.0f}",
        "busy pass: CPU s": f"{busy.cpu_s:.2f}",
        "tally rows of the whole cluster": f"{2 * sum(map(len, assigned)):,}",
        "gossip: polls per second": str(peers_per_round(node_count - 1, is_primary=False)),
        "gossip: polls per second, primary node": str(
            peers_per_round(node_count - 1, is_primary=True)
        ),
        "gossip: rounds to reach all nodes": str(rounds),
    }


def main(arguments: Sequence[str] | None = None) -> None:
    """Print the model as a Markdown table."""
    parser = argparse.ArgumentParser(prog="bench.cluster_model", description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[10, 100, 1000])
    parser.add_argument("--part-power", type=int, help="default: chosen for each cluster size")
    options = parser.parse_args(arguments)
    columns = [model(count, options.part_power or part_power_for(count)) for count in options.nodes]
    print("| Nodes |", " | ".join(f"{count:,}" for count in options.nodes), "|")
    print("|---|" + "--:|" * len(columns))
    for label in columns[0]:
        print(f"| {label} |", " | ".join(column[label] for column in columns), "|")


if __name__ == "__main__":
    main()

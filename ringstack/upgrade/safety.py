"""The decision whether a node can be stopped without an outage of the object store. Pure."""

from __future__ import annotations

from collections import Counter

from ring.epoch import Epoch
from ringstack.apid.operate.cluster_state import ClusterState


def stop_blockers(live: ClusterState, *, is_rebalancing: bool) -> list[str]:
    """Return the conditions that must end before any node is stopped."""
    groups = {
        "do not respond": set(live.state.silent),
        "reject writes": live.failed,
        "are resynchronising": {device for device, doubt in live.doubts.items() if doubt},
    }
    blockers = []
    for condition, ids in groups.items():
        if nodes := sorted({device.node for device in live.epoch.devices if device.id in ids}):
            blockers.append(f"devices of {', '.join(nodes)} {condition}")
    if is_rebalancing or live.epoch.joint:
        blockers.append("a ring change is in progress")
    return blockers


def missing_pieces(live: ClusterState) -> int:
    """Return a lower bound on the pieces that repair must still copy."""
    return sum(lag.missing for lag in live.state.lagging if lag.policy is not None)


def essential_nodes(epoch: Epoch) -> set[str]:
    """Return the nodes without which a partition has no quorum, or too few pieces to be read."""
    devices_by_node: dict[str, set[int]] = {}
    for device in epoch.devices:
        devices_by_node.setdefault(device.node, set()).add(device.id)
    essential = {node for node, ids in devices_by_node.items() if epoch.count_without_majority(ids)}
    for width, needed in {(policy.width, policy.data or 1) for policy in epoch.policies}:
        for partition in range(epoch.part_count):
            pieces = Counter(device.node for device in epoch.primaries(partition, width))
            essential.update(node for node, count in pieces.items() if width - count < needed)
    return essential

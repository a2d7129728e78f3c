"""The effect of a cloud's state on its users: the data and APIs that are unavailable now.

Every report starts with these sentences, and then describes the components.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from core.clock_skew import SKEW_MAX_S, describe_skew
from core.reserved_space import LOW_SPACE_BYTES
from objectd.wire import DeviceStatus
from ring.epoch import Epoch
from ringstack.noded.database_cluster.verdict import UNAVAILABLE, Health
from ringstack.noded.node_report import NodeReport
from store.availability import SAMPLED_PARTITIONS, available_fraction

DATA = "objects, volumes, images and queues"
APIS = "logins, the OpenStack APIs and the console"
DATA_AVAILABLE = f"{DATA} can be read and written"
ALL_AVAILABLE = f"{DATA_AVAILABLE}, and the APIs accept requests"
FULL_BYTES = 64 << 20  # The space that a device reserves for deletions and compaction.


class NodeView(NamedTuple):
    """One node, as the node that runs a command sees it.

    Attributes:
        is_up: The node daemon responded.
        runs_apis: The node has an API process while it is running.
        report: None if the node is down, or runs a release that sends no report.
        clock_s: By how much its clock is ahead of this process's, if there is a report.
        skew_s: By how much its clock is ahead of the cloud's time, if that is known.
    """

    name: str
    is_up: bool
    runs_apis: bool
    report: NodeReport | None = None
    clock_s: float = 0.0
    skew_s: float | None = None


def _share(fraction: float) -> str:
    return "" if fraction >= 1 else f"about {max(1, round(100 * fraction))} % of the "


def storage_effects(epoch: Epoch, statuses: Collection[DeviceStatus]) -> Iterator[str]:
    """Yield the share of the data that cannot be read or written with the responding devices."""
    voting = [status for status in statuses if not status.doubt]
    working = [status for status in voting if status.writable]
    roomy = [status for status in working if status.free_bytes > FULL_BYTES]
    unreadable, unchangeable, full = (
        1 - available_fraction(epoch, {status.device for status in group})
        for group in (voting, working, roomy)
    )
    count = len(epoch.devices)
    if unreadable:
        cause = f"{count - len(voting)} of {count} devices are unreachable or recovering"
        yield f"{_share(unreadable)}{DATA} cannot be read or written, because {cause}"
    if unchangeable > unreadable:
        cause = f"{count - len(working)} of {count} devices have failed or are unreachable"
        yield f"{_share(unchangeable)}{DATA} cannot be written, because {cause}"
    if full > unchangeable:
        cause = f"{len(working) - len(roomy)} of {count} devices are full"
        yield f"{_share(full)}{DATA} accept no new data, because {cause}"
    responding = {status.device for status in statuses}
    partitions = range(0, epoch.part_count, max(1, epoch.part_count // SAMPLED_PARTITIONS))
    for policy in epoch.policies:
        lacking = sum(
            sum(device.id in responding for device in epoch.primaries(partition, policy.width))
            < (policy.data or 1)
            for partition in partitions
        ) / len(partitions)
        if lacking > unreadable:
            subject = f"{_share(lacking)}data in the storage policy {policy.name}"
            yield f"{subject} cannot be read, because too many of its devices are unreachable"


def api_effects(nodes: Sequence[NodeView], *, has_sqlite: bool) -> Iterator[str]:
    """Yield an effect if no node serves the APIs, or if the disk of SQLite is full."""
    causes: dict[str, str | None] = {}
    for node in (node for node in nodes if node.runs_apis):
        problem = node.report.api_problem if node.report else ""
        causes[node.name] = problem if node.is_up else "the node does not respond"
        if has_sqlite and node.report and node.report.free_bytes < LOW_SPACE_BYTES:
            yield f"the APIs cannot store changes, because the disk of node {node.name} is full"
    if causes and all(causes.values()):
        yield f"{APIS} are unavailable ({names_by_value(causes)})"


def names_by_value(values: Mapping[str, str | None]) -> str:
    """Group the names that have the same value, as in "a, b: on; c: off"."""
    return "; ".join(
        f"{', '.join(name for name in values if values[name] == value)}: {value}"
        for value in dict.fromkeys(values.values())
    )


def database_effects(health: Health) -> Iterator[str]:
    """Yield an effect if the managed database accepts no writes."""
    if health.verdict == UNAVAILABLE:
        effect = "cannot store changes" if health.database_primary else "are unavailable"
        yield f"{APIS} {effect}: {health.problems[0]}"


def node_effects(nodes: Sequence[NodeView]) -> Iterator[str]:
    """Yield an effect for each running node that its clients cannot use."""
    for node in nodes:
        if node.skew_s is not None and abs(node.skew_s) > SKEW_MAX_S:
            yield (
                f"node {node.name} cannot check signatures and tokens reliably, because its clock "
                f"is {describe_skew(node.skew_s)}: synchronize that clock (see `timedatectl`)"
            )
        elif node.report is not None and node.report.certificate_problem:
            yield (
                f"clients cannot connect to node {node.name}, because "
                f"{node.report.certificate_problem}: renew it (see docs/operations/https.md)"
            )


def absence_effects(nodes: Sequence[NodeView]) -> Iterator[str]:
    """Yield the effect of the nodes that are down, which the other nodes may compensate."""
    if names := [node.name for node in nodes if not node.is_up]:
        yield f"the address and the servers of {', '.join(names)} are probably unreachable"

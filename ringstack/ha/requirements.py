"""The selection of controller nodes, and the conditions for `ha enable` and `ha replace`. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from core.errors import Refused
from core.rpc.membership import Membership
from ringstack.noded.database_cluster.layout import CONTROLLER_COUNT, SHARED_FORMAT, Seat
from ringstack.noded.database_cluster.messages import NodeReport
from ringstack.noded.database_cluster.verdict import Health

CLOCK_SKEW_S_MAX = 2.0
SPARE_BYTES = 2 << 30  # For the WAL, which a standby that is down retains, and for etcd.


class Inspection(NamedTuple):
    """A node's report, and the smallest clock difference in seconds that the report proves."""

    report: NodeReport
    skew_s: float


def skew_s(report: NodeReport, sent_us: int, received_us: int) -> float:
    """Return how far a node's clock was outside the period of the request."""
    return max(0, sent_us - report.wall_us, report.wall_us - received_us) / 1e6


def select_controllers(membership: Membership, requested: Sequence[str]) -> tuple[str, ...]:
    """Return the requested controllers, or else the primary node and two in other zones.

    Raises:
        Refused: The cloud has too few nodes, or the request is invalid.
    """
    if len(membership.members) < CONTROLLER_COUNT:
        raise Refused(
            "TooFewNodes",
            f"high availability needs {CONTROLLER_COUNT} nodes, but this cloud has "
            f"{len(membership.members)}: add nodes with `ringstack node token` and `node join`",
        )
    if requested:
        if unknown := [name for name in requested if membership.member(name) is None]:
            raise Refused(
                "UnknownNode", f"there is no node {unknown[0]}: see `ringstack node list`"
            )
        if not len(set(requested)) == len(requested) == CONTROLLER_COUNT:
            raise Refused("BadControllers", "--controllers needs three different node names")
        if membership.keeper not in requested:
            text = f"--controllers must include the primary node, {membership.keeper}"
            raise Refused("BadControllers", text)
        return tuple(requested)
    chosen = [member for member in membership.members if member.name == membership.keeper]
    while len(chosen) < CONTROLLER_COUNT:
        zones = {(member.ring_region, member.zone) for member in chosen}
        others = (member for member in membership.members if member not in chosen)
        chosen.append(min(others, key=lambda member: (member.ring_region, member.zone) in zones))
    return tuple(member.name for member in chosen)


def node_problems(name: str, inspection: Inspection) -> list[str]:
    """Return the problems that exclude a node from any highly available cloud."""
    problems = []
    if inspection.report.active_format < SHARED_FORMAT:
        problems.append(
            f"shared format {SHARED_FORMAT} is not active on node {name}: upgrade all nodes, and "
            "see `ringstack upgrade status`"
        )
    if inspection.skew_s > CLOCK_SKEW_S_MAX:
        problems.append(
            f"the clock of node {name} differs from this node's by {inspection.skew_s:.0f} s: "
            "synchronize the clocks, for example with chrony"
        )
    return problems


def machine_problems(
    name: str, report: NodeReport, *, is_controller: bool, install: bool, database_bytes: int
) -> list[str]:
    """Return the problems that keep a node from running its part of the managed database.

    With `install`, missing packages are no problem if the node can install them.
    """
    problems = [f"node {name}: {problem}: free the port" for problem in report.port_problems]
    if report.missing_packages and not (install and report.is_root):
        command = "sudo ringstack ha install" + ("" if is_controller else " --proxy-only")
        problems.append(
            f"node {name} lacks {', '.join(report.missing_packages)}: run `{command}` there"
            + (", or pass --install" if report.is_root else "")
        )
    required_bytes = SPARE_BYTES + 3 * database_bytes
    if is_controller and report.seat is None and report.free_bytes < required_bytes:
        problems.append(
            f"node {name} has {report.free_bytes >> 20} MiB free for {report.directory}, but needs "
            f"{required_bytes >> 20} MiB: free some disk space"
        )
    return problems


def service_problems(reports: Mapping[str, NodeReport], primary: str) -> list[str]:
    """Return a problem for each node that does not disable the primary node's services."""
    services = {name: set(report.without) - {"compute"} for name, report in reports.items()}
    return [
        f"node {name} and the primary node differ in the setting `without` "
        f"({', '.join(sorted(disabled ^ services[primary]))}), but nodes that share a database "
        "must run the same services: restart the node with the primary node's setting"
        for name, disabled in services.items()
        if disabled != services.get(primary, disabled)
    ]


def common_version(reports: Mapping[str, NodeReport]) -> int:
    """Return the newest major version of PostgreSQL on all these nodes, or raise Refused."""
    if common := set.intersection(*(set(each.postgresql_versions) for each in reports.values())):
        return max(common)
    versions = "; ".join(
        f"{name} has {', '.join(map(str, report.postgresql_versions))}"
        for name, report in reports.items()
    )
    text = f"the controllers share no major version of PostgreSQL ({versions}): install one on all"
    raise Refused("NoCommonVersion", text)


def replaced_controllers(membership: Membership, old: str, new: str) -> tuple[str, ...]:
    """Return the controllers after `ha replace OLD NEW`, which may have been interrupted.

    Raises:
        Refused: The names do not describe a replacement.
    """
    controllers = membership.controllers
    if not controllers:
        raise Refused("NotEnabled", "high availability is not enabled: run `ringstack ha enable`")
    if membership.member(new) is None:
        text = f"there is no node {new}: add it with `ringstack node join` first"
        raise Refused("UnknownNode", text)
    if old in controllers and new in controllers and old != new:
        raise Refused("IsController", f"node {new} is already a controller: choose another node")
    was_listed = membership.member(old) is not None or old in membership.removed
    if old not in controllers and not (new in controllers and was_listed):
        text = f"node {old} is not a controller: the controllers are {', '.join(controllers)}"
        raise Refused("NotController", text)
    return tuple(new if name == old else name for name in controllers)


def is_replacement_complete(old: str, new: str, seat: Seat | None) -> bool:
    """Return True if NEW, which is already a controller and has this seat, needs no further step.

    Raises:
        Refused: NEW has never replaced a controller, so the arguments are probably swapped.
    """
    if old == new or seat is None:
        return False
    if seat.is_founder:
        raise Refused(
            "NotController",
            f"node {old} is not a controller, and node {new} already is one: to replace {new}, "
            f"run `ringstack ha replace {new} {old}`",
        )
    return seat.is_established


def check_survivors(health: Health, survivors: Collection[str]) -> None:
    """Raise Refused unless the two remaining controllers have a quorum and all committed data."""
    if failing := [name for name in survivors if not health.is_working(name)]:
        raise Refused(
            "NoQuorum",
            f"a replacement needs the other two controllers, but {' and '.join(failing)} cannot "
            f"serve the database ({'; '.join(health.problems)}). Start them and repeat the "
            "command. If two controllers are permanently lost, restore a backup",
        )


def refuse_if_any(problems: Sequence[str], action: str) -> None:
    """Raise Refused with all problems, if there is any."""
    if problems:
        lines = "".join(f"\n  - {problem}" for problem in problems)
        raise Refused("NotReady", f"cannot {action}, and nothing was changed:{lines}")

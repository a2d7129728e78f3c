"""The report of `ringstack upgrade status`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial

import msgspec

from core.format_record import installed_release
from core.installation import Installation
from core.real import RealEnv
from core.rpc.mtls import Trust
from core.shared_format import FormatState, Release, describe_blockers
from ring.store import RingStore
from ringstack.apid.operate.replication import sample_cluster
from ringstack.cli.cluster.rebalance import query_cluster
from ringstack.noded.format_agreement import query_formats
from ringstack.upgrade.safety import essential_nodes, missing_pieces, stop_blockers


class NodeReport(msgspec.Struct, frozen=True):
    """One node in the report.

    Attributes:
        name: The node's name.
        formats: Its release and formats, or None if it does not respond.
        is_essential: True if some objects are unavailable whenever the node is stopped.
    """

    name: str
    formats: FormatState | None
    is_essential: bool


class UpgradeReport(msgspec.Struct, frozen=True):
    """The state of an upgrade, as one node observes it.

    Attributes:
        installed: The release of the command, which the node runs after its next start.
        active: The active shared format.
        promised: The format that a release must support to start on every responding node.
        waiting_for: The members that keep a newer format from becoming active.
        blockers: The conditions that must end before the next node is stopped.
        missing_pieces: A lower bound on the pieces that repair must still copy.
        safe_to_stop: True if nothing blocks a stop, no piece is missing and no node is essential.
    """

    node: str
    installed: Release
    nodes: list[NodeReport]
    active: int
    promised: int
    waiting_for: str
    blockers: list[str]
    missing_pieces: int
    safe_to_stop: bool


def gather_report(installation: Installation) -> UpgradeReport:
    """Query all nodes and devices, and return the report."""
    config, rings = installation.config(), RingStore(installation.ring)
    members = Trust(installation.identity).membership().members if config.cluster_listen else ()
    names = [member.name for member in members] or [config.node]
    reports = asyncio.run(query_formats(RealEnv(), installation, members))
    live = query_cluster(installation, partial(sample_cluster, skip_unresponsive=True))
    if live is None:
        blockers = [f"{config.node} is not running"]
    else:
        blockers = stop_blockers(live, is_rebalancing=rings.goal() is not None)
    if silent := [name for name in names if name not in reports]:
        blockers.insert(0, f"no response from {', '.join(silent)}")
    epoch = rings.current()
    essential = set() if epoch is None else essential_nodes(epoch)
    missing = 0 if live is None else missing_pieces(live)
    active = max(state.active for state in reports.values())
    newest = max(state.release.newest for state in reports.values())
    return UpgradeReport(
        node=config.node,
        installed=installed_release(),
        nodes=[NodeReport(name, reports.get(name), name in essential) for name in names],
        active=active,
        promised=max(state.promised for state in reports.values()),
        waiting_for=describe_blockers(names, reports, newest) if newest > active else "",
        blockers=blockers,
        missing_pieces=missing,
        safe_to_stop=not (blockers or missing or essential),
    )


def format_report(report: UpgradeReport) -> Iterator[str]:
    """Yield the lines of the report as text. Pure."""
    width = max(len("node"), *(len(node.name) for node in report.nodes))
    yield f"{'node':<{width}}  {'release':<14} {'supports':>8} {'active':>6}  rollback"
    for node in report.nodes:
        if (state := node.formats) is None:
            yield f"{node.name:<{width}}  does not respond"
            continue
        yield (
            f"{node.name:<{width}}  {state.release.version or 'not reported':<14} "
            f"{state.release.formats:>8} {state.active:>6}  {_rollback_text(state)}"
        )
    waiting = f"; a newer one waits for nodes ({report.waiting_for})" if report.waiting_for else ""
    yield f"Shared format: {report.active}{waiting}."
    yield f"Safe to stop the next node: {_stop_text(report)}."
    local = next(node.formats for node in report.nodes if node.name == report.node)
    if local is not None and local.release != report.installed:
        yield f"Release {report.installed.version} is installed here: restart this node to run it."


def _rollback_text(state: FormatState) -> str:
    if not state.release.version:
        return "-"
    if state.promised > state.release.oldest:
        return f"only to a release with format {state.promised}"
    return f"possible, to a release with format {state.promised}"


def _stop_text(report: UpgradeReport) -> str:
    if report.blockers:
        return f"no: {'; '.join(report.blockers)}"
    if report.missing_pieces:
        return (
            f"not yet: repair must still copy {report.missing_pieces} pieces (`ringstack node "
            "repair` starts a pass)"
        )
    if essential := [node.name for node in report.nodes if node.is_essential]:
        return f"only with an outage for {', '.join(essential)}: the other nodes lack replicas"
    return "yes"

"""The differences between the settings, releases and clocks of a cloud's nodes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from core.clock_skew import SKEW_MAX_S, SKEW_NOTICE_S, describe_skew
from core.duration import duration
from ringstack.apid.operate.effects import NodeView, names_by_value, node_effects
from ringstack.apid.operate.health_checks import Finding
from ringstack.noded.node_report import OFF, ON

OLDER_RELEASE = "an older release"
# Nodes are not synchronized in these settings, and an operator may intend a difference.
UNSHARED = ("without", "plain_links")
SETTINGS_GUIDE = "docs/operations/settings.md"


def _release(node: NodeView) -> str:
    return node.report.release if node.report else OLDER_RELEASE


def setting_differences(nodes: Sequence[NodeView]) -> dict[str, dict[str, str]]:
    """Return the value on each reporting node, for each setting in which the nodes differ."""
    settings = {node.name: node.report.settings for node in nodes if node.report}
    differences = {}
    for label in sorted({label for values in settings.values() for label in values}):
        values = {name: settings[name].get(label, "") for name in settings}
        if len(set(values.values())) > 1:
            default = OFF if ON in values.values() else "the default"
            differences[label] = {
                name: value if value == ON else f"value {value}" if value else default
                for name, value in values.items()
            }
    return differences


def compare_nodes(nodes: Sequence[NodeView]) -> Iterator[Finding]:
    """Yield findings for the settings, releases and clocks of the nodes that respond."""
    running = [node for node in nodes if node.is_up]
    reporting = [node for node in running if node.report]
    if len(running) < 2:
        return
    releases = {node.name: _release(node) for node in running}
    if len(set(releases.values())) > 1:
        text = f"the nodes differ ({names_by_value(releases)}): see `ringstack upgrade status`"
        yield Finding("releases", True, text, note=True)
    else:
        yield Finding("releases", True, f"{len(running)} nodes run {_release(running[0])}")
    if len(reporting) < 2:
        return
    differences = setting_differences(reporting)
    for label, values in differences.items():
        text = f"the nodes differ in {label} ({names_by_value(values)}): see {SETTINGS_GUIDE}"
        if label == "tls":
            text = f"passwords and data reach some nodes over plain HTTP, because {text}"
        yield Finding("settings", label in UNSHARED, text, note=label in UNSHARED)
    if not differences:
        yield Finding("settings", True, f"{len(reporting)} nodes have the same shared settings")
    yield _clock_finding(reporting)


def _clock_finding(nodes: Sequence[NodeView]) -> Finding:
    spread_s = max(node.clock_s for node in nodes) - min(node.clock_s for node in nodes)
    if spread_s <= SKEW_NOTICE_S:
        return Finding("clocks", True, f"{len(nodes)} nodes agree within {SKEW_NOTICE_S:.0f} s")
    skews = {node.name: node.skew_s for node in nodes if node.skew_s is not None}
    details = [
        f"the clock of node {name} is {describe_skew(skew_s)}"
        for name, skew_s in skews.items()
        if abs(skew_s) > SKEW_NOTICE_S
    ]
    text = ", ".join(details) or f"the clocks of the nodes differ by {duration(spread_s)}"
    is_tolerated = max(map(abs, skews.values()), default=spread_s) <= SKEW_MAX_S
    advice = "synchronize the clocks (see `timedatectl`)"
    return Finding("clocks", is_tolerated, f"{text}: {advice}", note=is_tolerated)


def comparison_rows(nodes: Sequence[NodeView]) -> list[dict[str, Any]]:
    """Return the release, clock and differing settings of each running node, as plain data."""
    differences = setting_differences(nodes)
    return [
        {
            "name": node.name,
            "can_serve": not any(node_effects([node])),
            "release": _release(node),
            "clock_skew_s": None if node.skew_s is None else round(node.skew_s, 1),
            "has_https": None if node.report is None else "tls" in node.report.settings,
            "differing_settings": {
                label: values[node.name]
                for label, values in differences.items()
                if node.name in values
            },
        }
        for node in nodes
        if node.is_up
    ]

"""Output of `ringstack bench object` as tables, plain lines or JSON.

Ratios come first, because only they are meaningful in a single run. The underlying figures follow.
"""

from __future__ import annotations

import os
import platform
import sys
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from rich.console import Console
from rich.table import Table

from bench.figure import MIB, RINGSTACK, Ceilings, Figure, Fill, StoreSetup, number_text
from bench.mixed import MixedReport
from bench.results.comparison import CaseComparison, compare
from bench.results.verdict import CeilingShare, PeerComparison, by_case, shares, verdicts

Rows = list[list[str]]

MEMORY_FILE_SYSTEMS = {"tmpfs", "ramfs"}


class Report(NamedTuple):
    """All measurements of one run.

    `memory` is in bytes, by target. `peer` is the target to which the required ratios apply, if
    any. `setups` describes the stores that the benchmark started, by name.
    """

    figures: list[Figure]
    ceilings: Ceilings
    memory: dict[str, int]
    setting: dict[str, Any]
    peer: str = ""
    setups: Mapping[str, StoreSetup] = MappingProxyType({})
    fills: Sequence[Fill] = ()

    @property
    def ringstack_targets(self) -> list[str]:
        """The names of Ringstack's targets, in order."""
        return [name for name in self.memory if name.startswith(RINGSTACK)]

    @property
    def peer_targets(self) -> list[str]:
        """The names of all other targets, in order."""
        return [name for name in self.memory if not name.startswith(RINGSTACK)]

    @property
    def comparisons(self) -> list[CaseComparison]:
        """The comparison with all peers, for each of Ringstack's targets and cases."""
        return [
            comparison
            for target in self.ringstack_targets
            for comparison in compare(self.figures, target, self.peer_targets)
        ]

    @property
    def verdicts(self) -> list[PeerComparison]:
        """The ratios to the peer and their required minimums; empty without a peer."""
        return verdicts(by_case(self.figures), self.ringstack_targets, self.peer)

    @property
    def shares(self) -> list[CeilingShare]:
        """The fractions of the machine's upper bounds that were reached."""
        return shares(by_case(self.figures), self.ringstack_targets, self.ceilings)

    @property
    def errors(self) -> dict[str, int]:
        """Error counts by target, case and reason."""
        return {
            f"{figure.target}: {figure.case.title}: {reason}": number
            for figure in self.figures
            for reason, number in figure.errors.items()
        }

    def to_json(self) -> dict[str, Any]:
        """Return the report as plain data."""
        return {
            "setting": self.setting,
            "peer": self.peer,
            "stores": {name: setup._asdict() for name, setup in self.setups.items()},
            "comparisons": [each.to_json() for each in self.comparisons if each.peers],
            "verdicts": [verdict.to_json() for verdict in self.verdicts],
            "of_ceilings": [share.to_json() for share in self.shares],
            "ceilings": {name: round(value, 1) for name, value in self.ceilings._asdict().items()},
            "memory_bytes": self.memory,
            "fills": [fill._asdict() for fill in self.fills],
            "errors": self.errors,
            "figures": [figure.to_json() for figure in self.figures],
        }


def run_settings(seconds: float, rounds: int, **more: Any) -> dict[str, Any]:
    """Return the environment and parameters needed to reproduce the run."""
    return {
        "cpus": os.cpu_count(),
        "python": platform.python_version(),
        "kernel": platform.release(),
        "round_seconds": seconds,
        "rounds": rounds,
        **more,
    }


def show(report: Report) -> None:
    """Print the report as tables on a terminal, or as plain lines otherwise."""
    if report.setting.get("file_system") in MEMORY_FILE_SYSTEMS:
        print(
            "The data is on an in-memory file system: choose a directory on a disk with "
            "--scratch.\n"
        )
    if report.verdicts:
        headers = ["case", "API", "ringstack", "peer", "ratio", "required", ""]
        show_table(
            f"Compared with {report.peer} in this run", headers, verdict_rows(report.verdicts)
        )
    if set(report.peer_targets) - {report.peer}:
        show_table("Medians and ranges of the rounds in this run", *comparison_table(report))
    if report.shares:
        headers = ["case and limit", "API", "ringstack", "limit", "share"]
        show_table("Compared with the machine's limits", headers, share_rows(report.shares))
    for target in report.memory:
        rows = figure_rows(report, target)
        if rows:
            show_table(target, figure_headers(report, target), rows)
    for fill in report.fills:
        print(fill.text)
    for target, size in report.memory.items():
        print(f"memory of {target}: {size / MIB:.0f} MiB")
    for label, number in report.errors.items():
        print(f"ERRORS {number} of {label}")


def show_mixed(report: MixedReport) -> None:
    """Print the result of the mixed load."""
    headers = ["request", "count", "failed", "/s", "p50 ms", "p99 ms"]
    rows = [
        [
            line.what,
            f"{line.requests:,}",
            str(line.failures),
            number_text(line.rate),
            number_text(line.p50_ms),
            number_text(line.p99_ms),
        ]
        for line in report.lines
    ]
    show_table(f"Mixed load, {report.clients} clients, {report.seconds:g} s", headers, rows)
    print(f"server CPU per request: {number_text(report.cpu_ms)} ms")
    print(f"memory: {report.memory_bytes / MIB:.0f} MiB")
    for label, number in report.reasons.items():
        print(f"ERRORS {number} of {label}")


def comparison_table(report: Report) -> tuple[list[str], Rows]:
    """Return the headings and rows of a table of all targets' rates and the ratios to the best."""
    rows = []
    for comparison in report.comparisons:
        case, peers = comparison.case, {figure.target: figure for figure in comparison.peers}
        api = comparison.ringstack.target.rpartition(" ")[2]
        suffix = f", {api}" if len(report.ringstack_targets) > 1 else ""
        rows.append(
            [
                f"{case.title} x{case.connections}{suffix} ({case.unit})",
                _rate_text(comparison.ringstack),
                *(_rate_text(peers[name]) if name in peers else "" for name in report.peer_targets),
                comparison.ratio_text,
            ]
        )
    return ["case x connections", RINGSTACK, *report.peer_targets, "to best peer"], rows


def _rate_text(figure: Figure) -> str:
    median, lowest, highest = map(number_text, (figure.rate, min(figure.rates), max(figure.rates)))
    return f"{median} ({lowest}-{highest}){' ERRORS' if figure.errors else ''}"


def verdict_rows(results: Sequence[PeerComparison]) -> Rows:
    """Return one table row for each comparison with the peer."""
    return [
        [
            verdict.what,
            verdict.target.rpartition(" ")[2],
            number_text(verdict.ours),
            number_text(verdict.theirs),
            f"{verdict.ratio:.1f} x",
            f"{verdict.floor:g} x",
            "ok" if verdict.met else "below",
        ]
        for verdict in results
    ]


def share_rows(results: Sequence[CeilingShare]) -> Rows:
    """Return one table row for each upper bound."""
    return [
        [
            share.what,
            share.target.rpartition(" ")[2],
            number_text(share.ours),
            number_text(share.ceiling),
            f"{100 * share.ratio:.1f} %",
        ]
        for share in results
    ]


def link_headers(report: Report) -> list[str]:
    """Return the heading of the bytes between nodes per operation, if they were measured."""
    return ["link bytes"] if any(map(link_cells, report.figures)) else []


def link_cells(figure: Figure) -> list[str]:
    """Return the cell for the bytes between nodes per operation, if they were measured."""
    return [] if figure.link_bytes is None else [f"{figure.link_bytes_per_operation or 0:,}"]


def figure_headers(report: Report, target: str) -> list[str]:
    """Return the column headings of a target's table."""
    headers = ["case", "connections", "/s", "p50 ms", "p99 ms", "CPU ms", *link_headers(report)]
    return headers + (["vs. peer", "CPU vs. peer"] if report.peer not in {"", target} else [])


def figure_rows(report: Report, target: str) -> Rows:
    """Return one table row per case, with the ratios to the peer if there is one."""
    figures = by_case(report.figures)
    rows = []
    for figure in report.figures:
        if figure.target != target:
            continue
        unit = " MB" if figure.case.in_megabytes else ""
        row = [
            figure.case.title,
            str(figure.case.connections),
            number_text(figure.rate) + unit,
            number_text(figure.p50_ms),
            number_text(figure.p99_ms),
            number_text(figure.cpu_ms),
            *link_cells(figure),
        ]
        peer = figures.get((report.peer, figure.case))
        if peer is not None and target != report.peer:
            row.append(f"{figure.rate / peer.rate:.1f}" if peer.rate else "")
            row.append(f"{peer.cpu_ms / figure.cpu_ms:.1f}" if figure.cpu_ms else "")
        rows.append(row)
    return rows


def show_table(title: str, headers: Sequence[str], rows: Rows) -> None:
    """Print a table on a terminal, or aligned plain lines otherwise.

    The first column is left-aligned, and the others are right-aligned.
    """
    if sys.stdout.isatty():
        table = Table(title=title, title_justify="left", title_style="bold", box=None)
        for number, head in enumerate(headers):
            table.add_column(head, justify="left" if number == 0 else "right", no_wrap=True)
        for row in rows:
            table.add_row(*row)
        Console().print(table)
        print()
        return
    widths = [
        max(len(row[column]) for row in [list(headers), *rows]) for column in range(len(headers))
    ]
    print(title)
    for row in [list(headers), *rows]:
        cells = [row[0].ljust(widths[0])]
        cells += [cell.rjust(width) for cell, width in zip(row[1:], widths[1:], strict=True)]
        print("  " + "  ".join(cells).rstrip())
    print()

"""The HTML report and the summary chart of `ringstack bench object`.

The report is one file without scripts or external resources. The charts show Ringstack's first API,
and the tables show every target.
"""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from bench.figure import (
    DELETE,
    GET,
    GET_STREAM,
    GET_UNIFORM,
    GET_ZIPF,
    HEAD_UNIFORM,
    KIB,
    LARGE_BUCKET_OPERATIONS,
    LIST_CHANGED,
    LISTED_NAMES,
    MIB,
    MIXED,
    PUT,
    PUT_STREAM,
    STREAM_BYTES,
    Case,
    number_text,
)
from bench.results import chart
from bench.results.chart import Bar, Panel
from bench.results.comparison import CaseComparison
from bench.results.report import (
    MEMORY_FILE_SYSTEMS,
    Report,
    Rows,
    comparison_table,
    link_cells,
    link_headers,
)
from bench.results.verdict import describe_concurrency

SUMMARY_CASES = (
    Case(GET_ZIPF, 4 * KIB, 1),
    Case(GET_ZIPF, 4 * KIB, 16),
    Case(GET_UNIFORM, 4 * KIB, 16),
    Case(HEAD_UNIFORM, 4 * KIB, 16),
    Case(GET, MIB, 16),
    Case(GET_STREAM, STREAM_BYTES, 1),
    Case(PUT, 4 * KIB, 16),
    Case(PUT, MIB, 16),
    Case(PUT_STREAM, STREAM_BYTES, 1),
    Case(MIXED, 4 * KIB, 16),
    Case(DELETE, 4 * KIB, 16),
    Case(LIST_CHANGED, LISTED_NAMES, 1),
)
RANGE_NOTE = (
    "Bars are medians, and lines span the slowest and fastest round. "
    "A tilde marks a ratio whose two ranges overlap. Red marks a lost case."
)
STYLE = """
body { font: 15px/1.5 Helvetica, Arial, sans-serif; color: #1c2430; background: #fff;
       max-width: 960px; margin: 2em auto; padding: 0 1em }
h2 { margin-top: 1.6em }
svg { max-width: 100% }
div { overflow-x: auto }
table { border-collapse: collapse; width: 100%; font-size: 13px }
th, td { padding: 4px 8px; border-bottom: 1px solid #dde2e8; text-align: left; vertical-align: top }
.numbers :is(th, td) { white-space: nowrap }
.numbers :is(th, td):not(:first-child) { text-align: right }
.warning { color: #b3261e; font-weight: bold }
"""
METHOD = (
    "All stores run at the same time, on one disk, and share the CPUs with the load generator.",
    "The stores take turns in every case, and their order rotates from round to round.",
    "The load generator compares every body. Rates count only correct responses.",
    "Every PUT has different content, so that deduplication saves no writes.",
    "GET and HEAD read random keys of the preceding PUT case, so that caches can serve them.",
    "The uniform, Zipf and mixed cases use the large bucket, after the same warm-up of each store.",
    "The mixed case sends 70 % GET, 10 % HEAD, 15 % PUT and 5 % DELETE requests.",
    "In a cluster, requests rotate over the nodes. Link bytes pass between nodes, per operation.",
    "GET stream reads each object for the first time. GET stream again repeats that read.",
    "LIST repeats an unchanged listing. LIST changed stores an object before each listing.",
    "CPU time covers all processes of a store during its rounds, but no kernel threads.",
)


def summary_chart(report: Report) -> str:
    """Return an SVG chart of the main cases and all lost cases, with notes on each store."""
    by_case = {comparison.case: comparison for comparison in _charted(report)}
    selected = [by_case[case] for case in SUMMARY_CASES if case in by_case]
    selected += [each for each in by_case.values() if each.is_loss and each not in selected]
    notes = [_describe_run(report), RANGE_NOTE]
    notes += [
        f"{name} ({setup.version}). {setup.layout}. Syncs: {setup.syncs}"
        for name, setup in report.setups.items()
    ]
    return _rate_chart(report, selected, notes)


def render(report: Report) -> str:
    """Return the complete report as an HTML document."""
    comparisons = _charted(report)
    setups = [[name, *setup] for name, setup in report.setups.items()]
    sections = [
        '<!doctype html><html lang="en"><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width, initial-scale=1">',
        f"<title>Object storage benchmark</title><style>{STYLE}</style>",
        f"<h1>Object storage benchmark</h1><p>{escape(_describe_run(report))}</p>",
        *_warnings(report),
        "<h2>Stores</h2>",
        _table(["Store", "Version", "Redundancy", "Synced before the response"], setups),
        *(f"<p>{escape(fill.text)}</p>" for fill in report.fills),
        "<h2>Throughput</h2>",
        _rate_chart(report, comparisons, [RANGE_NOTE]),
        _table(*comparison_table(report), style="numbers"),
        "<h2>CPU time and memory</h2>",
        chart.render(
            "Server CPU time per operation, and memory (shorter is better)",
            [*map(_cpu_panel, comparisons), _memory_panel(report)],
        ),
        "<h2>All measurements</h2>",
        _measurement_table(report),
        "<h2>Method</h2><ul>",
        *(f"<li>{escape(sentence)}</li>" for sentence in METHOD),
        "</ul></html>\n",
    ]
    return "\n".join(sections)


def _charted(report: Report) -> list[CaseComparison]:
    target = report.ringstack_targets[0]
    return [each for each in report.comparisons if each.ringstack.target == target]


def _describe_run(report: Report) -> str:
    cluster = "All nodes share one machine, with {delay_ms:g} ms of added delay. "
    return (
        (cluster if report.setting["nodes"] > 1 else "")
        + "{cpus} CPUs, Linux {kernel}, {file_system}, Python {python}. "
        "Rounds per case and store: {rounds}, of up to {round_seconds:g} s."
    ).format_map(report.setting)


def _warnings(report: Report) -> list[str]:
    warnings = [f"{count:,} failed: {label}" for label, count in report.errors.items()]
    if report.setting["file_system"] in MEMORY_FILE_SYSTEMS:
        warnings.append("The data was on an in-memory file system, where a sync costs nothing.")
    paragraphs = [f'<p class="warning">{escape(warning)}</p>' for warning in warnings]
    return paragraphs or ["<p>No request failed.</p>"]


def _rate_chart(report: Report, comparisons: Sequence[CaseComparison], notes: list[str]) -> str:
    nodes = "three nodes" if report.setting["nodes"] > 1 else "one machine"
    title = f"Throughput on {nodes} (longer is better), and Ringstack's ratio to the best peer"
    if (count := report.setting["peer_objects"]) < report.setting["objects"]:
        notes = [f"The peers' large buckets hold only {count:,} objects.", *notes]
    panels = [_rate_panel(each, report.setting["objects"]) for each in comparisons]
    return chart.render(title, panels, notes)


def _rate_panel(comparison: CaseComparison, objects: int) -> Panel:
    case = comparison.case
    bars = [
        Bar(
            figure.target,
            figure.rate,
            (min(figure.rates), max(figure.rates)),
            highlighted=figure is comparison.ringstack,
            has_errors=bool(figure.errors),
        )
        for figure in (comparison.ringstack, *comparison.peers)
    ]
    unit = "MB/s" if case.in_megabytes else "operations/s"
    bucket = f"{objects:,} objects, " if case.operation in LARGE_BUCKET_OPERATIONS else ""
    subtitle = f"{bucket}{describe_concurrency(case)}, {unit}"
    return Panel(case.title, subtitle, bars, comparison.ratio_text, comparison.is_loss)


def _cpu_panel(comparison: CaseComparison) -> Panel:
    bars = [
        Bar(figure.target, figure.cpu_ms, highlighted=figure is comparison.ringstack)
        for figure in (comparison.ringstack, *comparison.peers)
    ]
    return Panel(comparison.case.title, f"{describe_concurrency(comparison.case)}, CPU ms", bars)


def _memory_panel(report: Report) -> Panel:
    target = report.ringstack_targets[0]
    bars = [
        Bar(name, report.memory[name] / MIB, highlighted=name == target)
        for name in (target, *report.peer_targets)
    ]
    return Panel("Memory", "highest proportional set size after a case, MiB", bars)


def _measurement_table(report: Report) -> str:
    headers = ["Case", "Connections", "Store", "Operations", "Errors", "p50 ms", "p99 ms"]
    headers += ["Server CPU ms", "Client CPU ms", *link_headers(report)]
    rows = [
        [
            figure.case.title,
            str(figure.case.connections),
            figure.target,
            f"{figure.operations:,}",
            f"{sum(figure.errors.values()):,}",
            *map(number_text, (figure.p50_ms, figure.p99_ms, figure.cpu_ms, figure.client_cpu_ms)),
            *link_cells(figure),
        ]
        for figure in report.figures
    ]
    return _table(headers, rows, style="numbers")


def _table(headers: Sequence[str], rows: Rows, style: str = "") -> str:
    def row_of(tag: str, cells: Sequence[str]) -> str:
        return f"<tr>{''.join(f'<{tag}>{escape(cell)}</{tag}>' for cell in cells)}</tr>"

    lines = [row_of("th", headers), *(row_of("td", row) for row in rows)]
    return "\n".join([f'<div><table class="{style}">', *lines, "</table></div>"])

"""Ratios of Ringstack's results to a peer's and to the machine's upper bounds. Pure.

A floor is the minimum required ratio of Ringstack's rate to the peer's. For CPU time, it is the
minimum ratio of the peer's cost per operation to Ringstack's. Only figures from the same run are
compared.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from bench.figure import (
    GET,
    GET_STREAM,
    KIB,
    LIST,
    LISTED_NAMES,
    PUT,
    PUT_STREAM,
    STREAM_BYTES,
    Case,
    Ceilings,
    Figure,
)

Figures = Mapping[tuple[str, Case], Figure]

SMALL_PUT = Case(PUT, 4 * KIB, 16)
SMALL_GET = Case(GET, 4 * KIB, 16)
LISTING = Case(LIST, LISTED_NAMES, 1)
STREAM_IN = Case(PUT_STREAM, STREAM_BYTES, 1)
STREAM_OUT = Case(GET_STREAM, STREAM_BYTES, 1)

MIN_RATE_RATIOS = (
    (SMALL_PUT, 25.0),
    (SMALL_GET, 15.0),
    (LISTING, 15.0),
    (STREAM_IN, 1.5),
    (STREAM_OUT, 2.0),
)
MIN_CPU_RATIOS = ((SMALL_PUT, 15.0), (SMALL_GET, 15.0), (LISTING, 15.0))
REPLICAS = 3


class PeerComparison(NamedTuple):
    """A comparison with the peer.

    `ratio` is Ringstack's value over the peer's, or the inverse where lower is better.
    """

    what: str
    target: str
    ours: float
    theirs: float
    ratio: float
    floor: float

    @property
    def met(self) -> bool:
        """Whether the ratio reaches the required minimum."""
        return self.ratio >= self.floor

    def to_json(self) -> dict[str, Any]:
        """Return the comparison as plain data."""
        fields = {
            name: round(v, 3) if isinstance(v, float) else v for name, v in self._asdict().items()
        }
        return {**fields, "met": self.met}


class CeilingShare(NamedTuple):
    """A measured value (`ours`) and its upper bound (`ceiling`), in the same unit."""

    what: str
    target: str
    ours: float
    ceiling: float

    @property
    def ratio(self) -> float:
        """The fraction of the upper bound that was reached."""
        return self.ours / self.ceiling if self.ceiling else 0.0

    def to_json(self) -> dict[str, Any]:
        """Return the share as plain data."""
        return {
            "what": self.what,
            "target": self.target,
            "ours": round(self.ours, 2),
            "ceiling": round(self.ceiling, 2),
            "ratio": round(self.ratio, 4),
        }


def by_case(figures: Iterable[Figure]) -> Figures:
    """Index figures by target and case."""
    return {(figure.target, figure.case): figure for figure in figures}


def verdicts(figures: Figures, targets: Iterable[str], peer: str) -> list[PeerComparison]:
    """Compare each target with the peer, for each case that has a required ratio."""
    results = []
    targets = list(targets)
    for case, floor in MIN_RATE_RATIOS:
        for target in targets:
            figure, peer_figure = figures.get((target, case)), figures.get((peer, case))
            if figure and peer_figure and peer_figure.rate:
                label = f"{case.title}, {describe_concurrency(case)}"
                ratio = figure.rate / peer_figure.rate
                results.append(
                    PeerComparison(label, target, figure.rate, peer_figure.rate, ratio, floor)
                )
    for case, floor in MIN_CPU_RATIOS:
        for target in targets:
            figure, peer_figure = figures.get((target, case)), figures.get((peer, case))
            if figure and peer_figure and figure.cpu_ms:
                label = f"CPU ms per {case.title}"
                ratio = peer_figure.cpu_ms / figure.cpu_ms
                results.append(
                    PeerComparison(label, target, figure.cpu_ms, peer_figure.cpu_ms, ratio, floor)
                )
    return results


def shares(figures: Figures, targets: Iterable[str], ceilings: Ceilings) -> list[CeilingShare]:
    """Return each target's throughput relative to the machine's disk, HTTP and MD5 limits.

    The disk write limits are divided by `REPLICAS`, because each PUT writes that many copies.
    """
    bounds = (
        ("4 KiB PUT vs. synced appends", SMALL_PUT, ceilings.synced_blocks_per_second / REPLICAS),
        ("4 KiB GET vs. bare server", SMALL_GET, ceilings.bare_answers_per_second),
        ("256 MiB PUT vs. sequential writes", STREAM_IN, ceilings.write_mb_per_second / REPLICAS),
        ("256 MiB PUT vs. MD5 on one core", STREAM_IN, ceilings.md5_mb_per_second),
        ("256 MiB GET vs. cached reads", STREAM_OUT, ceilings.read_mb_per_second),
    )
    return [
        CeilingShare(label, target, figures[target, case].rate, bound)
        for label, case, bound in bounds
        for target in targets
        if (target, case) in figures
    ]


def describe_concurrency(case: Case) -> str:
    """Describe a case's connection count in words."""
    return "1 connection" if case.connections == 1 else f"{case.connections} connections"

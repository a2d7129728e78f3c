"""The comparison of Ringstack with the best of several peers, case by case. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from bench.figure import Case, Figure


class CaseComparison(NamedTuple):
    """The figures of one case, for one Ringstack target and for every peer that ran the case."""

    ringstack: Figure
    peers: list[Figure]

    @property
    def case(self) -> Case:
        """The compared case."""
        return self.ringstack.case

    @property
    def best_peer(self) -> Figure | None:
        """The figure with the highest median rate, or None if no peer completed an operation."""
        measured = (figure for figure in self.peers if figure.rate)
        return max(measured, key=lambda figure: figure.rate, default=None)

    @property
    def ratio(self) -> float | None:
        """Ringstack's median rate divided by that of the best peer."""
        return self.ringstack.rate / self.best_peer.rate if self.best_peer else None

    @property
    def is_loss(self) -> bool:
        """Whether a peer has a higher median rate than Ringstack."""
        return self.ratio is not None and self.ratio < 1

    @property
    def ranges_overlap(self) -> bool:
        """Whether the ranges of Ringstack and the best peer overlap, so that noise may decide."""
        if self.best_peer is None:
            return False
        rates, peer_rates = self.ringstack.rates, self.best_peer.rates
        return min(rates) <= max(peer_rates) and min(peer_rates) <= max(rates)

    @property
    def ratio_text(self) -> str:
        """The ratio as text, which starts with a tilde if the ranges overlap."""
        if self.ratio is None:
            return ""
        return f"{'~' if self.ranges_overlap else ''}{self.ratio:.2f} x"

    def to_json(self) -> dict[str, Any]:
        """Return the ratio to the best peer as plain data."""
        return {
            "target": self.ringstack.target,
            **self.case._asdict(),
            "best_peer": self.best_peer.target if self.best_peer else None,
            "ratio": None if self.ratio is None else round(self.ratio, 3),
            "ranges_overlap": self.ranges_overlap,
        }


def compare(figures: Sequence[Figure], target: str, peers: Sequence[str]) -> list[CaseComparison]:
    """Return a comparison with the targets named in `peers` for each case of `target`."""
    return [
        CaseComparison(
            figure, [peer for peer in figures if peer.case == figure.case and peer.target in peers]
        )
        for figure in figures
        if figure.target == target
    ]

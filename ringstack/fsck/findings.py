"""Findings and the report of an fsck run. Pure."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

FINDINGS_PER_KIND_MAX = 200  # Findings of each kind that are kept and shown.

KINDS = {
    "away": "a device is unreachable or unreadable",
    "read-only": "a device rejects writes",
    "log": "a log or an index is damaged",
    "count": "a table or statistic differs from the actual count",
    "minority": "a register's newest version is not on a majority",
    "behind": "a replica lacks the newest version of registers",
    "stray": "a device holds misplaced registers",
    "misplaced": "a shard holds names that belong in another shard",
    "bad": "data fails verification",
    "lost": "a blob cannot be reconstructed from its remaining pieces",
    "lost-page": "a page of an object's older versions is missing on all replicas",
    "incomplete": "a blob is missing pieces",
    "orphan": "an unreferenced blob is overdue for garbage collection",
}


class Finding(NamedTuple):
    """One inconsistency, with its kind and description."""

    kind: str
    text: str


class Report:
    """The findings, notes and counts of checked items from an fsck run."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.findings: list[Finding] = []
        self.notes: list[str] = []
        self.checked: dict[str, int] = dict.fromkeys(
            ("devices", "ranges", "registers", "records", "blobs", "pieces", "bytes"), 0
        )

    def add_finding(self, kind: str, text: str) -> None:
        """Record a finding."""
        self.counts[kind] += 1
        if self.counts[kind] <= FINDINGS_PER_KIND_MAX:
            self.findings.append(Finding(kind, text))

    def merge(self, other: Report) -> None:
        """Add the findings, notes and counts of another report."""
        for finding in other.findings:
            self.add_finding(*finding)
        self.counts += other.counts - Counter(finding.kind for finding in other.findings)
        self.notes += other.notes
        for item, count in other.checked.items():
            self.checked[item] += count

    @property
    def clean(self) -> bool:
        """True if there are no findings."""
        return not self.counts

    def as_dict(self) -> dict[str, object]:
        """Return the report as a dict for `--json` output."""
        return {
            "clean": self.clean,
            "looked": self.checked,
            "counts": dict(self.counts),
            "findings": [finding._asdict() for finding in self.findings],
            "notes": self.notes,
        }

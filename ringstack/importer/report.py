"""The options and the results of an import."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple


class Options(NamedTuple):
    """The options of `ringstack import s3`, whose help describes them."""

    dry_run: bool = False
    delete: bool = False
    overwrite: bool = False
    verify: bool = False
    ignore_etags: bool = False
    jobs: int = 32


class Report:
    """The progress of an import. `echo` prints one line.

    Attributes:
        counts: The current bucket's numbers of versions by outcome, and of bytes and keys.
        activity: The current step, for display.
    """

    def __init__(self, echo: Callable[[str], None]) -> None:
        self.echo, self.problems, self.activity = echo, 0, ""
        self.counts: Counter[str] = Counter()
        self._notes: set[str] = set()

    def problem(self, subject: str, text: str) -> None:
        """Report an object, setting or user that differs from the source."""
        self.problems += 1
        self.echo(_printable(f"problem: {subject}: {text}"))

    def note(self, subject: str, text: str) -> None:
        """Report an expected difference, once."""
        if (line := f"note: {subject}: {text}") not in self._notes:
            self._notes.add(line)
            self.echo(_printable(line))


def _printable(text: str) -> str:
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)

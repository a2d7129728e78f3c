"""The project's Markdown documents."""

from __future__ import annotations

from pathlib import Path

from tests.tidy.source import PACKAGES, ROOT
from tests.tidy.wording import files_below


def documents() -> list[Path]:
    directories = (ROOT / name for name in ("docs", *PACKAGES))
    nested = [path for directory in directories for path in files_below(directory, (".md",))]
    return [*sorted(ROOT.glob("*.md")), *nested]

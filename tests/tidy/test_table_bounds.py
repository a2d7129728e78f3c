"""Every SQL table has a stated bound in docs/internals/retention.md."""

from __future__ import annotations

import pkgutil
import re
from pathlib import Path

from ringstack.apid.services import SCHEMA_OWNERS

TEXT = (Path(__file__).parents[2] / "docs" / "internals" / "retention.md").read_text()


def test_every_table_has_exactly_one_stated_bound() -> None:
    """A table that is missing here needs a purge, a cap or an owner that deletes its rows."""
    section = TEXT.partition("## SQL tables")[2].partition("\n## ")[0]
    cells = re.findall(r"^\| (`.+?`) \| \w.+ \|$", section, re.MULTILINE)
    stated = re.findall(r"`(\w+)`", " ".join(cells))
    tables = [name for entry in SCHEMA_OWNERS for name in entry.load_schema().metadata.tables]
    assert (set(tables) - set(stated), set(stated) - set(tables)) == (set(), set())
    assert len(stated) == len(tables)


def test_the_named_limits_and_purges_exist() -> None:
    references = re.findall(r"`([\w.]+:\w+)`", TEXT)
    assert references
    for reference in references:
        pkgutil.resolve_name(reference)

"""Comparison of gathered facts to find inconsistencies. Pure.

The comparison runs as SQL in a temporary in-memory database and never touches the cloud's database.
The simulator runs the same queries on its clouds (`sim.plane.invariant_checker`).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping

import msgspec

from ringstack.apid.check.facts import COLUMNS, OBSERVED, Facts
from ringstack.apid.check.rules import BUSY, RULES, VIEWS, Rule


class Difference(msgspec.Struct, frozen=True):
    """An inconsistency between two parts of the cloud.

    `code` identifies the rule, `text` is a human-readable description and `about` is the row that
    the rule found. `mend` describes the repair, or is "" if no repair is safe. If `asked` is true,
    the repair runs only when requested by ID.
    """

    code: str
    text: str
    mend: str
    asked: bool
    about: dict[str, str | int | float | None]

    @property
    def ids(self) -> set[object]:
        """The IDs of the affected resources."""
        return {value for name, value in self.about.items() if name.endswith("id")}


def compare(facts: Facts) -> list[Difference]:
    """Run all consistency rules on the collected cloud state, and return the inconsistencies.

    Resources with an active job are skipped, because their state is still changing.
    """
    db = open_facts_database(facts)
    try:
        busy = {value for (value,) in db.execute(BUSY)}
        return [difference for difference in differences(db, RULES) if not difference.ids & busy]
    finally:
        db.close()


def open_facts_database(
    facts: Facts,
    columns: Mapping[str, str] = COLUMNS,
    observed: Mapping[str, str] = OBSERVED,
    views: Mapping[str, str] = VIEWS,
) -> sqlite3.Connection:
    """Return an in-memory database with the given tables and views, holding `facts`."""
    db = sqlite3.connect(":memory:")
    db.execute("ATTACH ':memory:' AS seen")
    for schema, tables in (("main", columns), ("seen", observed)):
        for table, names in tables.items():
            db.execute(f"CREATE TABLE {schema}.{table} ({names})")
            insert_rows(db, f"{schema}.{table}", facts.get(table, ()))
    add_views(db, views)
    return db


def insert_rows(db: sqlite3.Connection, table: str, rows: Iterable[tuple[object, ...]]) -> None:
    """Insert rows into a table."""
    row_list = list(rows)
    if row_list:
        placeholders = ", ".join("?" * len(row_list[0]))
        db.executemany(f"INSERT INTO {table} VALUES ({placeholders})", row_list)  # noqa: S608 - our own names


def add_views(db: sqlite3.Connection, views: Mapping[str, str] = VIEWS) -> None:
    """Create the views that the rules query."""
    for view, query in views.items():
        db.execute(f"CREATE TEMP VIEW {view} AS {query}")


def differences(db: sqlite3.Connection, rules: Mapping[str, Rule]) -> list[Difference]:
    """Run `rules` and return the differences that they find.

    The database must contain the service tables, the tables of `OBSERVED` and the views.
    """
    results = []
    for code, rule in rules.items():
        rows = db.execute(rule.query)
        names = [column[0] for column in rows.description]
        for values in rows:
            about = dict(zip(names, values, strict=True))
            mend = rule.repair if about.pop("certain", 1) else ""
            results.append(
                Difference(code, rule.text.format(**about), mend, rule.needs_confirmation, about)
            )
    return results


def persistent_differences(
    before: Iterable[Difference], now: Iterable[Difference]
) -> list[Difference]:
    """Return the differences in `now` that were also in `before`, unchanged.

    The other differences are assumed to be transient.
    """
    earlier = {(difference.code, difference.text) for difference in before}
    return [difference for difference in now if (difference.code, difference.text) in earlier]

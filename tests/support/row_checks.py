"""A check that every value written to a table has the type that its row type declares.

mypy cannot see through `Any`, so a JSON column's declared type could otherwise be untrue.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any, get_type_hints
from unittest import mock

import msgspec
import sqlalchemy as sa

from core.sql.sqlite import SqliteConnection
from core.sql.table import ROW_TYPES

column_types = cache(get_type_hints)


def check_values(table: sa.Table, values: Mapping[str, Any]) -> None:
    """Raise AssertionError if a value does not have its column's type."""
    for name, declared in column_types(ROW_TYPES[table.name]).items():
        if name not in values:
            continue
        is_json = isinstance(table.c[name].type, sa.JSON)
        try:
            msgspec.convert(
                json.loads(json.dumps(values[name])) if is_json else values[name], declared
            )
        except msgspec.ValidationError as error:
            raise AssertionError(f"{table.name}.{name} contradicts its type: {error}") from None


@contextlib.contextmanager
def checked_writes() -> Iterator[None]:
    """Check the first row of each INSERT and UPDATE that this process runs on SQLite."""
    execute = SqliteConnection.execute

    async def check_and_execute(db: SqliteConnection, statement: Any, values: Any = None) -> Any:
        is_write = isinstance(statement, sa.Insert | sa.Update)
        if is_write and values and statement.table.name in ROW_TYPES:
            check_values(statement.table, values[0] if isinstance(values, Sequence) else values)
        return await execute(db, statement, values)

    with mock.patch.object(SqliteConnection, "execute", check_and_execute):
        yield

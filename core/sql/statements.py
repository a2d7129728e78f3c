"""Translation of SQLAlchemy statements to SQL text and parameters, with a cache.

SQLAlchemy's engine spends several times as long on a statement as SQLite does, so this module uses
only its compiler. It relies on two private attributes, `_generate_cache_key` and
`_result_columns`; pyproject.toml therefore limits the SQLAlchemy version.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec
import sqlalchemy as sa
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.sql.compiler import SQLCompiler

from core.sql.connection import Parameters

STATEMENTS_MAX = 1000
EXPANSIONS_MAX = 16  # Texts cached for one statement, which differ in the lengths of IN lists.
EXPANSION_CHARS_MAX = 8000
NUMERIC_OID = 1700  # With this PostgreSQL type, a Float column converts any number to a float.
# NaN could not be decoded again.
JSON_OPTIONS: dict[str, Any] = {
    "json_serializer": partial(json.dumps, allow_nan=False),
    "json_deserializer": msgspec.json.decode,
}
SQLITE = SQLiteDialect_pysqlite(paramstyle="qmark", **JSON_OPTIONS)

Processor = Callable[[Any], Any]  # Converts a value to or from its stored form, such as JSON text.
ResultProcessors = Sequence[tuple[int, Processor]]  # With the position of each column.


class Prepared(NamedTuple):
    """SQL text, one list of values for each time that it runs, and the result's conversions."""

    sql: str
    values: Sequence[Sequence[object]]
    processors: ResultProcessors = ()


def _bind_processor(bind: sa.BindParameter[Any], dialect: sa.Dialect) -> Processor | None:
    if isinstance(bind.type, sa.TupleType):  # `sa.tuple_(a, b).in_(pairs)`, without JSON members.
        return tuple
    return bind.type.dialect_impl(dialect).bind_processor(dialect)


class _Compiled:
    """The parts of a statement that do not depend on its values."""

    def __init__(self, compiler: SQLCompiler) -> None:
        assert not compiler.literal_execute_params, "literal parameters are not supported"
        assert not compiler.prefetch, "column defaults in Python are not supported"
        self._compiler, dialect = compiler, compiler.dialect
        self._binds = [
            (name, bind.expanding, _bind_processor(bind, dialect))
            for name in compiler.positiontup or ()
            for bind in [compiler.binds[name]]
        ]
        if dialect.paramstyle == "numeric_dollar":  # The items of lists have the last numbers.
            self._binds.sort(key=lambda bind: bind[1])
        self._texts: dict[tuple[int, ...], str] = {}
        self._processors = [
            (position, processor)
            for position, column in enumerate(compiler._result_columns)  # noqa: SLF001
            if (
                processor := column.type.dialect_impl(dialect).result_processor(
                    dialect, NUMERIC_OID
                )
            )
        ]

    def bind(self, values: Parameters, embedded: Sequence[sa.BindParameter[Any]]) -> Prepared:
        """Combine the values passed by the caller with those embedded in the statement."""
        values_by_name = self._compiler.construct_params(
            values, embedded or None, escape_names=False
        )
        assert values_by_name is not None
        flat: list[object] = []
        lengths: tuple[int, ...] = ()
        for name, is_list, processor in self._binds:
            value = values_by_name[name]
            if is_list:
                lengths += (len(value),)
                for item in map(processor, value) if processor else value:
                    flat += item if isinstance(item, tuple) else (item,)
            else:
                flat.append(processor(value) if processor else value)
        if not lengths:
            return Prepared(self._compiler.string, [flat], self._processors)
        sql = self._texts.get(lengths)
        if sql is None:
            sql = self._compiler.construct_expanded_state(
                values_by_name, escape_names=False
            ).statement
            if len(self._texts) < EXPANSIONS_MAX and len(sql) <= EXPANSION_CHARS_MAX:
                self._texts[lengths] = sql
        return Prepared(sql, [flat], self._processors)


_compiled: dict[object, _Compiled] = {}  # In order of last use.


def prepare(
    statement: sa.Executable, value_sets: Sequence[Parameters], dialect: sa.Dialect = SQLITE
) -> Prepared:
    """Translate a statement that runs once for each of `value_sets`, which have the same keys.

    Raises:
        StatementError: A value is missing or cannot be stored.
    """
    assert isinstance(statement, sa.ClauseElement)
    key = statement._generate_cache_key()  # noqa: SLF001
    names = tuple(sorted(value_sets[0]))
    cache_key = key and (key.key, names, dialect.name)
    compiled = _compiled.pop(cache_key, None)
    if compiled is None:
        compiler = dialect.statement_compiler(dialect, statement, key, list(names))
        compiled = _Compiled(compiler)
    if key is not None:
        _compiled[cache_key] = compiled
        if len(_compiled) > STATEMENTS_MAX:
            del _compiled[next(iter(_compiled))]
    try:
        bound = [compiled.bind(values, key.bindparams if key else ()) for values in value_sets]
    except (ValueError, TypeError, sa.exc.InvalidRequestError) as error:
        raise sa.exc.StatementError(str(error), None, None, error) from error
    if len(bound) == 1:
        return bound[0]
    return Prepared(bound[0].sql, [prepared.values[0] for prepared in bound])


def convert_rows(stored_rows: list[Any], processors: ResultProcessors) -> list[Any]:
    """Convert stored values to Python values, for example by decoding JSON columns."""
    if not processors:
        return stored_rows
    converted = []
    for stored in stored_rows:
        row = list(stored)
        for position, processor in processors:
            row[position] = processor(row[position])
        converted.append(tuple(row))
    return converted

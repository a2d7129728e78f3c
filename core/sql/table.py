"""Tables that are defined by the type of their rows.

A row type is a TypedDict, and `define_table` derives the SQL columns from its fields. The type and
the table therefore cannot disagree, and mypy checks every use of a column name::

    class NoteRow(TypedDict):
        id: Id                                           # VARCHAR(64), the primary key
        project_id: Annotated[str, column(index=True)]   # VARCHAR(64)
        title: Name | None                               # VARCHAR(255), nullable
        created_us: int                                  # BIGINT
        tags: list[str]                                  # JSON

    note = define_table("note_note", metadata, NoteRow)

Services share one database, so each service prefixes its table names. Times are microseconds since
1970 UTC. The mypy plugin in `tools/mypy_tables.py` checks `table.c.name`, `Partial` and the column
names that are passed to `core.sql.rows`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import NoneType, UnionType
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Generic,
    NotRequired,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

import sqlalchemy as sa

ID_CHARS = 64
NAME_CHARS = 255
SCALAR_TYPES: Mapping[object, sa.types.TypeEngine[Any]] = {
    str: sa.String(ID_CHARS),
    int: sa.BigInteger(),
    float: sa.Float(),
    bool: sa.Boolean(),
    bytes: sa.LargeBinary(),
}

ROW_TYPES: dict[str, type] = {}  # By table name.

R = TypeVar("R", bound=Mapping[str, object])  # A row type.


class Partial(dict[str, Any], Generic[R]):
    """Annotation for a dictionary with any subset of a TypedDict's keys, such as an update."""


class WholeRow(Generic[R]):
    """Marker in the type of `sa.select(table)`, from which `rows.fetch_all` takes the row type."""


if TYPE_CHECKING:

    class Columns(sa.TypedColumns, Generic[R]):
        """The type of `table.c`."""

        __row_pos__: tuple[WholeRow[R]]

        def __getattr__(self, key: str) -> sa.Column[Any]: ...

    Table = sa.Table[Columns[R]]
else:
    Table = Annotated[R, sa.Table]  # Only needs to accept a type argument.


@dataclass(frozen=True, eq=False)
class ColumnOptions:
    """Arguments for `sa.Column`; see `column`."""

    options: Mapping[str, Any]


def column(sql_type: int | sa.types.TypeEngine[Any] | None = None, **options: Any) -> ColumnOptions:
    """Return the `Annotated` metadata for a column that differs from the defaults.

    Args:
        sql_type: An SQL type, or the maximum number of characters of a string.
        options: Keyword arguments of `sa.Column`, such as `index`, `unique` and `primary_key`.
    """
    if sql_type is not None:
        options["type_"] = sa.String(sql_type) if isinstance(sql_type, int) else sql_type
    return ColumnOptions(options)


def reference(target: str, *, ondelete: str | None = "CASCADE", **options: Any) -> ColumnOptions:
    """Return the `Annotated` metadata for a foreign key to `target` (`table.column`)."""
    return ColumnOptions({"references": (target, ondelete), **options})


Id = Annotated[str, column(primary_key=True)]
Indexed = Annotated[str, column(index=True)]
Name = Annotated[str, column(NAME_CHARS)]
Text = Annotated[str, column(sa.Text())]


def new_metadata() -> sa.MetaData:
    """Return an empty MetaData with the naming convention for constraints."""
    return sa.MetaData(
        naming_convention={
            "ix": "ix_%(table_name)s_%(column_0_N_name)s",
            "uq": "uq_%(table_name)s_%(column_0_N_name)s",
            "fk": "fk_%(table_name)s_%(column_0_N_name)s",
            "pk": "pk_%(table_name)s",
        }
    )


def define_table(
    name: str,
    metadata: sa.MetaData,
    row_type: type[R],
    *constraints: sa.schema.SchemaItem,
    **options: Any,
) -> Table[R]:
    """Define a table with one column for each field of `row_type`.

    A column is nullable if its type includes None. Types other than `str`, `int`, `float`, `bool`
    and `bytes` are stored as JSON. A value that the database generates is `NotRequired`.
    `constraints` and `options` are passed to `sa.Table`.
    """
    hints = get_type_hints(row_type, include_extras=True)
    columns = [_column(field, hint) for field, hint in hints.items()]
    table = sa.Table(name, metadata, *columns, *constraints, **options)
    ROW_TYPES[name] = row_type
    return cast("Table[R]", table)


def _column(name: str, hint: object) -> sa.Column[Any]:
    options: dict[str, Any] = {"nullable": False}
    python_type = _unwrap(hint, options)
    # Without `none_as_null`, SQLAlchemy would store None as the JSON text `null`.
    json_type = sa.JSON(none_as_null=options["nullable"])
    options.setdefault("type_", SCALAR_TYPES.get(python_type, json_type))
    if "references" not in options:
        return sa.Column(name, **options)
    target, ondelete = options.pop("references")
    return sa.Column(
        name, options.pop("type_"), sa.ForeignKey(target, ondelete=ondelete), **options
    )


def _unwrap(hint: object, options: dict[str, Any]) -> object:
    """Return the bare type of a field, and add the options that it implies to `options`."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in {Annotated, NotRequired}:
        python_type = _unwrap(arguments[0], options)
        for annotation in arguments[1:]:
            if isinstance(annotation, ColumnOptions):
                options.update(annotation.options)
        return python_type
    if origin in {Union, UnionType} and NoneType in arguments:
        options["nullable"] = True
        members = [member for member in arguments if member is not NoneType]
        if len(members) == 1:
            return _unwrap(members[0], options)
    return hint

"""Column types and constraint naming shared by the tables of all services.

Services share one database, so each service prefixes its table names. Times are microseconds since
1970 UTC. IDs are strings.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

ID_CHARS = 64
NAME_CHARS = 255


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


def id_column(name: str = "id", **options: Any) -> sa.Column[str]:
    """Return a string primary key column."""
    return sa.Column(name, sa.String(ID_CHARS), primary_key=True, **options)


def reference(name: str, target: str, **options: Any) -> sa.Column[str]:
    """Return a foreign key column with ON DELETE CASCADE, NOT NULL by default."""
    options.setdefault("nullable", False)
    return sa.Column(
        name, sa.String(ID_CHARS), sa.ForeignKey(target, ondelete="CASCADE"), **options
    )


def text_column(name: str, chars: int = ID_CHARS, **options: Any) -> sa.Column[str]:
    """Return a string column of at most `chars` characters, NOT NULL by default."""
    options.setdefault("nullable", False)
    return sa.Column(name, sa.String(chars), **options)


def number_column(name: str, **options: Any) -> sa.Column[int]:
    """Return a 64-bit integer column, NOT NULL by default."""
    options.setdefault("nullable", False)
    return sa.Column(name, sa.BigInteger, **options)


def time_column(name: str, **options: Any) -> sa.Column[int]:
    """Return a timestamp column in microseconds since 1970 UTC."""
    return number_column(name, **options)


def flag_column(name: str) -> sa.Column[bool]:
    """Return a NOT NULL boolean column."""
    return sa.Column(name, sa.Boolean, nullable=False)


def object_column(name: str = "extra", **options: Any) -> sa.Column[Any]:
    """Return a JSON column, NOT NULL by default."""
    options.setdefault("nullable", False)
    return sa.Column(name, sa.JSON, **options)

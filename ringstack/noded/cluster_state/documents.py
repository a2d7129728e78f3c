"""Named, versioned byte strings, changed by compare-and-swap in the caller's transaction.

A name starts with the prefix of its subject, such as `ring/`. The version of a name never
decreases, even across a deletion, so equal versions imply equal contents.
"""

from __future__ import annotations

from functools import cache
from typing import Any, NamedTuple

import sqlalchemy as sa

from core.errors import Conflict
from core.sql import rows
from core.sql.database import Connection
from ringstack.noded.cluster_state.tables import document


class Document(NamedTuple):
    """One version of a document. A name that was never written has version 0 and no body."""

    version: int = 0
    body: bytes | None = None


async def read(db: Connection, name: str) -> Document:
    """Return a document. Its body is None if it was deleted or never written."""
    row = await rows.first_by(db, document, name=name)
    return Document() if row is None else Document(row["version"], row["body"])


async def read_all(db: Connection, prefix: str) -> dict[str, Document]:
    """Return the documents whose names start with `prefix`, including deleted ones, by name."""
    return {
        row["name"]: Document(row["version"], row["body"])
        for row in await rows.fetch_all(db, _select_all(prefix))
    }


async def versions(db: Connection, prefix: str) -> dict[str, int]:
    """Return the versions of the documents that `read_all` returns, without reading the bodies."""
    return dict(await rows.fetch_tuples(db, _select_versions(prefix)))


async def write(db: Connection, name: str, body: bytes | None, *, expected_version: int) -> int:
    """Replace a document, or delete it if `body` is None, and return its new version.

    Args:
        db: A write transaction.
        name: At most 255 characters.
        body: The new contents.
        expected_version: The version that the caller read.

    Raises:
        Conflict: The document has another version.
    """
    current = sa.select(document.c.version).where(document.c.name == name)
    if max(await rows.fetch_values(db, current), default=0) != expected_version:
        raise Conflict(
            "ConcurrentChange", f"another command changed {name} at the same time: try again"
        )
    version = expected_version + 1
    if expected_version:
        await rows.update_where(
            db, document, {"version": version, "body": body}, document.c.name == name
        )
    else:
        await rows.insert(db, document, {"name": name, "version": version, "body": body})
    return version


async def confirm(db: Connection, name: str) -> None:
    """Rewrite an existing document unchanged, so that the commit confirms the caller's reads.

    See `state_rows.confirm` for the reason.
    """
    await rows.update_where(db, document, {"name": name}, document.c.name == name)


@cache
def _select_all(prefix: str) -> sa.Select[Any]:
    return sa.select(document).where(_starts_with(prefix))


@cache
def _select_versions(prefix: str) -> sa.Select[str, int]:
    return sa.select(document.c.name, document.c.version).where(_starts_with(prefix))


def _starts_with(prefix: str) -> rows.Condition:
    # LIKE ignores case in SQLite.
    return sa.func.substr(document.c.name, 1, len(prefix)) == prefix

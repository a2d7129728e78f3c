"""Both backends must give the same results as SQLAlchemy's engine, also from its cache."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from core.sql import rows
from tests.support.databases import ALL, open_database

METADATA = sa.MetaData()
ITEM = sa.Table(
    "item",
    METADATA,
    sa.Column("id", sa.String, primary_key=True),
    sa.Column("size", sa.BigInteger),
    sa.Column("flag", sa.Boolean),
    sa.Column("document", sa.JSON(none_as_null=True)),
    sa.Column("data", sa.LargeBinary),
)
ITEMS = [
    {
        "id": f"i{n}",
        "size": n,
        "flag": n % 2 == 0,
        "document": {"n": [n]} if n else None,
        "data": b"\0",
    }
    for n in range(450)
]
C = ITEM.c
STATEMENTS: dict[str, Callable[[int], Any]] = {
    "all columns": lambda n: sa.select(ITEM).where(C.size >= n),
    "lists": lambda n: sa.select(C.id).where(C.size.in_(range(n)), C.id.not_in(["i1"] * (n % 2))),
    "list used twice": lambda n: sa.select(C.size.in_(range(n))).where(C.size.in_(range(n + 1))),
    "values around lists": lambda n: (
        sa.select(C.size + n)
        .where(C.size.in_(range(n + 9)), C.size > n, C.id.not_in(["i5"]))
        .limit(n + 3)
    ),
    "numbers": lambda n: sa.select(sa.func.sum(C.size), sa.cast(sa.func.max(C.size + n), sa.Float)),
    "pairs": lambda n: sa.select(C.id).where(
        sa.tuple_(C.id, C.flag).in_([(f"i{k}", True) for k in range(n)])
    ),
    "limit": lambda n: sa.select(C.flag, C.document).order_by(C.size.desc()).limit(n).offset(n),
    "labels": lambda n: sa.select((C.size + n).label("sum"), C.id, C.id.label("again")),
    "JSON path": lambda n: sa.select(C.document["n"]).where(C.document["n"][0].as_integer() == n),
    "like": lambda n: sa.select(sa.func.count()).where(C.id.contains(f"{n}%", autoescape=True)),
    "union": lambda n: sa.union(*(sa.select(C.flag).where(C.size == k) for k in (n, 2 * n))),
    "subquery": lambda n: sa.select(sa.exists().where(C.size == -n)),
    "update": lambda n: (
        sa.update(ITEM).where(C.size == n).values(document=[n], size=C.size + 1000).returning(ITEM)
    ),
    "delete": lambda n: sa.delete(ITEM).where(C.size < n).returning(C.document),
}


@pytest.fixture(params=ALL)
def url(request: pytest.FixtureRequest) -> str:
    return "" if request.param == "sqlite" else request.getfixturevalue("postgres").new_database()


@pytest.mark.parametrize("name", STATEMENTS)
def test_statement_gives_the_results_of_the_engine(tmp_path: Path, url: str, name: str) -> None:
    numbers = (2, 0, 3, 1, 2)

    def run_on_engine(connection: sa.Connection) -> list[Any]:
        METADATA.create_all(connection)
        connection.execute(sa.insert(ITEM), ITEMS)
        results = [list(map(tuple, connection.execute(STATEMENTS[name](n)))) for n in numbers]
        METADATA.drop_all(connection)
        return results

    async def work() -> None:
        database = open_database(tmp_path, url)
        async with database.write() as db:
            expected = await db.run_sync(run_on_engine)
            await db.run_sync(METADATA.create_all)
            await rows.insert_all(db, ITEM, ITEMS)
            actual = [(await db.execute(STATEMENTS[name](n))).all() for n in numbers]
        await database.close()
        assert repr(actual) == repr(expected)  # In a plain comparison, 1 would equal True.

    asyncio.run(work())


def test_connection_cannot_be_used_after_its_transaction(tmp_path: Path, url: str) -> None:
    """The statement would otherwise run in the next transaction on the pooled connection."""

    async def work() -> None:
        database = open_database(tmp_path, url)
        async with database.write() as db:
            await db.run_sync(METADATA.create_all)
        async with database.write():
            with pytest.raises(AssertionError, match="has ended"):
                await rows.insert(db, ITEM, ITEMS[0])
        await database.close()

    asyncio.run(work())


def test_failed_schema_change_is_rolled_back(tmp_path: Path, url: str) -> None:
    async def work() -> None:
        database = open_database(tmp_path, url)
        with pytest.raises(ZeroDivisionError):  # noqa: PT012
            async with database.alter() as db:
                await db.run_sync(METADATA.create_all)
                raise ZeroDivisionError
        async with database.read() as db:
            assert await db.run_sync(lambda sync: sa.inspect(sync).get_table_names()) == []
        await database.close()

    asyncio.run(work())

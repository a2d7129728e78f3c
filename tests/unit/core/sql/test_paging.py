"""Tests of keyset paging and row visibility, on SQLite and PostgreSQL."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import product
from typing import Any, TypedDict
from unittest import mock

import pytest
import sqlalchemy as sa

from core.api.context import RequestContext
from core.api.fault import Fault
from core.api.paging import Dialect, by_name, page_url
from core.api.query import Query
from core.api.visibility import get_visible, visible_rows
from core.sql import rows
from core.sql.database import Database
from core.sql.paging import Page, PageRequest, RowFilter, SortKey, fetch_page, slice_page
from core.sql.table import Id, define_table, new_metadata
from tests.support.databases import ALL, open_database


class NoteRow(TypedDict):
    id: Id
    project_id: str
    size: int | None
    public: bool


METADATA = new_metadata()
NOTE = define_table("paging_note", METADATA, NoteRow)
NOTES: list[NoteRow] = [
    {"id": f"{n:03}", "project_id": "ab"[n % 2], "size": n % 3 or None, "public": n % 5 == 0}
    for n in range(300)
]
BY_ID = [SortKey(NOTE.c.id)]
Run = Callable[[Callable[[Database], Any]], Any]


@pytest.fixture(scope="module", params=ALL)
def run(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    """Provide a function that runs a coroutine function on a database with `NOTES`."""
    url = "" if request.param == "sqlite" else request.getfixturevalue("postgres").new_database()
    database = open_database(tmp_path_factory.mktemp("paging"), url)

    async def fill() -> None:
        async with database.write() as db:
            await db.run_sync(METADATA.create_all)
            await rows.insert_all(db, NOTE, NOTES)

    with asyncio.Runner() as runner:
        runner.run(fill())
        yield lambda work: runner.run(work(database))
        runner.run(database.close())


def read(run: Run, request: PageRequest, *where: Any, row_filter: Any = None) -> Page[NoteRow]:
    statement = sa.select(NOTE).where(*where)
    return run(lambda database: fetch_page(database, statement, request, row_filter))


def ids(page: Page[NoteRow]) -> list[str]:
    return [row["id"] for row in page.rows]


@pytest.mark.parametrize("row_filter", [None, RowFilter(lambda _: True, batch_rows_max=2)])
def test_pages_follow_the_order_through_ties_and_nulls(run: Run, row_filter: Any) -> None:
    for descending, null_is_highest, reverse in product([False, True], repeat=3):
        null_value = 9 if null_is_highest else -9
        expected = sorted(NOTES[:14], key=lambda row: not row["public"])
        expected.sort(key=lambda row, null=null_value: row["size"] or null, reverse=descending)
        order = [
            SortKey(NOTE.c.size, descending, null_is_highest),
            SortKey(NOTE.c.public, descending=True),
            *BY_ID,
        ]
        request, collected = PageRequest(order, 3, reverse=reverse), []
        while True:
            page = read(run, request, NOTE.c.id < "014", row_filter=row_filter)
            assert page[:3] == slice_page(expected, request, lambda row: row["id"])[:3]
            collected = page.rows + collected if reverse else collected + page.rows
            if not page.has_more:
                break
            request = request._replace(marker=ids(page)[0 if reverse else -1])
        assert collected == expected


@pytest.mark.parametrize("marker", ["deleted", "001", "000"])
def test_missing_foreign_and_filtered_markers_are_rejected_alike(run: Run, marker: str) -> None:
    request = Dialect().page(Query(f"marker={marker}"), *BY_ID)
    private = RowFilter(lambda row: not row["public"])
    with pytest.raises(Fault, match=f"The marker {marker} could not be found"):
        read(run, request, visible_rows("a", NOTE.c.project_id), row_filter=private)


@pytest.mark.parametrize("in_sql", [True, False])
def test_offset_follows_the_marker_and_total_ignores_both(run: Run, in_sql: bool) -> None:
    request = PageRequest(BY_ID, 2, "280", offset=1, with_total=True)
    where, row_filter = (
        ([NOTE.c.public], None) if in_sql else ([], RowFilter(lambda row: row["public"]))
    )
    page = read(run, request, *where, row_filter=row_filter)
    assert (ids(page), page.is_full, page.has_more, page.total) == (["290", "295"], True, False, 60)
    empty = read(run, request._replace(limit=0), *where, row_filter=row_filter)
    assert (empty.rows, empty.is_full) == ([], False)


def test_a_page_reads_only_the_rows_that_it_needs(run: Run) -> None:
    def batch_sizes(row_filter: Any) -> list[int]:
        sizes, fetch_all = [], rows.fetch_all

        async def counting(*arguments: Any) -> list[Any]:
            sizes.append(len(batch := await fetch_all(*arguments)))
            return batch

        with mock.patch.object(rows, "fetch_all", counting):
            read(run, PageRequest(BY_ID, 5, "100"), row_filter=row_filter)
        return sizes

    assert batch_sizes(None) == [1, 6]
    assert batch_sizes(RowFilter(lambda row: row["public"])) == [1, 6, 24]
    only_marker = RowFilter(lambda row: row["id"] == "100", batch_rows_max=80)
    assert batch_sizes(only_marker) == [1, 6, 24, 80, 80, 9]


def test_list_contains_own_and_shared_rows(run: Run) -> None:
    def listed(*shared: Any, all_projects: bool = False) -> list[str]:
        visible = visible_rows("a", NOTE.c.project_id, *shared, all_projects=all_projects)
        return ids(read(run, PageRequest(BY_ID, 4), visible))

    assert listed() == ["000", "002", "004", "006"]
    assert listed(NOTE.c.public) == ["000", "002", "004", "005"]
    assert listed(all_projects=True) == ["000", "001", "002", "003"]


def test_foreign_row_is_not_found_except_by_an_administrator(run: Run) -> None:
    def get(row_id: str, *, admin: bool) -> NoteRow:
        policy = mock.Mock(allows=lambda rule, *_: admin and rule == "context_is_admin")
        context = RequestContext(policy, mock.Mock(project_id="a"), rule="note:get")

        async def work(database: Database) -> NoteRow:
            async with database.read() as db:
                return await get_visible(db, context, NOTE, row_id, lambda _: Fault(404, "No note"))

        try:
            return run(work)
        finally:
            assert context.may_see_not_found()

    assert get("000", admin=False) == NOTES[0]
    assert get("001", admin=True) == NOTES[1]
    for row_id, admin in (("001", False), ("missing", False), ("missing", True)):
        with pytest.raises(Fault, match="No note"):
            get(row_id, admin=admin)


def test_dialect_parses_both_sort_syntaxes() -> None:
    dialect, columns = Dialect(limit_max=10), by_name(NOTE.c.size, created_at=NOTE.c.public)

    def parsed(raw: str) -> tuple[int | None, list[tuple[str, bool]]]:
        request = dialect.sorted_page(Query(raw), columns, NOTE.c.id)
        return request.limit, [(key.column.name, key.descending) for key in request.order]

    assert parsed("limit=99") == (10, [("public", True), ("id", True)])
    assert parsed("sort=size:asc,size") == parsed("sort_key=size&sort_dir=asc")
    for raw in ("limit=-1", "limit=", "sort=id", "sort=size:up", "sort=size&sort_dir=asc"):
        with pytest.raises(Fault):
            parsed(raw)
    assert replace(dialect, unset=[("limit", "")], limit_default=7).page(Query("limit=")).limit == 7


def test_page_url_replaces_the_position_and_keeps_the_filters() -> None:
    query = Query("marker=a&name=x+y&offset=2")
    assert page_url("/notes", query, "b", offset=None) == "/notes?name=x+y&marker=b"
    assert page_url("/notes", Query("marker=a")) == "/notes"

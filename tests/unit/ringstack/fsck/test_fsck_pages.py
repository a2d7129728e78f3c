"""Tests that fsck reports the lost pages of version histories, and no other pages."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringstack.fsck import checker, page_check
from ringstack.fsck.ledger import Ledger
from ringstack.fsck.survey import Survey
from store import names
from store.record import VERSIONS, ListQuery, ObjectName
from tests.support.local_cluster import LocalCluster
from tests.unit.ringstack.fsck.fsck_cluster import ACCOUNT, check, on_cluster
from tests.unit.store.repair.replicas import draft, pieces

KEY = ObjectName(ACCOUNT, "plain", "history")


async def write_pages(cluster: LocalCluster) -> list[str]:
    """Write a history with pages of two heights, and return the names of the pages."""
    store = cluster.store
    await store.update_container(ACCOUNT, "plain", {"versioning": "enabled"})
    store.pages.page_entries = 2
    for _ in range(7):
        await store.put_object(KEY, pieces(b""), draft)
    listed = await store.list_objects(ACCOUNT, "plain", ListQuery(), space=VERSIONS)
    return [row.name for row in listed.rows]


def test_each_lost_page_is_reported(tmp_path: Path) -> None:
    async def scenario(cluster: LocalCluster) -> None:
        store, pages = cluster.store, await write_pages(cluster)
        assert len(pages) == 4
        assert not (await check(cluster)).counts["lost-page"]
        for page in pages:
            where = KEY._replace(name=page, space=VERSIONS)
            handle = await store._containers.read(ACCOUNT, "plain")
            stored = await store.registers.read(handle.register(page.encode(), VERSIONS))
            entry = names.object_entry(names.decode_object(stored.record), b"")
            await store.discard_objects(ACCOUNT, "plain", [page], space=VERSIONS)
            findings = (await check(cluster)).findings
            [text] = [text for kind, text in findings if kind == "lost-page"]
            assert page in text
            assert "'history' in 'plain'" in text
            await store.records.mutate(where, lambda _, entry=entry: entry)

    on_cluster(tmp_path, scenario)


@pytest.mark.parametrize("deletes", [False, True])
def test_pages_that_change_during_the_check_are_not_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, deletes: bool
) -> None:
    """The listing misses every page, as if it was written later or deleted with its versions."""

    async def scenario(cluster: LocalCluster) -> None:
        async def check_pages(survey: Survey, ledger: Ledger) -> None:
            assert list(ledger.unmatched_page_references())
            if deletes:
                await cluster.store.prune_versions(KEY, lambda versions: versions[1:])
            await page_check.check_pages(survey, ledger)

        await write_pages(cluster)
        monkeypatch.setattr(Ledger, "add_page", lambda *_: None)
        monkeypatch.setattr(checker, "check_pages", check_pages)
        assert not (await check(cluster)).counts["lost-page"]

    on_cluster(tmp_path, scenario)

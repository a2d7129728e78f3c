"""Tests that lifecycle rules give the same result in windows as on a whole version history."""

from __future__ import annotations

import pytest

from proxy.s3 import lifecycle
from proxy.s3.lifecycle import DAY_US, Rule
from proxy.s3.operations import expiration
from store import names
from store.history import version_order, versions
from store.record import ListQuery, ObjectRecord, Versions
from tests.unit.store.cloud import A, C, Cloud, object_name, on_cloud

COUNT, WINDOW = 600, 150


def version(number: int) -> ObjectRecord:
    """Return the version of day `number`. The last is a marker, and the 200 oldest are small."""
    at_us = number * DAY_US
    info = Versions(version_order.new_id(at_us, bytes(6)), marker=number == COUNT)
    return ObjectRecord(at_us, 1 + (number > 200), "", "", {}, (), 0, versions=info)


@pytest.mark.parametrize(
    ("rule", "remaining"),
    [
        (Rule("all", True, noncurrent_days=1, markers=True), 0),
        (Rule("newer", True, noncurrent_days=1, noncurrent_kept=200, markers=True), 201),
        (Rule("days", True, noncurrent_days=300, markers=True), 291),
        (Rule("size", True, larger_than=1, noncurrent_days=1, noncurrent_kept=100), 301),
        (Rule("markers", True, markers=True), COUNT),
    ],
    ids=lambda value: getattr(value, "id", None),
)
def test_windows_expire_the_same_versions(
    rule: Rule, remaining: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    history = [version(number) for number in range(COUNT, 0, -1)]
    now_us = (COUNT + 10) * DAY_US
    expired = lifecycle.expired_versions([rule], "o", history, now_us, DAY_US)
    expected = [each.version_id for each in history if each not in expired]
    assert len(expected) == remaining
    monkeypatch.setattr(expiration, "PRUNE_VERSIONS_MAX", WINDOW)
    monkeypatch.setattr(lifecycle, "rules_of", lambda _: (rule,))

    async def scenario(cloud: Cloud) -> None:
        store, key = cloud.store, object_name("o")
        await store.update_container(A, C, {"versioning": "enabled"})
        store.pages.page_entries = 16
        entry = names.object_entry(versions.combine([*history, version(0)]), b"")
        await store.records.mutate(key, lambda _: entry)
        await store.delete_version(key, version(0).version_id)  # This moves the rest to pages.
        windows: list[list[ObjectRecord]] = []
        await store.prune_versions(key, lambda got: windows.append([*got]) or [], skip=7, limit=50)
        assert windows[-1] == history[-57:-7]
        worker = expiration.LifecycleWorker(store._env, store)
        assert (await worker._prune(A, C, "o", now_us)).versions == len(expired)
        rows = (await store.list_versions(A, C, ListQuery())).rows
        assert [row.summary.version_id for row in rows if row.summary] == expected

    on_cloud(scenario)

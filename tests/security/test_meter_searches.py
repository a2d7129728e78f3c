"""Expensive search filters are rejected, or delay only their own project."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from core.errors import Unavailable
from core.fair_lock import REQUESTER
from ringstack.services.telemetry.query_runner import SearchLimiter
from tests.support.services.telemetry_harness import TelemetryHarness


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TelemetryHarness]:
    with contextlib.closing(TelemetryHarness(tmp_path_factory.mktemp("searches"))) as harness:
        yield harness


def search_statuses(harness: TelemetryHarness, tree: Any) -> list[int]:
    """Return the status that each resource search endpoint gives for a filter."""
    body = {"resource_type": "volume", "search": tree, "operations": "(metric a mean)"}
    return [
        harness.metric("POST", "/v1/search/resource/volume", tree).status,
        harness.metric("DELETE", "/v1/resource/volume", tree).status,
        harness.metric("POST", "/v1/aggregation/resource/volume/metric/a", tree).status,
        harness.metric("POST", "/v1/aggregates", body).status,
    ]


def nested_filter(levels: int, leaf: Any) -> Any:
    tree = leaf
    for level in range(levels):
        tree = {("and", "or")[level % 2]: [leaf, tree]}
    return tree


def test_number_of_like_patterns_is_limited(harness: TelemetryHarness) -> None:
    like = {"like": {"display_name": "%a%"}}
    assert search_statuses(harness, {"or": [like] * 20}) == [200, 200, 200, 404]
    assert search_statuses(harness, {"or": [like] * 21}) == [400] * 4


def test_search_depth_is_limited(harness: TelemetryHarness) -> None:
    leaf = {"!=": {"display_name": "a"}}
    assert search_statuses(harness, nested_filter(19, leaf)) == [200, 200, 200, 404]
    assert search_statuses(harness, nested_filter(21, leaf)) == [400] * 4


def test_project_waits_only_for_its_own_searches(harness: TelemetryHarness) -> None:
    searches = SearchLimiter()

    async def search(project: str) -> None:
        REQUESTER.set(project)
        async with searches.read(harness.database):
            pass

    async def work() -> None:
        REQUESTER.set("greedy")
        async with searches.read(harness.database):
            await asyncio.create_task(search("modest"))
            searches.timeout_s = 0
            with pytest.raises(Unavailable, match="timed out"):
                await asyncio.create_task(search("greedy"))

    harness.run(work())


@pytest.mark.parametrize(("levels", "status"), [(20, 200), (21, 400), (48, 400)])
def test_alarm_filter_depth_is_limited(harness: TelemetryHarness, levels: int, status: int) -> None:
    body = {"filter": json.dumps(nested_filter(levels, {"=": {"severity": "low"}}))}
    assert harness.alarming("POST", "/v2/query/alarms", body).status == status


def test_number_of_alarm_list_conditions_is_limited(harness: TelemetryHarness) -> None:
    query = "&".join(["q.field=name&q.value=a"] * 101)
    assert harness.alarming("GET", f"/v2/alarms?{query}").status == 400

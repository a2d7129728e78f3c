"""Filters that are made to hurt: each is refused, or costs its own project's time alone."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from core.errors import Unavailable
from core.sql.fair_lock import ASKER
from meterd.query_runner import Searches
from tests.support.telemetry_harness import MeterSite


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MeterSite]:
    with contextlib.closing(MeterSite(tmp_path_factory.mktemp("searches"))) as made:
        yield made


def doors(site: MeterSite, tree: Any) -> list[int]:
    """What each door that searches for resources answers."""
    body = {"resource_type": "volume", "search": tree, "operations": "(metric a mean)"}
    return [
        site.metric("POST", "/v1/search/resource/volume", tree).status,
        site.metric("DELETE", "/v1/resource/volume", tree).status,
        site.metric("POST", "/v1/aggregation/resource/volume/metric/a", tree).status,
        site.metric("POST", "/v1/aggregates", body).status,
    ]


def nested(levels: int, leaf: Any) -> Any:
    tree = leaf
    for level in range(levels):
        tree = {("and", "or")[level % 2]: [leaf, tree]}
    return tree


def test_a_search_has_few_patterns(site: MeterSite) -> None:
    like = {"like": {"display_name": "%a%"}}
    assert doors(site, {"or": [like] * 20}) == [200, 200, 200, 404]
    assert doors(site, {"or": [like] * 21}) == [400] * 4


def test_a_search_is_as_deep_as_databases_take(site: MeterSite) -> None:
    same = {"!=": {"display_name": "a"}}
    assert doors(site, nested(19, same)) == [200, 200, 200, 404]
    assert doors(site, nested(21, same)) == [400] * 4


def test_a_project_waits_for_its_own_searches_alone(site: MeterSite) -> None:
    searches = Searches()

    async def search(who: str) -> None:
        ASKER.set(who)
        async with searches.read(site.database):
            pass

    async def work() -> None:
        ASKER.set("greedy")
        async with searches.read(site.database):
            await asyncio.create_task(search("modest"))
            searches.most_s = 0
            with pytest.raises(Unavailable, match="too long"):
                await asyncio.create_task(search("greedy"))

    site.run(work())


@pytest.mark.parametrize(("levels", "status"), [(20, 200), (21, 400), (48, 400)])
def test_a_filter_of_alarms_is_as_deep_as_databases_take(
    site: MeterSite, levels: int, status: int
) -> None:
    body = {"filter": json.dumps(nested(levels, {"=": {"severity": "low"}}))}
    assert site.alarming("POST", "/v2/query/alarms", body).status == status


def test_a_list_of_alarms_has_few_conditions(site: MeterSite) -> None:
    query = "&".join(["q.field=name&q.value=a"] * 101)
    assert site.alarming("GET", f"/v2/alarms?{query}").status == 400

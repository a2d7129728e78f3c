"""Lists of events, of a stack alone and with those within it, as Heat's client pages and follows them."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import pytest
from heatclient.common.utils import EventLogContext

from tests.support.orchestration_harness import (
    OrchestrationHarness,
    for_test,
    resource,
    slow,
    template_of,
)

FILES = {"in.yaml": json.dumps(template_of(leaf=slow(5)))}


def template(count: int) -> dict[str, Any]:
    group = resource("OS::Heat::ResourceGroup", count=count, resource_def=resource("in.yaml"))
    return template_of(group=group, plain=for_test())


def events(site: OrchestrationHarness, query: str, path: str = "") -> list[dict[str, Any]]:
    reply = site.stack("GET", f"{path or site.path()}/events?{query}")
    assert reply.status == 200, reply
    return list(reply.body["events"])


def link(event: dict[str, Any], rel: str) -> str:
    """The path below the project's; empty when there is no such link."""
    found = [one["href"] for one in event["links"] if one["rel"] == rel]
    return "".join(f"/stacks/{one.partition('/stacks/')[2]}" for one in found)


def test_one_list_has_so_many_levels(site: OrchestrationHarness) -> None:
    """Each event leads to its own stack and to the one that was asked; no other stack's are among them."""
    site.make(template(2), files=FILES)
    site.make(template(1), "two", files=FILES)
    for depth, count in ((0, 1), (1, 2), (2, 4), (99, 4)):
        told = events(site, f"nested_depth={depth}")
        assert len({link(one, "stack") for one in told}) == count
        assert {link(one, "root_stack") for one in told} == {site.path() if depth else ""}
        assert [one["event_time"] for one in told] == sorted(one["event_time"] for one in told)
    leaves = events(site, "nested_depth=2&resource_name=leaf&resource_status=COMPLETE")
    assert [site.stack("GET", link(one, "self")).status for one in leaves] == [200, 200]
    group = link(events(site, "nested_depth=1&resource_name=0")[0], "stack")
    assert len({link(one, "stack") for one in events(site, "nested_depth=1", group)}) == 3


@pytest.mark.parametrize("order", ["", "sort_dir=desc", "sort_keys=resource_type"])
@pytest.mark.parametrize("depth", [0, 2])
def test_pages_are_the_whole_list(site: OrchestrationHarness, order: str, depth: int) -> None:
    site.make(template(2), files=FILES)
    query = f"nested_depth={depth}&{order}"
    whole, paged = events(site, query), events(site, f"{query}&limit=4")
    while page := events(site, f"{query}&limit=4&marker={paged[-1]['id']}"):
        assert len(page) <= 4
        paged += page
    assert paged == whole
    usual = events(site, f"nested_depth={depth}")
    assert (whole == usual, whole == usual[::-1]) == (not order, "desc" in order)


def test_who_follows_misses_nothing(site: OrchestrationHarness) -> None:
    """Also when his last event is not one of those that he asks for, is of a stack that has gone, or is forgotten."""
    site.make(template(1), files=FILES)
    before = events(site, "nested_depth=2")
    site.pass_time(1)
    site.change(template(0), files=FILES)
    whole, marker = events(site, "nested_depth=2"), f"marker={before[-1]['id']}"
    assert before + events(site, f"nested_depth=2&{marker}") == whole
    gone = events(site, f"nested_depth=2&{marker}&resource_name=leaf")
    assert [one["resource_status"] for one in gone] == ["DELETE_IN_PROGRESS", "DELETE_COMPLETE"]
    assert events(site, "nested_depth=2&marker=forgotten") == whole
    assert events(site, "nested_depth=2&marker=forgotten&sort_dir=desc") == []


@pytest.mark.parametrize("query", ["nested_depth=x", "nested_depth=-1", "limit=x", "sort_dir=up"])
def test_what_means_nothing_is_refused(site: OrchestrationHarness, query: str) -> None:
    site.make(template_of())
    assert site.stack("GET", f"{site.path()}/events?{query}").status == 400


def test_heats_client_tells_the_whole_path(site: OrchestrationHarness) -> None:
    site.make(template(2), files=FILES)
    log, told = EventLogContext(), events(site, "nested_depth=2")
    paths = [log.build_resource_name(SimpleNamespace(**one)) for one in told]
    assert {"one.group.0.leaf", "one.group.1.leaf"} <= set(paths)

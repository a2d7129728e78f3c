"""Tests for listing, paging and following the events of a stack and nested stacks."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import pytest
from heatclient.common.utils import EventLogContext

from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    slow_resource,
    template_of,
)

FILES = {"in.yaml": json.dumps(template_of(leaf=slow_resource(5)))}


def template(count: int) -> dict[str, Any]:
    group = resource("OS::Heat::ResourceGroup", count=count, resource_def=resource("in.yaml"))
    return template_of(group=group, plain=heat_test_resource())


def list_events(harness: OrchestrationHarness, query: str, path: str = "") -> list[dict[str, Any]]:
    reply = harness.stack("GET", f"{path or harness.path()}/events?{query}")
    assert reply.status == 200, reply
    return list(reply.body["events"])


def link_path(event: dict[str, Any], rel: str) -> str:
    """Return a link's path relative to the project, or "" if there is no such link."""
    urls = [entry["href"] for entry in event["links"] if entry["rel"] == rel]
    return "".join(f"/stacks/{url.partition('/stacks/')[2]}" for url in urls)


def test_nested_depth_selects_event_levels(harness: OrchestrationHarness) -> None:
    """Events link to their own and the root stack, and exclude unrelated stacks."""
    harness.create(template(2), files=FILES)
    harness.create(template(1), "two", files=FILES)
    for depth, count in ((0, 1), (1, 2), (2, 4), (99, 4)):
        listed = list_events(harness, f"nested_depth={depth}")
        assert len({link_path(event, "stack") for event in listed}) == count
        assert {link_path(event, "root_stack") for event in listed} == {
            harness.path() if depth else ""
        }
        assert [event["event_time"] for event in listed] == sorted(
            event["event_time"] for event in listed
        )
    leaves = list_events(harness, "nested_depth=2&resource_name=leaf&resource_status=COMPLETE")
    assert [harness.stack("GET", link_path(event, "self")).status for event in leaves] == [200, 200]
    group = link_path(list_events(harness, "nested_depth=1&resource_name=0")[0], "stack")
    assert (
        len({link_path(event, "stack") for event in list_events(harness, "nested_depth=1", group)})
        == 3
    )


@pytest.mark.parametrize("order", ["", "sort_dir=desc", "sort_keys=resource_type"])
@pytest.mark.parametrize("depth", [0, 2])
def test_pages_add_up_to_the_full_list(
    harness: OrchestrationHarness, order: str, depth: int
) -> None:
    harness.create(template(2), files=FILES)
    query = f"nested_depth={depth}&{order}"
    full_list, paged = list_events(harness, query), list_events(harness, f"{query}&limit=4")
    while page := list_events(harness, f"{query}&limit=4&marker={paged[-1]['id']}"):
        assert len(page) <= 4
        paged += page
    assert paged == full_list
    default_order = list_events(harness, f"nested_depth={depth}")
    assert (full_list == default_order, full_list == default_order[::-1]) == (
        not order,
        "desc" in order,
    )


def test_following_by_marker_misses_no_event(harness: OrchestrationHarness) -> None:
    """The marker may be filtered out, belong to a deleted stack or be unknown."""
    harness.create(template(1), files=FILES)
    before = list_events(harness, "nested_depth=2")
    harness.advance_clock(1)
    harness.change(template(0), files=FILES)
    full_list, marker = list_events(harness, "nested_depth=2"), f"marker={before[-1]['id']}"
    assert before + list_events(harness, f"nested_depth=2&{marker}") == full_list
    leaf_events = list_events(harness, f"nested_depth=2&{marker}&resource_name=leaf")
    assert [event["resource_status"] for event in leaf_events] == [
        "DELETE_IN_PROGRESS",
        "DELETE_COMPLETE",
    ]
    assert list_events(harness, "nested_depth=2&marker=forgotten") == full_list
    assert list_events(harness, "nested_depth=2&marker=forgotten&sort_dir=desc") == []


@pytest.mark.parametrize("query", ["nested_depth=x", "nested_depth=-1", "limit=x", "sort_dir=up"])
def test_invalid_event_query_is_rejected(harness: OrchestrationHarness, query: str) -> None:
    harness.create(template_of())
    assert harness.stack("GET", f"{harness.path()}/events?{query}").status == 400


def test_heatclient_builds_full_resource_paths(harness: OrchestrationHarness) -> None:
    harness.create(template(2), files=FILES)
    log, listed = EventLogContext(), list_events(harness, "nested_depth=2")
    paths = [log.build_resource_name(SimpleNamespace(**event)) for event in listed]
    assert {"one.group.0.leaf", "one.group.1.leaf"} <= set(paths)

"""Tests for list filters, tags, sorting, pagination and field selection."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from tests.support.services.network_harness import NetworkHarness


def names(harness: NetworkHarness, query: str) -> list[str]:
    """Return the names of the networks that match a query."""
    return [network["name"] for network in harness.list("network", query)]


def test_pagination_links_cover_all_pages(harness: NetworkHarness) -> None:
    """Paging works forwards and backwards with a custom sort order."""
    for name in "edcba":
        harness.create("network", name=name)
    order = "sort_key=name&sort_dir=desc&limit=2"
    listed_names, path = [], f"/networks?{order}"
    while path:
        body = harness.call("GET", path).body
        listed_names += [network["name"] for network in body["networks"]]
        links = {link["rel"]: link["href"] for link in body.get("networks_links", [])}
        path = ""
        if "next" in links:
            parts = urlsplit(links["next"])
            path = f"{parts.path.removeprefix('/network/v2.0')}?{parts.query}"
    assert listed_names == list("edcba")
    third = harness.list("network", "name=c")[0]["id"]
    assert names(harness, f"{order}&marker={third}&page_reverse=True") == ["e", "d"]
    assert "networks_links" not in harness.call("GET", "/networks").body


def test_filters_use_or_within_and_and_between_attributes(
    harness: NetworkHarness,
) -> None:
    """Boolean filters are parsed as booleans, and an empty value matches empty fields."""
    harness.create("network", name="a", admin_state_up=False)
    harness.create("network", name="b", description="x")
    harness.create("network", name="c", description="x")
    assert sorted(names(harness, "name=a&name=b")) == ["a", "b"]
    assert names(harness, "name=a&name=b&description=x") == ["b"]
    assert names(harness, "admin_state_up=False") == ["a"]
    assert names(harness, "description=") == ["a"]
    assert names(harness, f"project_id={'e' * 32}") == []
    assert len(names(harness, f"tenant_id={'d' * 32}")) == 3


@pytest.mark.parametrize(
    "query",
    [
        "nothing=1",
        "limit=-1",
        "limit=x",
        "sort_key=nothing",
        "sort_key=name&sort_dir=up",
        "sort_key=name&sort_dir=asc&sort_dir=asc",
        "admin_state_up=perhaps",
        "page_reverse=perhaps",
    ],
)
def test_invalid_list_query_returns_400(shared_harness: NetworkHarness, query: str) -> None:
    """Unknown filters are rejected too, so that a typo does not list everything."""
    shared_harness.create("network", name="a")
    assert shared_harness.call("GET", f"/networks?{query}").status == 400


def test_unknown_marker_returns_404(harness: NetworkHarness) -> None:
    assert harness.call("GET", "/networks?limit=1&marker=x").status == 404


def test_only_requested_fields_are_returned(harness: NetworkHarness) -> None:
    """Field selection applies to lists and to single resources."""
    network = harness.create("network", name="a")
    assert harness.list("network", "fields=id&fields=name") == [{"id": network["id"], "name": "a"}]
    body = harness.call("GET", f"/networks/{network['id']}?fields=name").body
    assert body == {"network": {"name": "a"}}


def test_four_tag_filters(harness: NetworkHarness) -> None:
    """The filters are `tags`, `tags-any`, `not-tags` and `not-tags-any`."""
    harness.create("network", name="none")
    harness.create("network", name="red", tags=["red"])
    harness.create("network", name="both", tags=["red", "blue"])
    assert sorted(names(harness, "tags=red")) == ["both", "red"]
    assert names(harness, "tags=red,blue") == ["both"]
    assert sorted(names(harness, "tags-any=red,blue")) == ["both", "red"]
    assert sorted(names(harness, "not-tags=red,blue")) == ["none", "red"]
    assert names(harness, "not-tags-any=red,blue") == ["none"]


@pytest.mark.parametrize(
    "kind", ["networks", "security-groups", "security_groups", "ports", "routers", "subnets"]
)
def test_every_resource_type_supports_tags(shared_harness: NetworkHarness, kind: str) -> None:
    """Tags change singly or in bulk, but other projects and readers cannot change them."""
    net, subnet = shared_harness.network()
    port = shared_harness.create("port", network_id=net["id"])
    router = shared_harness.create("router")
    group = shared_harness.list("security_group")[0]
    items = {"networks": net, "subnets": subnet, "ports": port, "routers": router}
    name = items.get(kind, group)["id"]
    path = f"/{kind}/{name}/tags"
    assert shared_harness.call("PUT", path, {"tags": ["b", "a"]}).body == {"tags": ["a", "b"]}
    assert shared_harness.call("PUT", f"{path}/c").status == 201
    assert shared_harness.call("GET", f"{path}/c").status == 204
    assert shared_harness.call("GET", f"{path}/x").status == 404
    assert shared_harness.call("DELETE", f"{path}/a").status == 204
    assert shared_harness.call("POST", path, {"tags": ["z", "a"]}).body == {
        "tags": ["a", "b", "c", "z"]
    }
    assert shared_harness.call("PUT", f"{path}/x", who="other").status == 404
    assert shared_harness.call("PUT", f"{path}/x", who="demo:reader").status == 403
    for wrong in ({}, {"tags": "a"}, {"tags": [1]}, {"tags": ["a", "a"]}, {"tags": ["a\nb"]}):
        assert shared_harness.call("PUT", path, wrong).status == 400, wrong
    assert shared_harness.call("DELETE", path).status == 204
    assert shared_harness.call("GET", path).body == {"tags": []}
    shared_harness.call("DELETE", f"/ports/{port['id']}")
    shared_harness.call("DELETE", f"/routers/{router['id']}")


def test_ports_are_filtered_by_address(harness: NetworkHarness) -> None:
    """Ports match by full address, substring, subnet and security group."""
    net, subnet = harness.network()
    for text in ("10.0.0.11", "10.0.0.12", "10.0.0.20"):
        harness.create("port", network_id=net["id"], fixed_ips=[{"ip_address": text}])

    def count(query: str) -> int:
        return len(harness.list("port", query))

    assert count("fixed_ips=ip_address=10.0.0.11") == 1
    assert count("fixed_ips=ip_address=10.0.0.11&fixed_ips=ip_address=10.0.0.12") == 2
    assert count("fixed_ips=ip_address_substr=0.0.1") == 2
    assert count(f"fixed_ips=subnet_id={subnet['id']}&fixed_ips=ip_address=10.0.0.20") == 1
    group = harness.list("security_group")[0]["id"]
    assert count(f"security_groups={group}") == 3
    assert harness.call("GET", "/ports?fixed_ips=colour=red").status == 400


def test_ports_are_created_in_bulk_and_listed(harness: NetworkHarness) -> None:
    """A bulk request must contain between 1 and 500 ports."""
    net, _ = harness.network("10.0.0.0/20")
    harness.admin("PUT", f"/quotas/{'d' * 32}", {"quota": {"port": -1}})
    for _ in range(2):
        body = {"ports": [{"network_id": net["id"]} for _ in range(100)]}
        assert harness.call("POST", "/ports", body).status == 201
    assert len(harness.list("port")) == 200
    assert harness.call("POST", "/ports", {"ports": []}).status == 400
    assert harness.call("POST", "/ports", {"ports": [{}] * 501}).status == 400


def test_resources_without_id_are_not_paginated(harness: NetworkHarness) -> None:
    """Without an ID, no marker can identify the next page."""
    harness.network()
    for path, plural, count in (
        ("/availability_zones", "availability_zones", 2),
        ("/network-ip-availabilities", "network_ip_availabilities", 1),
        ("/service-providers", "service_providers", 1),
    ):
        reply = harness.admin("GET", f"{path}?limit=1")
        assert (reply.status, len(reply.body[plural])) == (200, count), reply
        assert f"{plural}_links" not in reply.body

"""Tests for list filters, tags, sorting, pagination and field selection."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from tests.support.network_harness import NetworkHarness


def names(site: NetworkHarness, query: str) -> list[str]:
    """Return the names of the networks that match a query."""
    return [network["name"] for network in site.list("network", query)]


def test_pagination_links_cover_all_pages(site: NetworkHarness) -> None:
    """Paging works forwards and backwards with a custom sort order."""
    for name in "edcba":
        site.make("network", name=name)
    order = "sort_key=name&sort_dir=desc&limit=2"
    listed_names, path = [], f"/networks?{order}"
    while path:
        body = site.call("GET", path).body
        listed_names += [network["name"] for network in body["networks"]]
        links = {link["rel"]: link["href"] for link in body.get("networks_links", [])}
        path = ""
        if "next" in links:
            parts = urlsplit(links["next"])
            path = f"{parts.path.removeprefix('/network/v2.0')}?{parts.query}"
    assert listed_names == list("edcba")
    third = site.list("network", "name=c")[0]["id"]
    assert names(site, f"{order}&marker={third}&page_reverse=True") == ["e", "d"]
    assert "networks_links" not in site.call("GET", "/networks").body


def test_filters_use_or_within_and_and_between_attributes(
    site: NetworkHarness,
) -> None:
    """Boolean filters are parsed as booleans, and an empty value matches empty fields."""
    site.make("network", name="a", admin_state_up=False)
    site.make("network", name="b", description="x")
    site.make("network", name="c", description="x")
    assert sorted(names(site, "name=a&name=b")) == ["a", "b"]
    assert names(site, "name=a&name=b&description=x") == ["b"]
    assert names(site, "admin_state_up=False") == ["a"]
    assert names(site, "description=") == ["a"]
    assert names(site, f"project_id={'e' * 32}") == []
    assert len(names(site, f"tenant_id={'d' * 32}")) == 3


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
def test_invalid_list_query_returns_400(strict: NetworkHarness, query: str) -> None:
    """Unknown filters are rejected too, so that a typo does not list everything."""
    strict.make("network", name="a")
    assert strict.call("GET", f"/networks?{query}").status == 400


def test_unknown_marker_returns_404(site: NetworkHarness) -> None:
    assert site.call("GET", "/networks?limit=1&marker=x").status == 404


def test_only_requested_fields_are_returned(site: NetworkHarness) -> None:
    """Field selection applies to lists and to single resources."""
    network = site.make("network", name="a")
    assert site.list("network", "fields=id&fields=name") == [{"id": network["id"], "name": "a"}]
    body = site.call("GET", f"/networks/{network['id']}?fields=name").body
    assert body == {"network": {"name": "a"}}


def test_four_tag_filters(site: NetworkHarness) -> None:
    """The filters are `tags`, `tags-any`, `not-tags` and `not-tags-any`."""
    site.make("network", name="none")
    site.make("network", name="red", tags=["red"])
    site.make("network", name="both", tags=["red", "blue"])
    assert sorted(names(site, "tags=red")) == ["both", "red"]
    assert names(site, "tags=red,blue") == ["both"]
    assert sorted(names(site, "tags-any=red,blue")) == ["both", "red"]
    assert sorted(names(site, "not-tags=red,blue")) == ["none", "red"]
    assert names(site, "not-tags-any=red,blue") == ["none"]


@pytest.mark.parametrize(
    "kind", ["networks", "security-groups", "security_groups", "ports", "routers", "subnets"]
)
def test_every_resource_type_supports_tags(strict: NetworkHarness, kind: str) -> None:
    """Tags change singly or in bulk, but other projects and readers cannot change them."""
    net, subnet = strict.network()
    port = strict.make("port", network_id=net["id"])
    router = strict.make("router")
    group = strict.list("security_group")[0]
    items = {"networks": net, "subnets": subnet, "ports": port, "routers": router}
    name = items.get(kind, group)["id"]
    path = f"/{kind}/{name}/tags"
    assert strict.call("PUT", path, {"tags": ["b", "a"]}).body == {"tags": ["a", "b"]}
    assert strict.call("PUT", f"{path}/c").status == 201
    assert strict.call("GET", f"{path}/c").status == 204
    assert strict.call("GET", f"{path}/x").status == 404
    assert strict.call("DELETE", f"{path}/a").status == 204
    assert strict.call("POST", path, {"tags": ["z", "a"]}).body == {"tags": ["a", "b", "c", "z"]}
    assert strict.call("PUT", f"{path}/x", who="other").status == 404
    assert strict.call("PUT", f"{path}/x", who="demo:reader").status == 403
    for wrong in ({}, {"tags": "a"}, {"tags": [1]}, {"tags": ["a", "a"]}, {"tags": ["a\nb"]}):
        assert strict.call("PUT", path, wrong).status == 400, wrong
    assert strict.call("DELETE", path).status == 204
    assert strict.call("GET", path).body == {"tags": []}
    strict.call("DELETE", f"/ports/{port['id']}")
    strict.call("DELETE", f"/routers/{router['id']}")


def test_ports_are_filtered_by_address(site: NetworkHarness) -> None:
    """Ports match by full address, substring, subnet and security group."""
    net, subnet = site.network()
    for text in ("10.0.0.11", "10.0.0.12", "10.0.0.20"):
        site.make("port", network_id=net["id"], fixed_ips=[{"ip_address": text}])

    def count(query: str) -> int:
        return len(site.list("port", query))

    assert count("fixed_ips=ip_address=10.0.0.11") == 1
    assert count("fixed_ips=ip_address=10.0.0.11&fixed_ips=ip_address=10.0.0.12") == 2
    assert count("fixed_ips=ip_address_substr=0.0.1") == 2
    assert count(f"fixed_ips=subnet_id={subnet['id']}&fixed_ips=ip_address=10.0.0.20") == 1
    group = site.list("security_group")[0]["id"]
    assert count(f"security_groups={group}") == 3
    assert site.call("GET", "/ports?fixed_ips=colour=red").status == 400


def test_ports_are_created_in_bulk_and_listed(site: NetworkHarness) -> None:
    """A bulk request must contain between 1 and 500 ports."""
    net, _ = site.network("10.0.0.0/20")
    site.admin("PUT", f"/quotas/{'d' * 32}", {"quota": {"port": -1}})
    for _ in range(2):
        body = {"ports": [{"network_id": net["id"]} for _ in range(100)]}
        assert site.call("POST", "/ports", body).status == 201
    assert len(site.list("port")) == 200
    assert site.call("POST", "/ports", {"ports": []}).status == 400
    assert site.call("POST", "/ports", {"ports": [{}] * 501}).status == 400


def test_resources_without_id_are_not_paginated(site: NetworkHarness) -> None:
    """Without an ID, no marker can identify the next page."""
    site.network()
    for path, plural, count in (
        ("/availability_zones", "availability_zones", 2),
        ("/network-ip-availabilities", "network_ip_availabilities", 1),
        ("/service-providers", "service_providers", 1),
    ):
        reply = site.admin("GET", f"{path}?limit=1")
        assert (reply.status, len(reply.body[plural])) == (200, count), reply
        assert f"{plural}_links" not in reply.body

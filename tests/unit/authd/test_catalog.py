"""Regions, services, endpoints, endpoint filtering and endpoint policies."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from authd.bootstrap import register_services, update_endpoint_address
from core.service.context import CatalogEntry
from tests.support.identity_harness import IdentityHarness, basic_catalog

NUMBERS = itertools.count()


def create_service(site: IdentityHarness) -> dict[str, Any]:
    """Create a service with one endpoint in a new region."""
    name = f"s{next(NUMBERS)}"
    service = site.make("service", type=name, name=name)
    region = site.make("region", id=f"region-{name}")
    endpoint = site.make(
        "endpoint",
        service_id=service["id"],
        interface="public",
        url="http://x/$(project_id)s",
        region_id=region["id"],
    )
    return {"service": service, "region": region, "endpoint": endpoint, "type": name}


def catalog_types(site: IdentityHarness, caller: str) -> set[str]:
    """Return the service types that have endpoints in a caller's catalog."""
    catalog = site.call("GET", "/v3/auth/catalog", token=site.token(caller)).body["catalog"]
    return {entry["type"] for entry in catalog if entry["endpoints"]}


def test_endpoints_follow_a_change_of_the_machines_address(site: IdentityHarness) -> None:
    """Only endpoints at a former address change, and an operator's custom URLs stay."""

    def urls() -> set[str]:
        catalog = site.call("GET", "/v3/auth/catalog", token=site.token("admin")).body["catalog"]
        return {
            endpoint["url"]
            for entry in catalog
            if entry["type"] in {"identity", "object-store"}
            for endpoint in entry["endpoints"]
        }

    before = urls()
    identity_url = "http://10.0.0.1:6000/identity"
    moved = site.plan._replace(
        catalog=basic_catalog(identity_url, "http://10.0.0.1:9999/v1/AUTH_$(project_id)s")
    )
    site.run(update_endpoint_address(site.authority, moved, ["cloud.test:5000"]))
    unchanged = {url for url in before if ":8080/" in url}
    assert urls() == {identity_url, *unchanged}
    site.run(update_endpoint_address(site.authority, site.plan, ["10.0.0.1:6000"]))
    assert urls() == before


def test_regions_form_a_forest(site: IdentityHarness) -> None:
    """Unknown parents, cycles, duplicate IDs and deleting a region in use are rejected."""
    site.make("region", id="top", description="d")
    child = site.make("region", parent_region_id="top")
    put = site.admin("PUT", "/v3/regions/chosen", {"region": {"parent_region_id": child["id"]}})
    assert put.status == 201
    assert put.body["region"]["id"] == "chosen"
    assert site.admin("POST", "/v3/regions", {"region": {"id": "top"}}).status == 409
    unknown = {"region": {"parent_region_id": "none"}}
    assert site.admin("POST", "/v3/regions", unknown).status == 404
    cycle = {"region": {"parent_region_id": "chosen"}}
    assert site.admin("PATCH", "/v3/regions/top", cycle).status == 400
    children = site.admin("GET", "/v3/regions?parent_region_id=top").body["regions"]
    assert [region["id"] for region in children] == [child["id"]]
    assert site.demo("GET", "/v3/regions/top").status == 200
    assert site.demo("DELETE", "/v3/regions/top").status == 403
    site.make("service", type="used", name="used")
    used = create_service(site)
    path = f"/v3/regions/{used['region']['id']}"
    assert site.admin("DELETE", path).status == 403
    assert site.admin("DELETE", "/v3/regions/top").status == 204
    assert site.admin("GET", "/v3/regions/chosen").status == 404


def test_catalog_reflects_service_and_endpoint_changes(site: IdentityHarness) -> None:
    """Disabled endpoints are hidden, and deleting a service deletes its endpoints."""
    created = create_service(site)
    endpoint = f"/v3/endpoints/{created['endpoint']['id']}"
    service = f"/v3/services/{created['service']['id']}"
    assert created["type"] in catalog_types(site, "demo")
    assert site.admin("PATCH", endpoint, {"endpoint": {"enabled": False}}).status == 200
    assert created["type"] not in catalog_types(site, "demo")
    assert site.admin("PATCH", endpoint, {"endpoint": {"enabled": True}}).status == 200
    renamed = site.admin("PATCH", service, {"service": {"name": "new", "description": "d"}})
    assert renamed.body["service"]["name"] == "new"
    matches = site.admin("GET", "/v3/services?name=new").body["services"]
    assert [match["id"] for match in matches] == [created["service"]["id"]]
    assert site.admin("DELETE", service).status == 204
    assert site.admin("GET", endpoint).status == 404


@pytest.mark.parametrize(
    "attributes",
    [
        {"service_id": "none"},
        {"region_id": "none"},
        {"interface": "secret"},
        {"enabled": "true"},
        {"url": "http://x/$(nothing)s"},
        {"url": "http://x/$(project_id)"},
        {"url": "no-scheme"},
        {"url": "http://x/" + "y" * 255},
    ],
)
def test_invalid_endpoints_return_400(site: IdentityHarness, attributes: dict[str, Any]) -> None:
    """This covers an unknown service or region, wrong types and invalid URL templates."""
    service = site.admin("GET", "/v3/services?type=identity").body["services"][0]
    fields = {"service_id": service["id"], "interface": "public", "url": "http://x", **attributes}
    assert site.admin("POST", "/v3/endpoints", {"endpoint": fields}).status == 400


def test_project_catalog_can_be_filtered_by_endpoint(site: IdentityHarness) -> None:
    """The catalog then has only endpoints associated directly or through an endpoint group."""
    first, other, third = create_service(site), create_service(site), create_service(site)
    project_id = site.admin("GET", "/v3/projects?name=demo").body["projects"][0]["id"]
    top = f"/v3/OS-EP-FILTER/projects/{project_id}"
    link = f"{top}/endpoints/{first['endpoint']['id']}"
    assert site.admin("HEAD", link).status == 404
    assert site.admin("PUT", link).status == 204
    assert site.admin("PUT", link).status == 409
    assert site.admin("GET", link).status == 204
    assert catalog_types(site, "demo") == {first["type"]}
    group = site.admin(
        "POST",
        "/v3/OS-EP-FILTER/endpoint_groups",
        {"endpoint_group": {"name": "g", "filters": {"service_id": other["service"]["id"]}}},
    ).body["endpoint_group"]
    path = f"/v3/OS-EP-FILTER/endpoint_groups/{group['id']}"
    assert site.admin("PUT", f"{path}/projects/{project_id}").status == 204
    assert site.admin("HEAD", f"{path}/projects/{project_id}").status == 200
    assert catalog_types(site, "demo") == {first["type"], other["type"]}
    assert third["type"] in catalog_types(site, "admin")
    assert len(site.admin("GET", f"{top}/endpoints").body["endpoints"]) == 2
    assert len(site.admin("GET", f"{top}/endpoint_groups").body["endpoint_groups"]) == 1
    assert len(site.admin("GET", f"{path}/endpoints").body["endpoints"]) == 1
    assert len(site.admin("GET", f"{path}/projects").body["projects"]) == 1
    projects_path = f"/v3/OS-EP-FILTER/endpoints/{first['endpoint']['id']}/projects"
    assert [project["id"] for project in site.admin("GET", projects_path).body["projects"]] == [
        project_id
    ]
    bad = {"endpoint_group": {"name": "g", "filters": {"colour": "red"}}}
    assert site.admin("PATCH", path, bad).status == 400
    assert site.admin("DELETE", f"{path}/projects/{project_id}").status == 204
    assert site.admin("DELETE", path).status == 204
    assert site.admin("DELETE", link).status == 204
    assert third["type"] in catalog_types(site, "demo")


def test_most_specific_endpoint_policy_applies(site: IdentityHarness) -> None:
    """The precedence is endpoint, then service in a region, then service."""
    created = create_service(site)
    service_policy = site.make("policy", type="application/json", blob="{}")
    region_policy = site.make("policy", type="application/json", blob='{"a": 1}')
    effective_policy_path = f"/v3/endpoints/{created['endpoint']['id']}/OS-ENDPOINT-POLICY/policy"
    assert site.admin("GET", effective_policy_path).status == 404
    top = f"/v3/policies/{service_policy['id']}/OS-ENDPOINT-POLICY"
    service = f"services/{created['service']['id']}"
    assert site.admin("PUT", f"{top}/{service}").status == 204
    assert site.admin("GET", effective_policy_path).body["policy"]["id"] == service_policy["id"]
    specific = f"/v3/policies/{region_policy['id']}/OS-ENDPOINT-POLICY"
    region = f"{specific}/{service}/regions/{created['region']['id']}"
    assert site.admin("PUT", region).status == 204
    assert site.admin("HEAD", region).status == 204
    assert site.admin("GET", effective_policy_path).body["policy"]["id"] == region_policy["id"]
    assert len(site.admin("GET", f"{specific}/endpoints").body["endpoints"]) == 1
    assert site.admin("DELETE", region).status == 204
    assert site.admin("DELETE", region).status == 404
    assert site.admin("PUT", f"{top}/endpoints/none").status == 404
    change = {"policy": {"blob": "new"}}
    assert (
        site.admin("PATCH", f"/v3/policies/{service_policy['id']}", change).body["policy"]["blob"]
        == "new"
    )
    assert site.admin("DELETE", f"/v3/policies/{service_policy['id']}").status == 204
    assert site.admin("GET", effective_policy_path).status == 404
    assert site.demo("GET", "/v3/policies").status == 403


def test_upgrade_adds_new_services_to_the_catalog(site: IdentityHarness) -> None:
    """Each is added once, and not again after an operator has disabled it."""
    plan = site.plan._replace(
        catalog=[
            CatalogEntry(
                "orchestration", "heat", "http://cloud.test:5000/orchestration/v1/$(project_id)s"
            )
        ]
    )
    for _ in range(2):
        site.run(register_services(site.authority, plan))
        matches = site.admin("GET", "/v3/services?type=orchestration").body["services"]
        assert len(matches) == 1
        site.admin("PATCH", f"/v3/services/{matches[0]['id']}", {"service": {"enabled": False}})
    assert (
        len(site.admin("GET", f"/v3/endpoints?service_id={matches[0]['id']}").body["endpoints"])
        == 3
    )

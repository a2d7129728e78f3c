"""Regions, services, endpoints, endpoint filtering and endpoint policies."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from authd.bootstrap import register_services, update_endpoint_address
from core.service.context import CatalogEntry
from tests.support.services.identity_harness import IdentityHarness, basic_catalog

NUMBERS = itertools.count()


def create_service(harness: IdentityHarness) -> dict[str, Any]:
    """Create a service with one endpoint in a new region."""
    name = f"s{next(NUMBERS)}"
    service = harness.create("service", type=name, name=name)
    region = harness.create("region", id=f"region-{name}")
    endpoint = harness.create(
        "endpoint",
        service_id=service["id"],
        interface="public",
        url="http://x/$(project_id)s",
        region_id=region["id"],
    )
    return {"service": service, "region": region, "endpoint": endpoint, "type": name}


def catalog_types(harness: IdentityHarness, caller: str) -> set[str]:
    """Return the service types that have endpoints in a caller's catalog."""
    catalog = harness.call("GET", "/v3/auth/catalog", token=harness.token(caller)).body["catalog"]
    return {entry["type"] for entry in catalog if entry["endpoints"]}


def test_endpoints_follow_a_change_of_the_machines_address(harness: IdentityHarness) -> None:
    """Only endpoints at a former address change, and an operator's custom URLs stay."""

    def urls() -> set[str]:
        catalog = harness.call("GET", "/v3/auth/catalog", token=harness.token("admin")).body[
            "catalog"
        ]
        return {
            endpoint["url"]
            for entry in catalog
            if entry["type"] in {"identity", "object-store"}
            for endpoint in entry["endpoints"]
        }

    before = urls()
    identity_url = "http://10.0.0.1:6000/identity"
    moved = harness.plan._replace(
        catalog=basic_catalog(identity_url, "http://10.0.0.1:9999/v1/AUTH_$(project_id)s")
    )
    harness.run(update_endpoint_address(harness.authority, moved, ["cloud.test:5000"]))
    unchanged = {url for url in before if ":8080/" in url}
    assert urls() == {identity_url, *unchanged}
    harness.run(update_endpoint_address(harness.authority, harness.plan, ["10.0.0.1:6000"]))
    assert urls() == before


def test_regions_form_a_forest(harness: IdentityHarness) -> None:
    """Unknown parents, cycles, duplicate IDs and deleting a region in use are rejected."""
    harness.create("region", id="top", description="d")
    child = harness.create("region", parent_region_id="top")
    put = harness.admin("PUT", "/v3/regions/chosen", {"region": {"parent_region_id": child["id"]}})
    assert put.status == 201
    assert put.body["region"]["id"] == "chosen"
    assert harness.admin("POST", "/v3/regions", {"region": {"id": "top"}}).status == 409
    unknown = {"region": {"parent_region_id": "none"}}
    assert harness.admin("POST", "/v3/regions", unknown).status == 404
    cycle = {"region": {"parent_region_id": "chosen"}}
    assert harness.admin("PATCH", "/v3/regions/top", cycle).status == 400
    children = harness.admin("GET", "/v3/regions?parent_region_id=top").body["regions"]
    assert [region["id"] for region in children] == [child["id"]]
    assert harness.demo("GET", "/v3/regions/top").status == 200
    assert harness.demo("DELETE", "/v3/regions/top").status == 403
    harness.create("service", type="used", name="used")
    used = create_service(harness)
    path = f"/v3/regions/{used['region']['id']}"
    assert harness.admin("DELETE", path).status == 403
    assert harness.admin("DELETE", "/v3/regions/top").status == 204
    assert harness.admin("GET", "/v3/regions/chosen").status == 404


def test_catalog_reflects_service_and_endpoint_changes(harness: IdentityHarness) -> None:
    """Disabled endpoints are hidden, and deleting a service deletes its endpoints."""
    created = create_service(harness)
    endpoint = f"/v3/endpoints/{created['endpoint']['id']}"
    service = f"/v3/services/{created['service']['id']}"
    assert created["type"] in catalog_types(harness, "demo")
    assert harness.admin("PATCH", endpoint, {"endpoint": {"enabled": False}}).status == 200
    assert created["type"] not in catalog_types(harness, "demo")
    assert harness.admin("PATCH", endpoint, {"endpoint": {"enabled": True}}).status == 200
    renamed = harness.admin("PATCH", service, {"service": {"name": "new", "description": "d"}})
    assert renamed.body["service"]["name"] == "new"
    matches = harness.admin("GET", "/v3/services?name=new").body["services"]
    assert [match["id"] for match in matches] == [created["service"]["id"]]
    assert harness.admin("DELETE", service).status == 204
    assert harness.admin("GET", endpoint).status == 404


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
def test_invalid_endpoints_return_400(harness: IdentityHarness, attributes: dict[str, Any]) -> None:
    """This covers an unknown service or region, wrong types and invalid URL templates."""
    service = harness.admin("GET", "/v3/services?type=identity").body["services"][0]
    fields = {"service_id": service["id"], "interface": "public", "url": "http://x", **attributes}
    assert harness.admin("POST", "/v3/endpoints", {"endpoint": fields}).status == 400


def test_project_catalog_can_be_filtered_by_endpoint(harness: IdentityHarness) -> None:
    """The catalog then has only endpoints associated directly or through an endpoint group."""
    first, other, third = create_service(harness), create_service(harness), create_service(harness)
    project_id = harness.admin("GET", "/v3/projects?name=demo").body["projects"][0]["id"]
    top = f"/v3/OS-EP-FILTER/projects/{project_id}"
    link = f"{top}/endpoints/{first['endpoint']['id']}"
    assert harness.admin("HEAD", link).status == 404
    assert harness.admin("PUT", link).status == 204
    assert harness.admin("PUT", link).status == 409
    assert harness.admin("GET", link).status == 204
    assert catalog_types(harness, "demo") == {first["type"]}
    group = harness.admin(
        "POST",
        "/v3/OS-EP-FILTER/endpoint_groups",
        {"endpoint_group": {"name": "g", "filters": {"service_id": other["service"]["id"]}}},
    ).body["endpoint_group"]
    path = f"/v3/OS-EP-FILTER/endpoint_groups/{group['id']}"
    assert harness.admin("PUT", f"{path}/projects/{project_id}").status == 204
    assert harness.admin("HEAD", f"{path}/projects/{project_id}").status == 200
    assert catalog_types(harness, "demo") == {first["type"], other["type"]}
    assert third["type"] in catalog_types(harness, "admin")
    assert len(harness.admin("GET", f"{top}/endpoints").body["endpoints"]) == 2
    assert len(harness.admin("GET", f"{top}/endpoint_groups").body["endpoint_groups"]) == 1
    assert len(harness.admin("GET", f"{path}/endpoints").body["endpoints"]) == 1
    assert len(harness.admin("GET", f"{path}/projects").body["projects"]) == 1
    projects_path = f"/v3/OS-EP-FILTER/endpoints/{first['endpoint']['id']}/projects"
    assert [project["id"] for project in harness.admin("GET", projects_path).body["projects"]] == [
        project_id
    ]
    bad = {"endpoint_group": {"name": "g", "filters": {"colour": "red"}}}
    assert harness.admin("PATCH", path, bad).status == 400
    assert harness.admin("DELETE", f"{path}/projects/{project_id}").status == 204
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("DELETE", link).status == 204
    assert third["type"] in catalog_types(harness, "demo")


def test_most_specific_endpoint_policy_applies(harness: IdentityHarness) -> None:
    """The precedence is endpoint, then service in a region, then service."""
    created = create_service(harness)
    service_policy = harness.create("policy", type="application/json", blob="{}")
    region_policy = harness.create("policy", type="application/json", blob='{"a": 1}')
    effective_policy_path = f"/v3/endpoints/{created['endpoint']['id']}/OS-ENDPOINT-POLICY/policy"
    assert harness.admin("GET", effective_policy_path).status == 404
    top = f"/v3/policies/{service_policy['id']}/OS-ENDPOINT-POLICY"
    service = f"services/{created['service']['id']}"
    assert harness.admin("PUT", f"{top}/{service}").status == 204
    assert harness.admin("GET", effective_policy_path).body["policy"]["id"] == service_policy["id"]
    specific = f"/v3/policies/{region_policy['id']}/OS-ENDPOINT-POLICY"
    region = f"{specific}/{service}/regions/{created['region']['id']}"
    assert harness.admin("PUT", region).status == 204
    assert harness.admin("HEAD", region).status == 204
    assert harness.admin("GET", effective_policy_path).body["policy"]["id"] == region_policy["id"]
    assert len(harness.admin("GET", f"{specific}/endpoints").body["endpoints"]) == 1
    assert harness.admin("DELETE", region).status == 204
    assert harness.admin("DELETE", region).status == 404
    assert harness.admin("PUT", f"{top}/endpoints/none").status == 404
    change = {"policy": {"blob": "new"}}
    assert (
        harness.admin("PATCH", f"/v3/policies/{service_policy['id']}", change).body["policy"][
            "blob"
        ]
        == "new"
    )
    assert harness.admin("DELETE", f"/v3/policies/{service_policy['id']}").status == 204
    assert harness.admin("GET", effective_policy_path).status == 404
    assert harness.demo("GET", "/v3/policies").status == 403


def test_upgrade_adds_new_services_to_the_catalog(harness: IdentityHarness) -> None:
    """Each is added once, and not again after an operator has disabled it."""
    plan = harness.plan._replace(
        catalog=[
            CatalogEntry(
                "orchestration", "heat", "http://cloud.test:5000/orchestration/v1/$(project_id)s"
            )
        ]
    )
    for _ in range(2):
        harness.run(register_services(harness.authority, plan))
        matches = harness.admin("GET", "/v3/services?type=orchestration").body["services"]
        assert len(matches) == 1
        harness.admin("PATCH", f"/v3/services/{matches[0]['id']}", {"service": {"enabled": False}})
    assert (
        len(harness.admin("GET", f"/v3/endpoints?service_id={matches[0]['id']}").body["endpoints"])
        == 3
    )

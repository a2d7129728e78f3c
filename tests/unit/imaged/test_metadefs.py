"""Tests of metadata definitions: namespaces, their contents and access rules."""

from __future__ import annotations

import pytest

from core.api.validation import validate
from imaged.metadefs.bodies import NamespaceBody
from imaged.metadefs.defaults import NAMESPACES, load
from tests.support.services.image_harness import ImageHarness

NAMESPACES_PATH = "/v2/metadefs/namespaces"
CPU = {"title": "CPU", "type": "integer", "minimum": 1}


def create_namespace(harness: ImageHarness, name: str = "lab", **more: object) -> str:
    body = {"namespace": name, "visibility": "public", **more}
    assert harness.call("POST", NAMESPACES_PATH, body, who="admin").status == 201
    return f"{NAMESPACES_PATH}/{name}"


def test_namespace_with_all_definition_types(harness: ImageHarness) -> None:
    """It is created and returned whole, with a resource type's prefix if requested."""
    path = create_namespace(
        harness,
        display_name="Lab",
        resource_type_associations=[{"name": "OS::Nova::Flavor", "prefix": "hw:"}],
        properties={"cpu": CPU},
        objects=[{"name": "socket", "properties": {"pins": CPU}, "required": ["pins"]}],
        tags=[{"name": "fast"}],
    )
    namespace_view = harness.call("GET", path).body
    assert namespace_view["self"] == "/v2/metadefs/namespaces/lab"
    assert namespace_view["properties"] == {"cpu": CPU}
    assert namespace_view["objects"][0]["required"] == ["pins"]
    assert namespace_view["tags"] == [{"name": "fast"}]
    assert namespace_view["resource_type_associations"][0]["prefix"] == "hw:"
    prefixed = harness.call("GET", f"{path}?resource_type=OS::Nova::Flavor").body
    assert set(prefixed["properties"]) == {"hw:cpu"}
    assert prefixed["objects"][0]["required"] == ["hw:pins"]
    by_prefix = f"{path}/properties/hw:cpu?resource_type=OS::Nova::Flavor"
    assert harness.call("GET", by_prefix).body["name"] == "cpu"
    assert (
        harness.call("GET", f"{path}/properties/cpu?resource_type=OS::Nova::Flavor").status == 404
    )
    assert harness.call("DELETE", path, who="admin").status == 204
    assert harness.call("GET", path).status == 404
    assert harness.call("GET", f"{path}/objects").status == 404


def test_private_namespace_is_visible_only_to_its_project(harness: ImageHarness) -> None:
    """Other projects get 404, and only administrators can change namespaces."""
    path = create_namespace(harness, "inner", visibility="private", owner="d" * 32)
    public = create_namespace(harness, "open")
    assert harness.call("GET", path).status == 200
    assert harness.call("GET", path, who="member@other").status == 404
    assert harness.call("GET", f"{path}/objects", who="member@other").status == 404
    listed = harness.call("GET", NAMESPACES_PATH, who="member@other").body["namespaces"]
    assert [row["namespace"] for row in listed] == ["open"]
    assert len(harness.call("GET", NAMESPACES_PATH).body["namespaces"]) == 2
    for caller in ("member", "reader"):
        assert harness.call("POST", NAMESPACES_PATH, {"namespace": "x"}, who=caller).status == 403
        assert harness.call("PUT", public, {"namespace": "open"}, who=caller).status == 403
        assert harness.call("DELETE", public, who=caller).status == 403
        assert harness.call("POST", f"{public}/objects", {"name": "x"}, who=caller).status == 403
    assert harness.call("DELETE", path, who="member@other").status == 404


def test_namespace_can_be_renamed_and_protected(harness: ImageHarness) -> None:
    """The test covers renaming, a name conflict and protection against deletion."""
    path = create_namespace(harness)
    create_namespace(harness, "taken")
    body = {"namespace": "taken"}
    assert harness.call("PUT", path, body, who="admin").status == 409
    body = {"namespace": "renamed", "protected": True, "visibility": "public"}
    assert harness.call("PUT", path, body, who="admin").body["namespace"] == "renamed"
    renamed = f"{NAMESPACES_PATH}/renamed"
    assert harness.call("DELETE", renamed, who="admin").status == 403
    assert harness.call("DELETE", f"{renamed}/objects", who="admin").status == 403
    assert harness.call("POST", NAMESPACES_PATH, {"namespace": "taken"}, who="admin").status == 409


@pytest.mark.parametrize(
    ("kind", "body", "changed"),
    [
        ("objects", {"name": "one"}, {"name": "two", "description": "x"}),
        ("properties", {"name": "one", **CPU}, {"name": "two", **CPU, "maximum": 8}),
    ],
)
def test_definitions_are_created_updated_and_deleted(
    harness: ImageHarness, kind: str, body: dict[str, object], changed: dict[str, object]
) -> None:
    path = f"{create_namespace(harness)}/{kind}"
    assert harness.call("POST", path, body, who="admin").status == 201
    assert harness.call("POST", path, body, who="admin").status == 409
    assert harness.call("GET", f"{path}/one").body["name"] == "one"
    updated = harness.call("PUT", f"{path}/one", changed, who="admin")
    assert (updated.status, updated.body["name"]) == (200, "two")
    assert harness.call("GET", f"{path}/one").status == 404
    assert len(harness.call("GET", path).body[kind]) == 1
    assert harness.call("DELETE", f"{path}/two", who="admin").status == 204
    assert harness.call("DELETE", f"{path}/two", who="admin").status == 404
    assert harness.call("POST", path, body, who="admin").status == 201
    assert harness.call("DELETE", path, who="admin").status == 204
    assert not harness.call("GET", path).body[kind]


def test_tags_are_replaced_or_appended(harness: ImageHarness) -> None:
    """Tags can be set in bulk, added individually and renamed."""
    path = f"{create_namespace(harness)}/tags"

    def names() -> set[str]:
        return {tag["name"] for tag in harness.call("GET", path).body["tags"]}

    tags = {"tags": [{"name": "a"}, {"name": "b"}]}
    assert harness.call("POST", path, tags, who="admin").status == 201
    assert harness.call("POST", path, {"tags": [{"name": "c"}]}, who="admin").status == 201
    assert names() == {"c"}
    more = {"x-openstack-append": "True"}
    assert harness.call("POST", path, tags, who="admin", headers=more).status == 201
    assert names() == {"a", "b", "c"}
    assert harness.call("POST", f"{path}/d", who="admin").status == 201
    assert harness.call("POST", f"{path}/d", who="admin").status == 409
    assert harness.call("PUT", f"{path}/d", {"name": "e"}, who="admin").status == 200
    assert harness.call("DELETE", f"{path}/a", who="admin").status == 204
    assert names() == {"b", "c", "e"}
    assert harness.call("DELETE", path, who="admin").status == 204
    assert names() == set()


def test_resource_types(harness: ImageHarness) -> None:
    """Standard types exist from the start, and others are created on first association."""
    path = f"{create_namespace(harness)}/resource_types"
    types = "/v2/metadefs/resource_types"
    assert "OS::Glance::Image" in [
        row["name"] for row in harness.call("GET", types).body["resource_types"]
    ]
    body = {"name": "Lab::Bench", "prefix": "lab_"}
    assert harness.call("POST", path, body, who="admin").status == 201
    assert harness.call("POST", path, body, who="admin").status == 409
    assert "Lab::Bench" in [
        row["name"] for row in harness.call("GET", types).body["resource_types"]
    ]
    listed = harness.call("GET", f"{NAMESPACES_PATH}?resource_types=Lab::Bench").body["namespaces"]
    assert [row["namespace"] for row in listed] == ["lab"]
    assert harness.call("DELETE", f"{path}/Lab::Bench", who="admin").status == 204
    assert harness.call("DELETE", f"{path}/Lab::Bench", who="admin").status == 404


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({}, 400),
        ({"namespace": "x" * 81}, 400),
        ({"namespace": "a/b"}, 400),
        ({"namespace": "x", "visibility": "shared"}, 400),
        ({"namespace": "x", "surprise": 1}, 400),
        ({"namespace": "x", "properties": {"p": {"type": "integer"}}}, 400),
        ({"namespace": "x", "properties": {"p": {"title": "p", "type": "colour"}}}, 400),
        ({"namespace": "x", "tags": [{"name": 1}]}, 400),
        ({"namespace": "x", "created_at": "now"}, 403),
        ({"namespace": "x", "tags": [{"name": "a"}, {"name": "a"}]}, 409),
    ],
)
def test_invalid_namespace_is_rejected(
    harness: ImageHarness, body: dict[str, object], status: int
) -> None:
    """Nothing of a rejected namespace is stored."""
    assert harness.call("POST", NAMESPACES_PATH, body, who="admin").status == status
    assert harness.call("GET", f"{NAMESPACES_PATH}/x", who="admin").status == 404


def test_namespaces_are_paged(harness: ImageHarness) -> None:
    """The links page through the namespaces in the requested order."""
    for number in range(5):
        create_namespace(harness, f"n{number}")
    path, listed = f"{NAMESPACES_PATH}?limit=2&sort_key=namespace&sort_dir=asc", []
    while path:
        page = harness.call("GET", path).body
        listed += [row["namespace"] for row in page["namespaces"]]
        path = page.get("next", "")
    assert listed == [f"n{number}" for number in range(5)]
    assert harness.call("GET", f"{NAMESPACES_PATH}?marker=nowhere").status == 404


def test_every_schema_is_served(harness: ImageHarness) -> None:
    """Each schema has the name from which clients build their models."""
    schemas = [route.path for route in harness.app.table.routes if "/schemas/" in route.path]
    assert len(schemas) == 16
    for path in schemas:
        schema = harness.call("GET", path).body
        assert schema["name"]
        assert schema["properties"]


def test_new_cloud_has_definitions_for_every_resource_type(harness: ImageHarness) -> None:
    """Dashboards ship no definitions of their own.

    Loading again does not undo an operator's changes.
    """
    harness.run(load(harness.library))
    for kind in (
        "Nova::Flavor",
        "Nova::Aggregate",
        "Nova::Server",
        "Glance::Image",
        "Cinder::Volume",
    ):
        namespaces = harness.call("GET", f"{NAMESPACES_PATH}?resource_types=OS::{kind}").body[
            "namespaces"
        ]
        assert namespaces, kind
        for entry in namespaces:
            namespace_view = harness.call(
                "GET", f"{NAMESPACES_PATH}/{entry['namespace']}?resource_type=OS::{kind}"
            ).body
            assert namespace_view["properties"]
            assert all(property_["title"] for property_ in namespace_view["properties"].values())
    for body in NAMESPACES:
        validate(body, NamespaceBody)
    for entry in harness.call("GET", NAMESPACES_PATH).body["namespaces"][1:]:
        path = f"{NAMESPACES_PATH}/{entry['namespace']}"
        unprotected = {"namespace": entry["namespace"], "visibility": "public", "protected": False}
        assert harness.call("PUT", path, unprotected, who="admin").status == 200
        assert harness.call("DELETE", path, who="admin").status == 204
    harness.run(load(harness.library))
    assert len(harness.call("GET", NAMESPACES_PATH).body["namespaces"]) == 1

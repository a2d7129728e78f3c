"""Tests of project tags and of filtering by tags."""

from __future__ import annotations

from authd.resource import tags
from tests.support.databases import recorded_statements
from tests.support.services.identity_harness import IdentityHarness


def test_tags_can_be_changed_individually_or_together(harness: IdentityHarness) -> None:
    """Tags can be set through the project or through the tags endpoints."""
    project = harness.create("project", name="tagged", tags=["b", "a"])
    assert project["tags"] == ["a", "b"]
    path = f"/v3/projects/{project['id']}"
    assert harness.admin("PUT", f"{path}/tags/c%20d").status == 201
    assert harness.admin("HEAD", f"{path}/tags/c%20d").status == 204
    assert harness.admin("GET", f"{path}/tags").body["tags"] == ["a", "b", "c d"]
    assert harness.admin("DELETE", f"{path}/tags/a").status == 204
    assert harness.admin("DELETE", f"{path}/tags/a").status == 404
    assert harness.admin("PUT", f"{path}/tags", {"tags": ["x"]}).body["tags"] == ["x"]
    changed = harness.admin("PATCH", path, {"project": {"tags": ["y"]}})
    assert changed.body["project"]["tags"] == ["y"]
    assert harness.admin("DELETE", f"{path}/tags").status == 204
    assert harness.admin("GET", path).body["project"]["tags"] == []
    assert harness.demo("PUT", f"{path}/tags/z").status == 403


def test_invalid_tags_return_400(harness: IdentityHarness) -> None:
    """Tags must be unique, non-empty, short strings without commas or slashes.

    A project has at most 80.
    """
    project = harness.create("project", name="untagged", tags=[f"t{n}" for n in range(80)])
    path = f"/v3/projects/{project['id']}/tags"
    for invalid_tags in (["a,b"], ["a/b"], ["x" * 256], [""], ["a", "a"], [1], "a", ["a"] * 81):
        assert harness.admin("PUT", path, {"tags": invalid_tags}).status == 400, invalid_tags
    assert harness.admin("PUT", f"{path}/one-more").status == 400
    assert harness.admin("PUT", f"{path}/a%2Cb").status == 400


def test_lists_are_filtered_by_tags(harness: IdentityHarness) -> None:
    """This covers the `tags`, `tags-any`, `not-tags` and `not-tags-any` filters."""
    domain = harness.create("domain", name="tags")
    for name, project_tags in (("ab", ["a", "b"]), ("a", ["a"]), ("none", [])):
        harness.create("project", name=name, domain_id=domain["id"], tags=project_tags)

    def names(query: str) -> set[str]:
        body = harness.admin("GET", f"/v3/projects?domain_id={domain['id']}&{query}").body
        return {project["name"] for project in body["projects"]}

    assert names("tags=a,b") == {"ab"}
    assert names("tags-any=a,b") == {"ab", "a"}
    assert names("not-tags=a,b") == {"a", "none"}
    assert names("not-tags-any=a,b") == {"none"}
    assert tags.matches_filters(["a"], {"tags": "a", "not-tags": "b"})


def test_immutable_project_tags_cannot_change(harness: IdentityHarness) -> None:
    project = harness.create("project", name="stone", tags=["a"], options={"immutable": True})
    path = f"/v3/projects/{project['id']}/tags"
    assert harness.admin("PUT", f"{path}/b").status == 403
    assert harness.admin("DELETE", f"{path}/a").status == 403
    assert harness.admin("PUT", path, {"tags": []}).status == 403
    assert harness.admin("DELETE", path).status == 403
    assert harness.admin("GET", path).body["tags"] == ["a"]


def test_scope_and_endpoint_filter_lists_show_tags(harness: IdentityHarness) -> None:
    """Each list reads the tags of all its entries with one query."""
    user = harness.create("user", name="tag-reader", password="p" * 8)
    role = harness.create("role", name="tag-reader")
    service = harness.create("service", type="tagged")
    endpoint = harness.create(
        "endpoint", service_id=service["id"], interface="public", url="http://x"
    )
    filters = "/v3/OS-EP-FILTER"
    body = {"endpoint_group": {"name": "tagged", "filters": {"service_id": service["id"]}}}
    group = harness.admin("POST", f"{filters}/endpoint_groups", body).body["endpoint_group"]
    group_path = f"{filters}/endpoint_groups/{group['id']}/projects"
    expected = {"listed-1": ["l1", "l2"], "listed-2": ["l3"], "listed-3": []}
    for name, tag_names in expected.items():
        project_id = harness.create("project", name=name, tags=tag_names)["id"]
        domain_id = harness.create("domain", name=name, tags=tag_names)["id"]
        for path in (
            f"/v3/projects/{project_id}/users/{user['id']}/roles/{role['id']}",
            f"/v3/domains/{domain_id}/users/{user['id']}/roles/{role['id']}",
            f"{filters}/projects/{project_id}/endpoints/{endpoint['id']}",
            f"{group_path}/{project_id}",
        ):
            assert harness.admin("PUT", path).status == 204
    user_token = harness.login("tag-reader", "p" * 8).headers["x-subject-token"]
    for path, token in (
        ("/v3/auth/projects", user_token),
        ("/v3/auth/domains", user_token),
        ("/v3/OS-FEDERATION/projects", user_token),
        ("/v3/OS-FEDERATION/domains", user_token),
        (f"{filters}/endpoints/{endpoint['id']}/projects", harness.token("admin")),
        (group_path, harness.token("admin")),
    ):
        with recorded_statements() as statements:
            listed = harness.call("GET", path, token=token).body[path.rpartition("/")[2]]
        assert {entry["name"]: entry["tags"] for entry in listed} == expected, path
        assert sum(tags.TABLE.name in sql for sql, _ in statements) == 1, path

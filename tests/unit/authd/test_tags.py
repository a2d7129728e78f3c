"""Tests of project tags and of filtering by tags."""

from __future__ import annotations

from authd.resource import tags
from tests.support.identity_harness import IdentityHarness


def test_tags_can_be_changed_individually_or_together(site: IdentityHarness) -> None:
    """Tags can be set through the project or through the tags endpoints."""
    project = site.make("project", name="tagged", tags=["b", "a"])
    assert project["tags"] == ["a", "b"]
    path = f"/v3/projects/{project['id']}"
    assert site.admin("PUT", f"{path}/tags/c%20d").status == 201
    assert site.admin("HEAD", f"{path}/tags/c%20d").status == 204
    assert site.admin("GET", f"{path}/tags").body["tags"] == ["a", "b", "c d"]
    assert site.admin("DELETE", f"{path}/tags/a").status == 204
    assert site.admin("DELETE", f"{path}/tags/a").status == 404
    assert site.admin("PUT", f"{path}/tags", {"tags": ["x"]}).body["tags"] == ["x"]
    changed = site.admin("PATCH", path, {"project": {"tags": ["y"]}})
    assert changed.body["project"]["tags"] == ["y"]
    assert site.admin("DELETE", f"{path}/tags").status == 204
    assert site.admin("GET", path).body["project"]["tags"] == []
    assert site.demo("PUT", f"{path}/tags/z").status == 403


def test_invalid_tags_return_400(site: IdentityHarness) -> None:
    """Tags must be unique, non-empty, short strings without commas or slashes.

    A project has at most 80.
    """
    project = site.make("project", name="untagged", tags=[f"t{n}" for n in range(80)])
    path = f"/v3/projects/{project['id']}/tags"
    for invalid_tags in (["a,b"], ["a/b"], ["x" * 256], [""], ["a", "a"], [1], "a", ["a"] * 81):
        assert site.admin("PUT", path, {"tags": invalid_tags}).status == 400, invalid_tags
    assert site.admin("PUT", f"{path}/one-more").status == 400
    assert site.admin("PUT", f"{path}/a%2Cb").status == 400


def test_lists_are_filtered_by_tags(site: IdentityHarness) -> None:
    """This covers the `tags`, `tags-any`, `not-tags` and `not-tags-any` filters."""
    domain = site.make("domain", name="tags")
    for name, project_tags in (("ab", ["a", "b"]), ("a", ["a"]), ("none", [])):
        site.make("project", name=name, domain_id=domain["id"], tags=project_tags)

    def names(query: str) -> set[str]:
        body = site.admin("GET", f"/v3/projects?domain_id={domain['id']}&{query}").body
        return {project["name"] for project in body["projects"]}

    assert names("tags=a,b") == {"ab"}
    assert names("tags-any=a,b") == {"ab", "a"}
    assert names("not-tags=a,b") == {"a", "none"}
    assert names("not-tags-any=a,b") == {"none"}
    assert tags.matches_filters(["a"], {"tags": "a", "not-tags": "b"})


def test_immutable_project_tags_cannot_change(site: IdentityHarness) -> None:
    project = site.make("project", name="stone", tags=["a"], options={"immutable": True})
    path = f"/v3/projects/{project['id']}/tags"
    assert site.admin("PUT", f"{path}/b").status == 403
    assert site.admin("DELETE", f"{path}/a").status == 403
    assert site.admin("PUT", path, {"tags": []}).status == 403
    assert site.admin("DELETE", path).status == 403
    assert site.admin("GET", path).body["tags"] == ["a"]

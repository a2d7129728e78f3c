"""Tests of projects: hierarchy, names and access control."""

from __future__ import annotations

from tests.support.services.identity_harness import IdentityHarness


def test_project_crud(harness: IdentityHarness) -> None:
    """Extra attributes set by the client are preserved."""
    project = harness.create("project", name="one", description="d", colour="blue")
    assert project["colour"] == "blue"
    assert project["domain_id"] == project["parent_id"] == "default"
    path = f"/v3/projects/{project['id']}"
    assert (
        harness.admin("PATCH", path, {"project": {"name": "uno"}}).body["project"]["name"] == "uno"
    )
    assert harness.admin("GET", path).body["project"]["colour"] == "blue"
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("GET", path).status == 404


def test_project_names_are_unique_per_domain(harness: IdentityHarness) -> None:
    harness.create("project", name="twice")
    assert harness.admin("POST", "/v3/projects", {"project": {"name": "twice"}}).status == 409
    domain = harness.create("domain", name="other")
    harness.create("project", name="twice", domain_id=domain["id"])


def test_project_tree_limits_depth_and_disabling(harness: IdentityHarness) -> None:
    """A sixth level is forbidden, as is disabling a parent of enabled projects."""
    chain = [harness.create("project", name="l1")]
    for level in range(2, 6):
        chain.append(harness.create("project", name=f"l{level}", parent_id=chain[-1]["id"]))
    body = {"project": {"name": "l6", "parent_id": chain[-1]["id"]}}
    assert harness.admin("POST", "/v3/projects", body).status == 403
    top = f"/v3/projects/{chain[0]['id']}"
    assert harness.admin("PATCH", top, {"project": {"enabled": False}}).status == 403
    assert harness.admin("DELETE", top).status == 403
    subtree = harness.admin("GET", f"{top}?subtree_as_ids").body["project"]["subtree"]
    assert list(subtree) == [chain[1]["id"]]


def test_invalid_bodies_return_400_in_openstack_format(harness: IdentityHarness) -> None:
    for project in (
        {"name": "x", "enabled": "true"},
        {"name": "x" * 65},
        {"name": ""},
        {"name": " "},
        {"name": 7},
        {},
        {"name": "x", "options": {"unknown": 1}},
    ):
        reply = harness.admin("POST", "/v3/projects", {"project": project})
        assert reply.status == 400, project
        assert reply.body["error"]["code"] == 400
        assert reply.body["error"]["title"] == "Bad Request"
    unknown = {"project": {"name": "x", "domain_id": "none"}}
    assert harness.admin("POST", "/v3/projects", unknown).status == 404


def test_member_cannot_access_other_projects(harness: IdentityHarness) -> None:
    """A member gets 403 for other projects, for listing and for creation."""
    other = harness.create("project", name="secret")
    assert harness.demo("GET", f"/v3/projects/{other['id']}").status == 403
    assert harness.demo("GET", "/v3/projects").status == 403
    assert harness.demo("POST", "/v3/projects", {"project": {"name": "mine"}}).status == 403
    assert harness.call("GET", "/v3/projects").status == 401


def test_project_list_filters_and_paginates(harness: IdentityHarness) -> None:
    """This covers exact filters, comparators, and paging through `next` links."""
    domain = harness.create("domain", name="pages")
    names = [f"page-{number}" for number in range(5)]
    for name in names:
        harness.create("project", name=name, domain_id=domain["id"])
    base = f"/v3/projects?domain_id={domain['id']}"
    listed = harness.admin("GET", base).body
    assert sorted(project["name"] for project in listed["projects"]) == names
    assert "truncated" not in listed
    matches = harness.admin("GET", f"{base}&name__icontains=E-3").body["projects"]
    assert [project["name"] for project in matches] == ["page-3"]
    paged_names: list[str] = []
    path = f"{base}&limit=2"
    while path:
        page = harness.admin("GET", path).body
        paged_names += [project["name"] for project in page["projects"]]
        path = (page["links"]["next"] or "").partition("/identity")[2]
    assert sorted(paged_names) == names
    assert harness.admin("GET", f"{base}&limit=x").status == 400


def test_immutable_project_cannot_be_updated_or_deleted(harness: IdentityHarness) -> None:
    """Deletion succeeds once the option is removed."""
    project = harness.create("project", name="rock", options={"immutable": True})
    path = f"/v3/projects/{project['id']}"
    assert harness.admin("PATCH", path, {"project": {"name": "sand"}}).status == 403
    assert harness.admin("DELETE", path).status == 403
    lifted = harness.admin("PATCH", path, {"project": {"options": {"immutable": None}}})
    assert lifted.status == 200, lifted
    assert harness.admin("DELETE", path).status == 204


def test_parents_and_subtree_lists_require_a_role(harness: IdentityHarness) -> None:
    """As in Keystone, the `*_as_ids` forms are not filtered."""
    ids = [harness.create("project", name="tier0")["id"]]
    for level in range(1, 5):
        ids.append(harness.create("project", name=f"tier{level}", parent_id=ids[-1])["id"])
    user = harness.create("user", name="climber", password="a long password")
    role_id = harness.admin("GET", "/v3/roles?name=member").body["roles"][0]["id"]
    for project_id in ids[::2]:
        harness.admin("PUT", f"/v3/projects/{project_id}/users/{user['id']}/roles/{role_id}")
    login = harness.login("climber", "a long password", {"project": {"id": ids[2]}})
    token, path = login.headers["x-subject-token"], f"/v3/projects/{ids[2]}"
    body = harness.call("GET", f"{path}?parents_as_list&subtree_as_list", token=token).body[
        "project"
    ]
    assert [entry["project"]["id"] for entry in body["parents"]] == [ids[0]]
    assert [entry["project"]["id"] for entry in body["subtree"]] == [ids[4]]
    body = harness.call("GET", f"{path}?subtree_as_ids", token=token).body["project"]
    assert list(body["subtree"]) == [ids[3]]

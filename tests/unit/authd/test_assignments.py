"""`/v3/role_assignments`: direct and effective assignments, names and subtrees."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.identity_harness import IdentityHarness


@pytest.fixture(scope="module")
def scene(harness: IdentityHarness) -> dict[str, str]:
    """Create a user and a one-member group, with direct and inherited project grants."""
    ids = {
        "user": harness.create("user", name="u")["id"],
        "member": harness.create("user", name="m")["id"],
    }
    ids["group"] = harness.create("group", name="g")["id"]
    ids["domain"] = harness.create("domain", name="d")["id"]
    ids["top"] = harness.create("project", name="top", domain_id=ids["domain"])["id"]
    low = harness.create("project", name="low", domain_id=ids["domain"], parent_id=ids["top"])
    ids["low"] = low["id"]
    for name in ("reader", "member", "manager"):
        matches = harness.admin("GET", f"/v3/roles?name={name}").body["roles"]
        ids[f"role-{name}"] = matches[0]["id"]
    inherited = f"users/{ids['user']}/roles/{ids['role-member']}/inherited_to_projects"
    for path in (
        f"/v3/groups/{ids['group']}/users/{ids['member']}",
        f"/v3/projects/{ids['top']}/users/{ids['user']}/roles/{ids['role-reader']}",
        f"/v3/projects/{ids['low']}/groups/{ids['group']}/roles/{ids['role-reader']}",
        f"/v3/OS-INHERIT/domains/{ids['domain']}/{inherited}",
        f"/v3/system/users/{ids['user']}/roles/{ids['role-reader']}",
    ):
        assert harness.admin("PUT", path).status == 204, path
    return ids


def list_assignments(harness: IdentityHarness, query: str) -> list[dict[str, Any]]:
    """Return the assignments that match a query, as listed for the admin."""
    assignments: list[dict[str, Any]] = harness.admin("GET", f"/v3/role_assignments?{query}").body[
        "role_assignments"
    ]
    return assignments


def test_assignments_are_listed_as_granted(harness: IdentityHarness, scene: dict[str, str]) -> None:
    """They can be filtered by user, group, target, role and inheritance."""
    of_user = list_assignments(harness, f"user.id={scene['user']}")
    assert len(of_user) == 3
    assert len(list_assignments(harness, f"user.id={scene['user']}&scope.system=all")) == 1
    assert len(list_assignments(harness, f"group.id={scene['group']}")) == 1
    assert len(list_assignments(harness, f"scope.project.id={scene['top']}")) == 1
    inherited = list_assignments(
        harness, f"user.id={scene['user']}&scope.OS-INHERIT:inherited_to=projects"
    )
    assert [assignment["scope"]["domain"]["id"] for assignment in inherited] == [scene["domain"]]
    assert inherited[0]["links"]["assignment"].endswith(
        f"/v3/OS-INHERIT/domains/{scene['domain']}/users/{scene['user']}/roles"
        f"/{scene['role-member']}/inherited_to_projects"
    )
    readers = list_assignments(harness, f"role.id={scene['role-reader']}&user.id={scene['user']}")
    assert len(readers) == 2


def test_effective_list_expands_groups_inheritance_and_implied_roles(
    harness: IdentityHarness, scene: dict[str, str]
) -> None:
    """Groups are replaced by their members, and inherited grants by their projects."""
    low = list_assignments(harness, f"scope.project.id={scene['low']}&effective")
    pairs = {(assignment["user"]["id"], assignment["role"]["id"]) for assignment in low}
    assert pairs == {
        (scene["member"], scene["role-reader"]),
        (scene["user"], scene["role-member"]),
        (scene["user"], scene["role-reader"]),
    }
    of_group = next(assignment for assignment in low if assignment["user"]["id"] == scene["member"])
    assert of_group["links"]["membership"].endswith(f"/users/{scene['member']}")
    of_member = list_assignments(harness, f"user.id={scene['member']}&effective=true")
    assert [assignment["scope"]["project"]["id"] for assignment in of_member] == [scene["low"]]
    all_user_ids = {
        assignment["user"]["id"]
        for assignment in list_assignments(harness, "effective")
        if "user" in assignment
    }
    assert {scene["user"], scene["member"]} <= all_user_ids


def test_subtree_is_listed_with_names(harness: IdentityHarness, scene: dict[str, str]) -> None:
    """`include_subtree` requires a project, and `include_names` adds names and domains."""
    assert harness.admin("GET", "/v3/role_assignments?include_subtree=1").status == 400
    tree = list_assignments(
        harness, f"scope.project.id={scene['top']}&include_subtree=1&include_names=1"
    )
    project_names = {assignment["scope"]["project"]["name"] for assignment in tree}
    assert project_names == {"top", "low"}
    assert tree[0]["scope"]["project"]["domain"] == {"id": scene["domain"], "name": "d"}
    assert {assignment["role"]["name"] for assignment in tree} == {"reader"}


@pytest.mark.parametrize(
    "query",
    [
        "user.id=a&group.id=b",
        "scope.domain.id=a&scope.project.id=b",
        "scope.system=all&scope.project.id=b",
        "scope.system=all&scope.domain.id=b",
        "effective&group.id=b",
        "effective&scope.domain.id=a&scope.OS-INHERIT:inherited_to=projects",
    ],
)
def test_contradictory_filters_return_400(harness: IdentityHarness, query: str) -> None:
    """An assignment has exactly one actor and one target."""
    assert harness.admin("GET", f"/v3/role_assignments?{query}").status == 400


def test_domain_reader_sees_only_that_domain(
    harness: IdentityHarness, scene: dict[str, str]
) -> None:
    """A project member may not list assignments at all."""
    reader = harness.create("user", name="eyes", password="p" * 8, domain_id=scene["domain"])
    grant = f"/v3/domains/{scene['domain']}/users/{reader['id']}/roles/{scene['role-reader']}"
    assert harness.admin("PUT", grant).status == 204
    reply = harness.login("eyes", "p" * 8, {"domain": {"id": scene["domain"]}}, scene["domain"])
    token = reply.headers["x-subject-token"]
    assignments = harness.call("GET", "/v3/role_assignments", token=token).body["role_assignments"]
    assert len(assignments) == 4
    assert harness.demo("GET", "/v3/role_assignments").status == 403

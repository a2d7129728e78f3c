"""Tests of authorisation, microversions and errors on Compute and Placement routes."""

from __future__ import annotations

from pathlib import Path

import pytest

from computed.placement.app import routes_of as placement_routes
from computed.rules import RULES
from computed.states import ACTIONS, STATUSES, render_transitions
from core.api.action import Action, Actions
from core.api.microversion import version_text
from core.api.route import OWN, PUBLIC, Route
from tests.support.services.compute_harness import ComputeHarness

DOCS = Path(__file__).parents[3] / "docs"
PUBLIC_ROUTES = {("GET", "/"), ("GET", "/v2.1")}
RULE_LABELS = {PUBLIC: "none (public)", OWN: "any valid token"}


def test_every_route_has_an_existing_policy_rule(shared_harness: ComputeHarness) -> None:
    """Each public route must be listed explicitly in `PUBLIC_ROUTES`."""
    rule_names = {rule.name for rule in RULES}
    for route in (*shared_harness.app.table.routes, *placement_routes(shared_harness.service)[1:]):
        if route.rule == PUBLIC:
            assert (route.method, route.path) in PUBLIC_ROUTES, route
        elif route.rule != OWN:
            assert route.rule in rule_names, route
        inner = getattr(getattr(route.handler, "__wrapped__", None), "__self__", None)
        if isinstance(inner, Actions):
            assert {action.rule for action in inner.actions.values()} <= rule_names


def test_non_public_routes_require_a_token(shared_harness: ComputeHarness) -> None:
    for route in shared_harness.app.table.routes:
        if route.rule == PUBLIC:
            continue
        path = route.path.replace("{", "").replace("}", "")
        assert shared_harness.call(route.method, path, who=None, prefix="/compute").status == 401, (
            route
        )


def test_admin_routes_reject_other_users(shared_harness: ComputeHarness) -> None:
    """The response is 403, or 400 or 404 for a missing resource, but never a success."""
    admin_rules = {rule.name for rule in RULES if rule.check == "rule:context_is_admin"}
    for route in shared_harness.app.table.routes:
        if route.rule in admin_rules and "{url_project}" not in route.path:
            path = route.path.replace("{", "").replace("}", "")
            for version in ("2.1", "2.96"):
                reply = shared_harness.call(
                    route.method, path, {}, prefix="/compute", version=version
                )
                assert reply.status in {400, 403, 404, 501}, (route, reply)


def test_host_routes_require_the_service_role(shared_harness: ComputeHarness) -> None:
    """A tenant can neither impersonate a host nor read another guest's metadata."""
    for method, path in (
        ("GET", "/host/host1"),
        ("POST", "/host/host1"),
        ("GET", "/metadata/x/openstack"),
    ):
        assert shared_harness.call(method, path, {}, prefix="/compute").status == 403
        assert shared_harness.call(method, path, {}, prefix="/compute", who="service").status in {
            200,
            400,
            404,
        }


@pytest.mark.parametrize(
    ("version", "status"), [(None, 200), ("2.1", 200), ("latest", 200), ("2.97", 406), ("x", 400)]
)
def test_microversion_negotiation(
    shared_harness: ComputeHarness, version: str | None, status: int
) -> None:
    reply = shared_harness.call("GET", "/servers", version=version)
    assert reply.status == status
    if status == 200:
        assert reply.headers["x-openstack-nova-api-version"].startswith("2.")


def test_other_projects_cannot_access_a_server(sqlite_harness: ComputeHarness) -> None:
    """Every operation on another project's server is rejected, normally with 404."""
    server_id = sqlite_harness.boot()["id"]
    for route in sqlite_harness.app.table.routes:
        if "{server_id}" in route.path and route.path.startswith("/v2.1/servers"):
            path = route.path.replace("{server_id}", server_id).replace("{", "").replace("}", "")
            body = {"os-stop": None} if path.endswith("/action") else {}
            reply = sqlite_harness.call(route.method, path, body, who="other", prefix="/compute")
            assert reply.status in {400, 403, 404}, (route, reply)
    assert sqlite_harness.status(server_id) == "ACTIVE"


def test_readers_cannot_modify_servers(sqlite_harness: ComputeHarness) -> None:
    server_id = sqlite_harness.boot()["id"]
    assert sqlite_harness.call("GET", f"/servers/{server_id}", who="demo:reader").status == 200
    assert sqlite_harness.call("DELETE", f"/servers/{server_id}", who="demo:reader").status == 403
    assert sqlite_harness.act(server_id, "os-stop", who="demo:reader").status == 403


@pytest.mark.parametrize("raw", [b"", b"[]", b"{", b'{"server": 1}', b"\xff", b"[" * 100_000])
def test_malformed_bodies_return_400(shared_harness: ComputeHarness, raw: bytes) -> None:
    reply = shared_harness.call("POST", "/servers", raw=raw)
    assert reply.status == 400
    assert reply.body["badRequest"]["message"]


def format_table_row(route: Route | Action, operation: str) -> str:
    since = version_text(max(route.since, (2, 1)))
    return f"| `{operation}` | {since} | {RULE_LABELS.get(route.rule, f'`{route.rule}`')} |"


def served_operation_rows(harness: ComputeHarness) -> list[str]:
    """Return the documentation table row of each operation and each named action."""
    table_rows = []
    for route in harness.app.table.routes:
        if "{url_project}" in route.path or "{s0}" in route.path:
            continue
        operation = f"{route.method} {route.path}"
        inner = getattr(getattr(route.handler, "__wrapped__", None), "__self__", None)
        if isinstance(inner, Actions):
            table_rows += [
                format_table_row(action, f"{operation} {action.name}")
                for action in inner.actions.values()
            ]
        else:
            table_rows.append(format_table_row(route, operation))
    for route in placement_routes(harness.service):
        since = version_text(max(route.since, (1, 0)))
        rule = RULE_LABELS.get(route.rule, f"`{route.rule}`")
        table_rows.append(f"| `{route.method} /placement{route.path}` | {since} | {rule} |")
    return sorted(table_rows)


def test_conformance_page_lists_exactly_the_served_operations(
    shared_harness: ComputeHarness,
) -> None:
    page = (DOCS / "reference/conformance-compute.md").read_text()
    listed = [line for line in page.splitlines() if line.startswith("| `") and " /" in line[:14]]
    assert sorted(listed) == served_operation_rows(shared_harness)
    assert f"{len(listed)} operations" in page


def test_documented_transitions_match_the_state_table() -> None:
    assert render_transitions() in (DOCS / "guides/servers.md").read_text()


def test_every_state_has_a_status_and_actions_use_known_states() -> None:
    for action in ACTIONS.values():
        assert not action.end_state or action.end_state in STATUSES
        assert set(action.states) <= set(STATUSES)
    for status_by_task in STATUSES.values():
        assert "" in status_by_task

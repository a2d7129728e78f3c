"""Access matrix: unauthorized callers try every mutating operation of every API.

The requests target a victim's real resources.

`tests/access/SERVICE.yaml` has one row per operation, with method, path, last microversion (if it
has one) and body. `<kind>` stands for the victim's resource of that type.

Only the callers listed in `tests/access/allowed.yaml` may succeed. A new route without a row fails
the test. A service may keep its rows in its own package; see `tests.access.matrix`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from core.api.action import Actions
from core.api.route import Route, RouteTable
from proxy.swift import app as swift_app
from tests.access.cloud import Reply, VictimCloud
from tests.access.matrix import ALLOWED, ROWS
from tests.access.victim_resources import PLACEHOLDER
from tests.api.compute_hosts import memory_hosts
from tests.support.running_cloud import RunningCloud
from tests.support.services.console_harness import ConsoleHarness
from tests.support.services.operate_harness import OperateHarness

# APIs whose access rules have tests of their own. Every other API needs rows.
WITHOUT_ROWS = {
    "cloudformation",
    "ec2",
    "emr-serverless",
    "iam",
    "sts",
    "metering",
    "metric",
    "prometheus",
}
READ_METHODS = {"GET", "HEAD"}
# Matches a route that may duplicate another one with the project in its path.
PROJECT_IN_PATH = re.compile(r"(/v[0-9.]+)/\{\w+\}")
# Some services return 400 if the body, and not the path, names another project's resource.
FOREIGN_RESOURCE_ERROR = re.compile(
    "other than the authenticated project|could not be found|unable to access requested image"
    "|token has no project|token is not project-scoped|images: status 403|with invalid auth key"
)
NO_ROUTE = "The resource could not be found."


class Row(NamedTuple):
    """One API operation. `version` is a microversion."""

    service: str
    method: str
    path: str
    version: str
    body: Any

    @property
    def action(self) -> str:
        """The action named in the body, for paths that serve several actions."""
        return next(iter(self.body)) if self.path.endswith("/action") else ""

    @property
    def name(self) -> str:
        """The operation's key in `allowed.yaml`."""
        return f"{self.service} {self.method} {self.path} {self.action}".strip()


def rows() -> Iterator[Row]:
    """Yield the rows of all service files."""
    for service, entries in ROWS.items():
        for entry in entries:
            ((operation, body),) = entry.items()
            method, path, version = (*operation.split(), "latest")[:3]
            yield Row(service, method, path, version, body)


def actions_of(route: Route) -> list[str]:
    """Return the action names of a route, or one empty name for a plain route."""
    inner = getattr(getattr(route.handler, "__wrapped__", None), "__self__", None)
    return list(inner.actions) if isinstance(inner, Actions) else [""]


def mutating_operations(table: RouteTable) -> set[tuple[str, str, str]]:
    """Return the method, path and action of every mutating operation."""
    paths = {route.path for route in table.routes}
    return {
        (route.method, route.path, name)
        for route in table.routes
        if route.method not in READ_METHODS
        and PROJECT_IN_PATH.sub(r"\1", route.path) not in paths - {route.path}
        for name in actions_of(route)
    }


def test_every_mutating_operation_has_a_row(tmp_path: Path) -> None:
    """The rows must match the routing tables exactly, including individual actions."""
    harness = ConsoleHarness(tmp_path)
    operators = OperateHarness(tmp_path / "ring")
    apps = {app.prefix[1:]: app for app in (*harness.apps, operators.app)}
    tables = {name: app.table for name, app in apps.items() if name not in WITHOUT_ROWS}
    harness.close()
    operators.cluster.close()
    listed = defaultdict(set)
    for row in rows():
        if row.service == "object":
            depth = min(row.path.strip("/").count("/"), 3)
            listed["object"].add((row.method, depth))
            continue
        route = tables[row.service].find(row.method, PLACEHOLDER.sub("x", row.path)).route
        action = row.action if row.action in actions_of(route) else ""
        listed[row.service].add((row.method, route.path, action))
    for service, table in tables.items():
        assert listed[service] == mutating_operations(table)
    levels = enumerate(
        (swift_app.ACCOUNT_HANDLERS, swift_app.CONTAINER_HANDLERS, swift_app.OBJECT_HANDLERS), 1
    )
    swift = {(method, depth) for depth, table in levels for method in table}
    assert listed["object"] == {
        operation for operation in swift if operation[0] not in READ_METHODS
    }


def is_denied(reply: Reply) -> bool:
    """Return True if a request was denied for authorization and not for being invalid."""
    text = str(reply.body)
    if reply.status == 404:
        return NO_ROUTE not in text
    return reply.status in {401, 403} or (
        reply.status == 400 and bool(FOREIGN_RESOURCE_ERROR.search(text))
    )


def test_no_caller_can_change_another_projects_resources(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    """Every caller tries every row, and only those in `allowed.yaml` may succeed.

    The victim's resources must be unchanged afterwards.
    """
    running = RunningCloud(tmp_path_factory.mktemp("access") / "data")
    running.up("--without", "compute")
    try:
        with memory_hosts(running, 1):
            cloud = VictimCloud(running)
            before = cloud.state()
            succeeded = defaultdict(list)
            for row in rows():
                path, body = cloud.fill_placeholders(row.path), cloud.fill_placeholders(row.body)
                for caller, token in cloud.callers.items():
                    reply = cloud.call(token, row.method, row.service, path, body, row.version)
                    if not is_denied(reply):
                        succeeded[row.name].append(caller)
                        # Diagnostic output, shown if the test fails.
                        print(row.name, caller, reply.status, reply.body)
            assert succeeded == {name: callers.split(", ") for name, callers in ALLOWED.items()}
            assert cloud.state() == before
    finally:
        running.end()

"""Fuzz test: thousands of nearly valid requests must never cause a 500."""

from __future__ import annotations

import random
from typing import Any

import pytest

from core.api.action import Actions
from core.api.route import Route
from tests.support.body_types import random_body as shaped_body
from tests.support.services.block_harness import BlockStorageHarness

REQUESTS = 1500
VALUES: list[Any] = [
    *(None, True, 0, -1, 2**63, 2**70, 1.5, "", "x", "a\0b", "\ud7ff", "é" * 300, [], {}, ["a\0"]),
    *({"a": "b\0c"}, {"a\0": "b"}, {"host": "h"}, {"source-name": "a\0b"}, "<is> True", "true"),
    *("available", "node1"),
]
NAMES = ["x", "%00", "é", "a" * 300]
QUERIES = [
    *("", "?limit=1", "?marker=a", "?name=%C3%A9", "?name~=x", "?sort=name:asc", "?size=5"),
    *("?size=99999999999999999999", "?status~=a&all_tenants=1", "?bootable=true", "?with_count=1"),
    *("?created_at=gt:2026-01-01T00:00:00", "?host=node1", "?usage=true", "?volume_id=x"),
]


def random_path(rng: random.Random, route: Route, existing_ids: dict[str, str]) -> str:
    """Return a route's path, filled mostly with the IDs of existing resources."""
    path = route.path.removeprefix("/v3")
    while "{" in path:
        head, _, rest = path.partition("{")
        variable, _, rest = rest.partition("}")
        existing_id = existing_ids.get(variable) if rng.random() < 0.8 else None
        path = head + (existing_id or rng.choice(NAMES)) + rest
    return path or "/"


def random_body(rng: random.Random, route: Route, values: list[Any]) -> Any:
    """Return a body with the route's attribute names and random values."""
    inner = getattr(getattr(route.handler, "__wrapped__", None), "__self__", None)
    if isinstance(inner, Actions):
        action = rng.choice(list(inner.actions.values()))
        return {action.name: shaped_body(rng, action.body, lambda: rng.choice(values))}
    return shaped_body(rng, route.body, lambda: rng.choice(values))


@pytest.mark.parametrize("seed", [1, 2])
def test_no_request_causes_a_server_error(harness: BlockStorageHarness, seed: int) -> None:
    """Requests are sent as an administrator, so that they reach the most code."""
    rng = random.Random(seed)
    volume = harness.create("volume", size=1, who="admin")["id"]
    snapshot = harness.create("snapshot", volume_id=volume, who="admin")["id"]
    backup = harness.create("backup", volume_id=volume, who="admin")["id"]
    volume_type = harness.admin("GET", "/types/default").body["volume_type"]["id"]
    existing_ids = {
        "volume_id": volume,
        "owner_id": volume,
        "snapshot_id": snapshot,
        "backup_id": backup,
        "type_id": volume_type,
    }
    values = [*VALUES, volume, snapshot, backup, volume_type, [volume]]
    routes = [route for route in harness.app.table.routes if "{project_id}" not in route.path]
    harness.settles = False
    for _ in range(REQUESTS):
        route = rng.choice(routes)
        path = random_path(rng, route, existing_ids) + rng.choice(QUERIES)
        body = None if route.method in {"GET", "DELETE"} else random_body(rng, route, values)
        reply = harness.call(route.method, path, body, who="admin")
        assert reply.status < 500 or reply.status == 501, (route.method, path, body)

"""A fuzzer that sends almost valid requests to every route of a service.

Bodies have the right field names and arbitrary values, or are valid except for one value. IDs from
responses are reused in later requests.
"""

from __future__ import annotations

import copy
import random
import re
from collections.abc import Iterator, Sequence
from typing import Any

from core.api.action import Actions
from core.api.route import Route
from tests.support.body_types import random_body

VALUES: list[Any] = [
    *(None, True, 0, -1, 1, 2**31, 2**63, 2**70, 1.5, "", "x", "a\0b", "\ud7ff", "é" * 300, [], {}),
    *(["a\0"], [None], [[]], [{}], {"a": "b\0c"}, {"a\0": "b"}, {"a": None}, "true", "available"),
    *("10.0.0.1", "10.0.0.0/24", "::1/200", "fd00::/64", "tcp", "default", "now", "-", "*", "%"),
]
NAMES = ["x", "%00", "é", "a" * 300, "-", "1", "%2F", "."]
QUERIES = [
    *(
        "",
        "",
        "limit=1",
        "limit=0",
        "limit=-1",
        "limit=x",
        "limit=99999999999999999999",
        "marker=a",
    ),
    *("name=%C3%A9", "name=%00", "sort=name:asc", "sort_key=id&sort_dir=desc", "sort_key=%00"),
    *(
        "status=x&status=y",
        "fields=id",
        "fields=%00",
        "page_reverse=true&limit=1",
        "a=b",
        "=",
        "&&",
    ),
    *("all_tenants=1", "changes-since=x", "changes-since=2026-01-01T00:00:00Z", "tags=a,b", "id="),
    *("created_at=gt:x", "size_min=x", "size_max=99999999999999999999999", "sort=x:y,z"),
]
ID = re.compile(r"[0-9a-f]{32}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
PLACEHOLDER = re.compile(r"\{(\w+?)(?:_id)?\}")
KNOWN_MAX = 50


class ApiFuzzer:
    """A seeded generator of requests for routes whose paths are complete, without a prefix."""

    def __init__(self, seed: int, routes: Sequence[Route], templates: Sequence[Any] = ()) -> None:
        self.rng = random.Random(seed)
        self._routes = [route for route in routes if "{project_id}" not in route.path]
        self._templates = templates  # (method, path, body) of valid requests.
        self._known: dict[
            str, list[str]
        ] = {}  # IDs by resource type; `{network_id}` is filled from "network".

    def request(self) -> tuple[str, str, Any]:
        """Return the next request as (method, path with query, body)."""
        if self._templates and self.rng.random() < 0.5:
            method, path, body = self.rng.choice(self._templates)
            return method, self._filled(path), self._mutated(body)
        route = self.rng.choice(self._routes)
        # Delete rarely, or few resources would ever exist.
        if route.method == "DELETE" and self.rng.random() < 0.8:
            route = self.rng.choice(self._routes)
        query = self.rng.choice(QUERIES)
        path = self._filled(route.path) + (f"?{query}" if query else "")
        plain = route.method in {"GET", "HEAD", "DELETE"} and route.body is None
        return route.method, path, None if plain else self._body(route)

    def learn(self, response_body: Any, kind: str = "") -> None:
        """Collect the IDs in a response body for use in later requests."""
        if isinstance(response_body, list):
            for item in response_body:
                self.learn(item, kind.removesuffix("s"))
        elif isinstance(response_body, dict):
            for key, item in response_body.items():
                self.learn(item, kind if key == "id" else key.removesuffix("_id"))
        elif isinstance(response_body, str) and ID.fullmatch(response_body):
            for bucket in ("", kind):
                known_ids = self._known.setdefault(bucket, [])
                if response_body not in known_ids:
                    self._known[bucket] = [*known_ids, response_body][-KNOWN_MAX:]

    def _random_id(self, kind: str) -> str:
        """Return a known ID of the given type, or occasionally an invalid name."""
        known_ids = self._known.get(kind) or self._known.get("")
        return self.rng.choice(known_ids if known_ids and self.rng.random() < 0.9 else NAMES)

    def _value(self) -> Any:
        return self._random_id("") if self.rng.random() < 0.3 else self.rng.choice(VALUES)

    def _filled(self, template: str) -> str:
        return PLACEHOLDER.sub(lambda match: self._random_id(match[1]), template) or "/"

    def _body(self, route: Route) -> Any:
        inner = getattr(getattr(route.handler, "__wrapped__", None), "__self__", None)
        if isinstance(inner, Actions):
            action = self.rng.choice(list(inner.actions.values()))
            return {action.name: random_body(self.rng, action.body, self._value)}
        return random_body(self.rng, route.body, self._value)

    def _mutated(self, body: Any) -> Any:
        """Return a copy with placeholders filled in and, usually, one value replaced."""
        changed = copy.deepcopy(body)
        slots = list(_slots(changed))
        for container, key in slots:
            if isinstance(container[key], str):
                container[key] = (
                    self._filled(container[key])
                    if PLACEHOLDER.search(container[key])
                    else container[key]
                )
        if slots and self.rng.random() < 0.7:
            container, key = self.rng.choice(slots)
            container[key] = self._value()
        return changed


def _slots(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield every (container, key) pair in a nested value."""
    if isinstance(value, dict | list):
        for key in value if isinstance(value, dict) else range(len(value)):
            yield value, key
            yield from _slots(value[key])

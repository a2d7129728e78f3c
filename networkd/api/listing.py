"""Filtering, sorting, pagination and field selection for Networking API lists. Pure.

Filters apply to the rendered views. Multiple values for one attribute are ORed, and different
attributes are ANDed. An empty value matches an empty attribute. Unknown attribute names are
rejected (`filter-validation`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from core.api.fields import parse_boolean
from core.json_types import JsonObject
from networkd.fault import NetworkFault, malformed

View = JsonObject
Fields = Sequence[tuple[str, str]]

PAGING = frozenset({"limit", "marker", "page_reverse", "fields", "sort_key", "sort_dir"})
TAG_FILTERS = ("tags", "tags-any", "not-tags", "not-tags-any")
LIMIT_MAX = 10_000


class ListQuery(NamedTuple):
    """The parsed query parameters of a list request."""

    filters: Mapping[str, list[str]]
    tags: Mapping[str, frozenset[str]]
    fields: frozenset[str]
    sorts: tuple[tuple[str, bool], ...]  # Pairs of attribute name and descending flag.
    limit: int | None
    marker: str | None
    reverse: bool


class Page(NamedTuple):
    """One page of listed resources, with flags for whether more may follow or precede it."""

    views: list[View]
    more_after: bool
    more_before: bool


def parse_query_boolean(text: str, name: str) -> bool:
    """Parse a boolean query parameter, raising a 400 fault if it is invalid."""
    if (value := parse_boolean(text)) is not None:
        return value
    raise malformed(
        f"Invalid input for {name}. Reason: '{text[:80]}' cannot be converted to boolean."
    )


def parse_list_query(fields: Fields, attribute_names: Iterable[str]) -> ListQuery:
    """Parse the query of a list request for a resource with the given attributes.

    Raises:
        Fault: 400 for an unknown attribute or an invalid paging or sorting parameter.
    """
    names = frozenset(attribute_names)
    filters: dict[str, list[str]] = {}
    tags: dict[str, frozenset[str]] = {}
    for name, value in fields:
        if name in PAGING:
            continue
        if name in TAG_FILTERS and "tags" in names:
            tags[name] = tags.get(name, frozenset()) | frozenset(value.split(","))
        elif name in names:
            filters.setdefault(name, []).append(value)
        else:
            raise malformed(f"['{name[:80]}'] is invalid attribute for filtering")
    last = dict(fields)
    return ListQuery(
        filters,
        tags,
        frozenset(value for name, value in fields if name == "fields" and value),
        _sorts(fields, names),
        _limit(last.get("limit")),
        last.get("marker") or None,
        parse_query_boolean(last.get("page_reverse") or "false", "page_reverse"),
    )


def _limit(raw: str | None) -> int | None:
    if raw is None or raw == "":
        return None
    if not raw.isascii() or not raw.isdigit() or len(raw) > 12:
        raise malformed(
            f"Invalid input for operation: limit must be an integer >= 0, not '{raw[:80]}'"
        )
    return min(int(raw), LIMIT_MAX) or None


def _sorts(fields: Fields, names: frozenset[str]) -> tuple[tuple[str, bool], ...]:
    keys = [value for name, value in fields if name == "sort_key"]
    directions = [value for name, value in fields if name == "sort_dir"]
    if directions and len(keys) != len(directions):
        raise malformed("The number of sort_keys and sort_dirs must be same")
    for key in keys:
        if key not in names:
            raise malformed(f"['{key[:80]}'] is invalid attribute for sort_keys")
    for direction in directions:
        if direction not in {"asc", "desc"}:
            raise malformed(f"['{direction[:80]}'] is invalid value for sort_dirs")
    directions = directions or ["asc"] * len(keys)
    descending_by_key: dict[str, bool] = {}  # A repeated sort key has no further effect.
    for key, direction in zip(keys, directions, strict=True):
        descending_by_key.setdefault(key, direction == "desc")
    return tuple(descending_by_key.items())


def matches_filters(view: View, query: ListQuery) -> bool:
    """Return True if a resource's API representation passes all filters of the query."""
    return all(
        _equal(view.get(name, view.get(f"_{name}")), values, name)
        for name, values in query.filters.items()
    ) and _matches_tags(frozenset(view.get("tags", ())), query.tags)


def _equal(value: Any, accepted: list[str], name: str) -> bool:
    if isinstance(value, bool):
        return any(parse_query_boolean(text, name) == value for text in accepted)
    if value is None:
        return any(text in {"", "None"} for text in accepted)
    if name == "fixed_ips":
        return _matches_fixed_ips(value, accepted)
    if isinstance(value, list):
        return any(text in map(str, value) for text in accepted) or ("" in accepted and not value)
    return str(value) in accepted


def _matches_fixed_ips(value: list[dict[str, str]], filters: list[str]) -> bool:
    """Apply the `fixed_ips` filters `ip_address`, `subnet_id` and `ip_address_substr`.

    For each filter type, at least one address must match.
    """
    by_kind: dict[str, list[str]] = {}
    for expression in filters:
        kind, _, rest = expression.partition("=")
        by_kind.setdefault(kind, []).append(rest)
    for kind, texts in by_kind.items():
        if kind == "ip_address_substr":
            if not any(text in item["ip_address"] for item in value for text in texts):
                return False
        elif kind in {"ip_address", "subnet_id"}:
            if not any(item[kind] in texts for item in value):
                return False
        else:
            raise malformed(f"['{kind[:80]}'] is invalid attribute for filtering")
    return True


def _matches_tags(tags: frozenset[str], tag_filters: Mapping[str, frozenset[str]]) -> bool:
    return (
        tag_filters.get("tags", frozenset()) <= tags
        and ("tags-any" not in tag_filters or bool(tag_filters["tags-any"] & tags))
        and ("not-tags" not in tag_filters or not tag_filters["not-tags"] <= tags)
        and not tag_filters.get("not-tags-any", frozenset()) & tags
    )


def _order(value: Any) -> tuple[int, Any]:
    """Return a sort key that orders None first, then numbers, then strings."""
    if value is None:
        return 0, 0
    if isinstance(value, bool | int):
        return 1, value
    return 2, str(value)


def page(views: Iterable[View], query: ListQuery) -> Page:
    """Filter and sort views, and return the requested page.

    Views without an ID (zones, availabilities) cannot be named by a marker, so they are returned on
    a single page.

    Raises:
        Fault: 404 if the marker is not found.
    """
    matches = [view for view in views if matches_filters(view, query)]
    matches.sort(key=lambda view: str(view.get("id", "")))
    for name, descending in reversed(query.sorts):
        matches.sort(key=lambda view: _order(view.get(name)), reverse=descending)
    if query.reverse:
        matches.reverse()
    if query.marker is not None:
        at = next((n for n, view in enumerate(matches) if view.get("id") == query.marker), None)
        if at is None:
            raise NetworkFault(
                404, "MarkerNotFound", f"The marker {query.marker[:80]} could not be found."
            )
        matches = matches[at + 1 :]
    if matches and "id" not in matches[0]:
        return Page(matches, more_after=False, more_before=False)
    is_partial = query.limit is not None and len(matches) < query.limit
    matches = matches[: query.limit]
    if query.reverse:
        matches.reverse()
    return Page(
        matches,
        more_after=query.reverse or not is_partial,
        more_before=not query.reverse or not is_partial,
    )


def select_fields(view: View, fields: frozenset[str]) -> View:
    """Return the requested fields of a resource's API representation, or all if `fields` is empty.

    Fields that start with `_` are internal and are never returned.
    """
    return {
        name: value
        for name, value in view.items()
        if not name.startswith("_") and (not fields or name in fields)
    }

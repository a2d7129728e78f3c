"""Filtering, sorting, pagination and field selection for Networking API lists. Pure.

Filters apply to the rendered views. Multiple values for one attribute are ORed, and different
attributes are ANDed. An empty value matches an empty attribute. Unknown attribute names are
rejected (`filter-validation`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from core.api.call import ApiRequest
from core.api.fields import parse_boolean
from core.api.paging import Dialect, page_url
from core.api.query import TAG_FILTERS, Query, matches_tags
from core.json_types import JsonObject
from core.sql.paging import Page, PageRequest, slice_page
from networkd.fault import NetworkFault, malformed

View = JsonObject

PAGING = frozenset({"limit", "marker", "page_reverse", "fields", "sort_key", "sort_dir"})
DIALECT = Dialect(
    limit_default=None,
    limit_max=10_000,
    number_max=10**12 - 1,
    unset=[("limit", ""), ("limit", "0"), ("marker", "")],
    has_sort=False,
    default_sort_keys=(),
    default_direction="asc",
    fault=malformed,
    unknown_marker=lambda marker: NetworkFault(
        404, "MarkerNotFound", f"The marker {marker} could not be found."
    ),
    invalid_number="Invalid input for operation: limit must be an integer >= 0, not '{value}'",
    invalid_sort_key="['{key}'] is invalid attribute for sort_keys",
    invalid_direction="['{direction}'] is invalid value for sort_dirs",
)


class ListQuery(NamedTuple):
    """The parsed query parameters of a list request."""

    filters: Mapping[str, list[str]]
    tags: Mapping[str, set[str]]
    sorts: Mapping[str, bool]  # True for an attribute that is sorted in descending order.
    page: PageRequest


def parse_query_boolean(text: str, name: str) -> bool:
    """Parse a boolean query parameter, raising a 400 fault if it is invalid."""
    if (value := parse_boolean(text)) is not None:
        return value
    raise malformed(
        f"Invalid input for {name}. Reason: '{text[:80]}' cannot be converted to boolean."
    )


def parse_list_query(query: Query, attribute_names: Iterable[str]) -> ListQuery:
    """Parse the query of a list request for a resource with the given attributes.

    Raises:
        Fault: 400 for an unknown attribute or an invalid paging or sorting parameter.
    """
    names = frozenset(attribute_names)
    filters: dict[str, list[str]] = {}
    tags: dict[str, set[str]] = {}
    for name, value in query.fields:
        if name in PAGING:
            continue
        if name in TAG_FILTERS and "tags" in names:
            tags.setdefault(name, set()).update(value.split(","))
        elif name in names:
            filters.setdefault(name, []).append(value)
        else:
            raise malformed(f"['{name[:80]}'] is invalid attribute for filtering")
    if len(query.values("sort_dir")) not in {0, len(query.values("sort_key"))}:
        raise malformed("The number of sort_keys and sort_dirs must be same")
    sorts, request = DIALECT.sorts(query, list(names)), DIALECT.page(query)
    reverse = parse_query_boolean(query.get("page_reverse") or "false", "page_reverse")
    return ListQuery(filters, tags, sorts, request._replace(reverse=reverse))


def matches_filters(view: View, query: ListQuery) -> bool:
    """Return True if a resource's API representation passes all filters of the query."""
    return all(
        _equal(view.get(name, view.get(f"_{name}")), values, name)
        for name, values in query.filters.items()
    ) and matches_tags(view.get("tags", ()), query.tags)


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


def _order(value: Any) -> tuple[int, Any]:
    """Return a sort key that orders None first, then numbers, then strings."""
    if value is None:
        return 0, 0
    if isinstance(value, bool | int):
        return 1, value
    return 2, str(value)


def page(views: Iterable[View], query: ListQuery) -> Page[View]:
    """Filter and sort views in memory, and return the requested page.

    Views without an ID (zones, availabilities) cannot be named by a marker, so they are returned on
    a single page.

    Raises:
        Fault: 404 if the marker is not found.
    """
    matches = [view for view in views if matches_filters(view, query)]
    matches.sort(key=lambda view: str(view.get("id", "")))
    for name, descending in reversed(list(query.sorts.items())):
        matches.sort(key=lambda view: _order(view.get(name)), reverse=descending)
    request = query.page._replace(limit=None) if matches and "id" not in matches[0] else query.page
    return slice_page(matches, request, lambda view: view.get("id", ""))


def list_response(
    call: ApiRequest, plural: str, query: ListQuery, result: Page[View]
) -> JsonObject:
    """Return the body of a list response, with pagination links if `limit` is set."""
    fields, views = frozenset(call.query.values("fields")) - {""}, result.rows
    body: JsonObject = {plural: [select_fields(view, fields) for view in views]}
    if not call.query.get("limit") or (views and "id" not in views[0]):
        return body
    url = call.base + call.route.path.format(**call.variables)
    first, last = (views[0]["id"], views[-1]["id"]) if views else (None, None)
    may_continue, links = result.is_full or query.page.limit is None, []
    if may_continue or query.page.reverse:
        links.append({"rel": "next", "href": page_url(url, call.query, last, page_reverse=None)})
    if may_continue or not query.page.reverse:
        links.append(
            {"rel": "previous", "href": page_url(url, call.query, first, page_reverse="True")}
        )
    return body | {f"{plural}_links": links}


def select_fields(view: View, fields: frozenset[str] = frozenset()) -> View:
    """Return the requested fields of a resource's API representation, or all if `fields` is empty.

    Fields that start with `_` are internal and are never returned.
    """
    return {
        name: value
        for name, value in view.items()
        if not name.startswith("_") and (not fields or name in fields)
    }

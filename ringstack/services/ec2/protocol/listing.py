"""The filters and pages of EC2's Describe actions. Pure.

An item must match every filter, and one value of each. Values may contain the wildcards `*` and
`?`, which a backslash escapes. In a filter on IDs, a UUID and its EC2 ID match each other.
Reference: Amazon EC2 User Guide, "Find your Amazon EC2 resources".
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from fnmatch import translate
from typing import Any

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.protocol.id_forms import UUID, digits_of
from ringstack.services.ec2.protocol.request import scalar_text

FILTERS_MAX = 50
VALUES_MAX = 200
VALUE_CHARS_MAX = 255
# Filtering blocks the event loop, so its work is limited. A step takes up to 4 ns.
STEPS_MAX, STEPS_PER_COMPARISON = 150_000_000, 1000
PAGE_MIN, PAGE_MAX = 1, 1000
SPECIAL = re.compile(r"[*?\\]")
TAG_FILTERS = {"tag-key": "Tags.Key", "tag-value": "Tags.Value"}

# A filter reads a dotted member path, which passes through lists, or calls a function.
FilterSource = str | Callable[[JsonObject], Any]


def _values_at(value: Any, steps: Sequence[str]) -> Iterator[str]:
    if isinstance(value, list | tuple):
        for item in value:
            yield from _values_at(item, steps)
    elif value is not None:
        yield from _values_at(value.get(steps[0]), steps[1:]) if steps else [scalar_text(value)]


def _pattern(value: str) -> str:
    """Convert a filter value to a regular expression. fnmatch's form cannot backtrack badly."""
    return translate(re.sub(r"\\([*?\\])|\[", lambda match: f"[{match[1] or '['}]", value))


def _source(name: str, sources: Mapping[str, FilterSource]) -> FilterSource:
    if name in sources:
        return sources[name]
    if name.startswith("tag:") and "tag-key" in sources:
        return lambda item: [
            tag["Value"] for tag in item.get("Tags") or () if tag["Key"] == name[4:]
        ]
    raise Refused("InvalidParameterValue", f"The filter '{name[:80]}' is invalid")


def apply_filters(
    items: Sequence[JsonObject], filters: Sequence[JsonObject], sources: Mapping[str, FilterSource]
) -> list[JsonObject]:
    """Return the items that match a request's `Filters`.

    Raises:
        Refused: A filter is not in `sources`, or the request exceeds a limit.
    """
    values = [value for each in filters for value in each.get("Values", ())]
    if len(filters) > FILTERS_MAX or len(values) > VALUES_MAX:
        text = f"The maximum is {FILTERS_MAX} filters with {VALUES_MAX} values in total."
        raise Refused("FilterLimitExceeded", text)
    if any(len(value) > VALUE_CHARS_MAX for value in values):
        text = f"The maximum length for a filter value is {VALUE_CHARS_MAX} characters."
        raise Refused("FilterLimitExceeded", text)
    selected, steps = list(items), 0
    for each in filters:
        name = each.get("Name", "")
        source = _source(name, sources)
        exact = {value for value in each.get("Values", ()) if not SPECIAL.search(value)}
        wildcards = set(each.get("Values", ())) - exact
        is_on_ids = name.endswith("-id") and name in sources
        other_forms = _id_forms(exact, swap=True) if is_on_ids else set()
        patterns = [re.compile(_pattern(value)) for value in wildcards]
        pattern_chars, matching = sum(map(len, wildcards)), []
        for item in selected:
            texts = _texts_of(item, source)
            steps += STEPS_PER_COMPARISON * (1 + len(texts) * (1 + len(patterns)))
            steps += pattern_chars * sum(map(len, texts))
            if steps > STEPS_MAX:
                text = "The filters need too many comparisons. Use fewer filters or wildcards."
                raise Refused("FilterLimitExceeded", text)
            if (
                exact.intersection(texts)
                or (other_forms and other_forms & _id_forms(texts))
                or any(p.match(text) for text in texts for p in patterns)
            ):
                matching.append(item)
        selected = matching
    return selected


def _id_forms(texts: Iterable[str], *, swap: bool = False) -> set[tuple[str, bool]]:
    """Return the digits of each ID, and whether it is a UUID. `swap` inverts that flag."""
    return {
        (digits, bool(UUID.fullmatch(text)) != swap)
        for text in texts
        if (digits := digits_of(text))
    }


def _texts_of(item: JsonObject, source: FilterSource) -> list[str]:
    if callable(source):
        return list(_values_at(source(item), ()))
    return list(_values_at(item, source.split(".")))


def select_page(
    items: Sequence[JsonObject], parameters: Mapping[str, Any], key: Callable[[JsonObject], str]
) -> tuple[list[JsonObject], str | None]:
    """Return the page that `MaxResults` and `NextToken` select, and the next token or None.

    Items are ordered by `key`, and a token holds the last key of its page. Deleting an item between
    two requests therefore skips no other item.

    Raises:
        Refused: The size or the token is invalid.
    """
    size = parameters.get("MaxResults")
    if size is not None and not PAGE_MIN <= size <= PAGE_MAX:
        text = f"Value ({size}) for parameter maxResults is invalid. Expected 1 to {PAGE_MAX}."
        raise Refused("InvalidParameterValue", text)
    remaining = sorted(items, key=key)
    if token := parameters.get("NextToken"):
        try:
            marker, _, last = base64.b64decode(token, validate=True).decode().partition(":")
        except ValueError:
            marker = last = ""
        if marker != "after":
            raise Refused("InvalidPaginationToken", "The pagination token is not valid.")
        remaining = [item for item in remaining if key(item) > last]
    if size is None or len(remaining) <= size:
        return remaining, None
    return remaining[:size], base64.b64encode(f"after:{key(remaining[size - 1])}".encode()).decode()

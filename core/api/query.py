"""Query strings of list operations: filters and comparators. Pure.

`name=x` is an exact filter, and `name__contains=x` an inexact one. The other comparators are
`startswith` and `endswith`, and a leading `i` makes each case-insensitive. See "Filtering" in the
Identity API reference. Attributes that an operation does not declare as filters are ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple
from urllib.parse import parse_qsl

from core.api.fault import bad_request

FIELD_COUNT_MAX = 100


COMPARATORS: Mapping[str, Callable[[str, str], bool]] = {
    "contains": lambda value, operand: operand in value,
    "startswith": lambda value, operand: value.startswith(operand),
    "endswith": lambda value, operand: value.endswith(operand),
    "icontains": lambda value, operand: operand.casefold() in value.casefold(),
    "istartswith": lambda value, operand: value.casefold().startswith(operand.casefold()),
    "iendswith": lambda value, operand: value.casefold().endswith(operand.casefold()),
    "iequals": lambda value, operand: value.casefold() == operand.casefold(),
}
TAG_FILTERS: Mapping[str, Callable[[set[str], set[str]], bool]] = {
    "tags": lambda actual, requested: requested <= actual,
    "tags-any": lambda actual, requested: bool(requested & actual),
    "not-tags": lambda actual, requested: not requested <= actual,
    "not-tags-any": lambda actual, requested: not requested & actual,
}


def matches_tags(tags: Iterable[str], filters: Mapping[str, set[str]]) -> bool:
    """Return True if `tags` pass all filters, whose names are keys of `TAG_FILTERS`."""
    return all(TAG_FILTERS[name](set(tags), requested) for name, requested in filters.items())


class InexactFilter(NamedTuple):
    """An inexact filter: an attribute, a comparator and the value to compare with."""

    attribute: str
    comparator: str
    operand: str

    def matches(self, row: Mapping[str, object]) -> bool:
        """Return True if a row passes the filter; a missing attribute never passes."""
        value = row.get(self.attribute)
        return isinstance(value, str) and COMPARATORS[self.comparator](value, self.operand)


class Query:
    """A parsed query string.

    The constructor raises Fault 400 if the string is not UTF-8 or has too many fields.
    """

    def __init__(self, raw: str) -> None:
        try:
            self.fields = parse_qsl(
                raw, keep_blank_values=True, errors="strict", max_num_fields=FIELD_COUNT_MAX
            )
        except (UnicodeDecodeError, ValueError):
            raise bad_request("The query string is malformed.") from None
        if any("\0" in value for _, value in self.fields):
            raise bad_request("The query string contains a NUL character.")
        self._last = dict(self.fields)

    def get(self, name: str) -> str | None:
        """Return the last value of a field, or None."""
        return self._last.get(name)

    def values(self, name: str) -> list[str]:
        """Return all values of a field, in order."""
        return [value for field, value in self.fields if field == name]

    def __contains__(self, name: str) -> bool:
        return name in self._last

    def reject_unknown(self, *known: str) -> None:
        """Raise Fault 400 if the query has a field that is not in `known`."""
        if unknown := self._last.keys() - known:
            names = ", ".join(known)
            raise bad_request(f"Unknown query parameter '{min(unknown)[:80]}'. Use: {names}.")

    def flag(self, name: str) -> bool:
        """Return True if a field is present with any value except a false one.

        False values are `0`, `false`, `no` and `off`. This follows Keystone's
        `query_filter_is_true`.
        """
        value = self._last.get(name)
        return value is not None and value.strip().lower() not in {"0", "false", "no", "off"}

    def boolean(self, name: str) -> bool | None:
        """Return the value of `flag`, or None if the field is absent."""
        return self.flag(name) if name in self._last else None

    def exact(self, *attributes: str) -> dict[str, str]:
        """Return the exact filters that the query sets on `attributes`."""
        return {name: self._last[name] for name in attributes if name in self._last}

    def inexact(self, *attributes: str) -> list[InexactFilter]:
        """Return the inexact filters that the query sets on `attributes`."""
        filters = []
        for field, operand in self.fields:
            name, separator, comparator = field.partition("__")
            if separator and name in attributes and comparator in COMPARATORS:
                filters.append(InexactFilter(name, comparator, operand))
        return filters

"""Introspection of request body types, for tests that generate bodies."""

from __future__ import annotations

from msgspec import inspect


def fields_of(declared: inspect.Type) -> tuple[inspect.Field, ...]:
    """Return the fields of a TypedDict, which may have constraints, or () for any other type."""
    bare = declared.type if isinstance(declared, inspect.Metadata) else declared
    return bare.fields if isinstance(bare, inspect.TypedDictType) else ()

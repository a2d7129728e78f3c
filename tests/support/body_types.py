"""Introspection of request body types, for tests that generate bodies."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from msgspec import inspect

from core.api.validation import type_info


def fields_of(declared: inspect.Type) -> tuple[inspect.Field, ...]:
    """Return the fields of a TypedDict, which may have constraints, or () for any other type."""
    bare = declared.type if isinstance(declared, inspect.Metadata) else declared
    return bare.fields if isinstance(bare, inspect.TypedDictType) else ()


def random_body(rng: random.Random, body_type: Any, random_value: Callable[[], Any]) -> Any:
    """Return an object that follows the structure of a body type, with random values."""

    def shaped(declared: inspect.Type) -> Any:
        fields = fields_of(declared)
        if not fields or rng.random() < 0.05:
            return random_value()
        chosen = [field for field in fields if field.required or rng.random() < 0.5]
        return {field.name: shaped(field.type) for field in chosen}

    return shaped(type_info(body_type))

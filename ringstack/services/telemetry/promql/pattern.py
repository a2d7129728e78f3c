"""Regular expressions in queries, compiled with RE2 to bound the matching time. Pure."""

from __future__ import annotations

from typing import Any

from core.linear_regex import compile_linear
from ringstack.services.telemetry.promql.errors import BAD_DATA, QueryError


def compile_pattern(text: str) -> Any:
    """Compile a regular expression that is anchored at both ends.

    Raises:
        QueryError: The expression is invalid or too complex.
    """
    try:
        return compile_linear(f"^(?s:{text})$")
    except ValueError as error:
        raise QueryError(f"invalid regular expression: {error}", BAD_DATA) from None

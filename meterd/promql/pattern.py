"""Regular expressions in queries, compiled with RE2 to bound the matching time. Pure."""

from __future__ import annotations

from typing import Any

import re2

from meterd.promql.errors import BAD_DATA, QueryError


def compile_pattern(text: str) -> Any:
    """Compile a regular expression that is anchored at both ends.

    Raises:
        QueryError: The expression is invalid.
    """
    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(f"^(?s:{text})$", options)
    except re2.error as error:
        raise QueryError(f"invalid regular expression: {error}", BAD_DATA) from None

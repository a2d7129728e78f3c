"""Regular expressions of queries, which cannot take long (RE2). Pure."""

from __future__ import annotations

from typing import Any

import re2

from meterd.promql.errors import BAD_DATA, QueryRefused


def pattern_of(text: str) -> Any:
    """A regular expression that has to match from end to end. Raises QueryRefused."""
    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(f"^(?s:{text})$", options)
    except re2.error as error:
        raise QueryRefused(f"invalid regular expression: {error}", BAD_DATA) from None

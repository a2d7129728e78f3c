"""PromQL errors. Pure.

This module avoids numpy because the API process also imports it.
"""

from __future__ import annotations

from core.errors import Refused

BAD_DATA, EXECUTION = "bad_data", "execution"


class QueryError(Refused):
    """A query that cannot be evaluated. `code` is the Prometheus error type."""

    def __init__(self, message: str, kind: str = EXECUTION) -> None:
        super().__init__(kind, message)

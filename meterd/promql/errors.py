"""Why a query cannot be answered: without numpy, because the API process knows it too. Pure."""

from __future__ import annotations

from core.errors import Refused

BAD_DATA, EXECUTION = "bad_data", "execution"


class QueryRefused(Refused):
    """A query that cannot be answered; `code` is Prometheus's name of the kind of error."""

    def __init__(self, message: str, kind: str = EXECUTION) -> None:
        super().__init__(kind, message)

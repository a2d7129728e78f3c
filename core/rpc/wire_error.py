"""An error of `core.errors` on its way from one process to another: it arrives as what it was. Pure."""

from __future__ import annotations

import msgspec

from core.errors import Conflict, Corrupt, Full, NotFound, Refused, RingstackError, Unavailable

_FAMILIES: tuple[type[RingstackError], ...] = (
    NotFound,
    Conflict,
    Refused,
    Full,
    Unavailable,
    Corrupt,
)


class Failure(msgspec.Struct, frozen=True):
    """An error: its family, code and message."""

    family: str
    code: str
    message: str


def failure_of(error: RingstackError) -> Failure:
    """An error as it travels."""
    family = next((one for one in _FAMILIES if isinstance(error, one)), Unavailable)
    return Failure(family.__name__, error.code, error.message)


def error_of(failure: Failure) -> RingstackError:
    """The error again."""
    family = next((one for one in _FAMILIES if one.__name__ == failure.family), Unavailable)
    return family(failure.code, failure.message)

"""Serialisation of `core.errors` exceptions between processes. Pure.

The receiver gets an exception of the same family, which is a base class such as NotFound or
Conflict. The code and the message are also preserved.
"""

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
    """Wire form of an error: its family, code and message."""

    family: str
    code: str
    message: str


def failure_of(error: RingstackError) -> Failure:
    """Convert an exception to its wire form."""
    family = next(
        (error_type for error_type in _FAMILIES if isinstance(error, error_type)), Unavailable
    )
    return Failure(family.__name__, error.code, error.message)


def error_of(failure: Failure) -> RingstackError:
    """Rebuild an exception from its wire form. An unknown family becomes Unavailable."""
    family = next(
        (error_type for error_type in _FAMILIES if error_type.__name__ == failure.family),
        Unavailable,
    )
    return family(failure.code, failure.message)

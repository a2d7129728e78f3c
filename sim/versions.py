"""Sequential model of an object's versions for the linearizability checker. Pure.

A state records whether versioning is enabled and lists all versions, newest first. No version is
lost or reappears, no write overwrites after enabling was acknowledged, and locked versions stay.

A lifecycle rule retains the NEWER_KEPT newest noncurrent versions. Older versions may expire at any
time, and are permanently gone once a response omits them. A version that a response shows among the
newest is retained again.
"""

from __future__ import annotations

from typing import NamedTuple

from sim import history as h
from sim.history import Operation

ENABLE, REMOVE, LIST = "enable", "remove", h.LIST
BLIND_REMOVE = "take"  # Version delete whose response does not reveal whether the version existed.
LOCKED = "locked"  # Value of `expected` for a PUT whose version stays locked for the whole run.
MARKER = "!"
NEWER_KEPT = 1


class Version(NamedTuple):
    """One version.

    `etag` is MARKER for a delete marker. `may_expire` means that the lifecycle rule may have
    removed the version.
    """

    etag: str
    is_locked: bool = False
    may_expire: bool = False


class State(NamedTuple):
    """Versioning state of one object name."""

    versioning_enabled: bool = False
    versions: tuple[Version, ...] = ()


def apply(operation: Operation, state: State | None) -> tuple[bool, State | None]:
    """Return whether an operation's result matches `state`, and the next state.

    A `state` of None is the initial state.
    """
    enabled, versions = state = state or State()
    kind, outcome, value = operation.kind, operation.outcome, operation.value
    if kind in {h.GET, LIST}:
        remaining = (
            _after_listing(versions, value or "") if kind == LIST else _after_read(versions, value)
        )
        return remaining is not None, state if remaining is None else State(enabled, remaining)
    holds = True
    if kind == ENABLE:
        after = State(True, versions)
    elif kind == h.PUT:
        new = Version(str(value), operation.expected == LOCKED)
        after = State(enabled, _mark_expirable((new, *versions)) if enabled else (new,))
    elif kind == h.DELETE:
        holds = bool(enabled or versions)
        after = State(enabled, _mark_expirable((Version(MARKER), *versions)) if enabled else ())
    else:
        target = next((version for version in versions if version.etag == operation.expected), None)
        after = State(enabled, tuple(version for version in versions if version is not target))
        holds = kind == BLIND_REMOVE if target is None else not target.is_locked
        if outcome == h.REFUSED and target is not None and target.may_expire:
            return True, after  # The version had already expired.
    if outcome == h.REFUSED:
        return not holds, state
    return holds or outcome == h.UNKNOWN, after if holds else state


def _mark_expirable(versions: tuple[Version, ...]) -> tuple[Version, ...]:
    """Mark the versions that the lifecycle rule may expire."""
    retained, old = versions[: NEWER_KEPT + 1], versions[NEWER_KEPT + 1 :]
    return *retained, *(
        version if version.is_locked else version._replace(may_expire=True) for version in old
    )


def _after_read(versions: tuple[Version, ...], etag: str | None) -> tuple[Version, ...] | None:
    """Return the versions that remain, given that a GET of the object returned `etag`.

    Versions newer than the one read must have expired, and are removed. Return None if no permitted
    expiry explains the read. An `etag` of None means a delete marker or no object.
    """
    for number, version in enumerate(versions):
        if version.etag == (etag or MARKER):
            return version._replace(may_expire=False), *versions[number + 1 :]
        if not version.may_expire:
            return None
    return () if etag is None else None


def _after_listing(versions: tuple[Version, ...], etags: str) -> tuple[Version, ...] | None:
    """Return the versions implied by a listing, or None if it is impossible."""
    remaining: list[Version] = []
    rest = etags.split(",") if etags else []
    for version in versions:
        if rest and version.etag == rest[0]:
            is_retained = len(remaining) <= NEWER_KEPT
            remaining.append(version._replace(may_expire=False) if is_retained else version)
            del rest[0]
        elif not version.may_expire:
            return None
    return None if rest else tuple(remaining)

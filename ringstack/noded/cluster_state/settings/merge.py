"""The three-way comparison of a shared item with its row and the last synchronized row. Pure."""

from __future__ import annotations

import enum

import msgspec


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """One version of an item. The value None is an absent file, or a setting's default."""

    version: int = 0
    value: bytes | None = None


class Action(enum.Enum):
    """The step that makes a node and the database agree on an item."""

    RECORD = enum.auto()  # The values are equal. Record the row as synchronized.
    PUBLISH = enum.auto()  # Write the local value to the row.
    ADOPT = enum.auto()  # Replace the local value, which has no edit.
    DISPLACE = enum.auto()  # Keep a copy of the local value, and then replace it.
    KEEP = enum.auto()  # Leave the local value, which this node does not share.


def decide(base: Entry | None, local: bytes | None, row: Entry) -> Action:
    """Return the step for one item.

    A local edit is published only if the row has not changed since the node last synchronized it.
    Versions are compared too, because a row can return to an earlier value.

    Args:
        base: The row at the last synchronization, or None if the origin of `local` is unknown.
        local: The node's value.
        row: The current row.
    """
    if local == row.value:
        return Action.RECORD
    if base is None:
        return Action.ADOPT if local is None else Action.DISPLACE
    if local != base.value:
        return Action.PUBLISH if row == base else Action.DISPLACE
    # A lower version means that the database was restored, so the local value may be its only copy.
    return Action.DISPLACE if row.version <= base.version and local is not None else Action.ADOPT


def decide_unshared(local: bytes | None, row: Entry, *, keeps_differences: bool) -> Action:
    """Return the step for an item that a node has never shared.

    Args:
        local: The node's value.
        row: The current row.
        keeps_differences: A value that the operator has set on this node stays in effect, because
            the cloud's value may be weaker. A default is replaced, but with a copy, which
            `ringstack doctor` reports.
    """
    if local == row.value or not keeps_differences:
        return decide(None, local, row)
    return Action.DISPLACE if local is None else Action.KEEP

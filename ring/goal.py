"""Ring goal: the applied target ring that the cluster is moving towards. Pure.

The goal is stored next to the draft, so later edits to the draft do not affect it. Its plan figures
date from when it was applied. Progress is always measured, never stored.
"""

from __future__ import annotations

from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from ring.draft import Draft, decode_draft, encode_draft


class Throttle(msgspec.Struct, frozen=True, array_like=True):
    """Cluster-wide limit on data movement.

    `rate_bytes_s` applies per node; 0 means as fast as possible without disturbing clients. A
    higher `version` replaces a lower one.
    """

    version: int = 0
    paused: bool = False
    rate_bytes_s: int = 0


class Goal(msgspec.Struct, frozen=True):
    """Applied draft with its start time, starting epoch and planned amount of data.

    `began_us` is in microseconds since 1970.
    """

    draft: Draft
    began_us: int
    from_epoch: int
    planned_parts: int
    planned_bytes: int
    back: bool = False  # The change was aborted, so data that has not moved yet can stay.


class _Document(msgspec.Struct):
    draft: dict[str, Any]
    began_us: int
    from_epoch: int
    planned_parts: int
    planned_bytes: int
    back: bool = False


def encode_goal(goal: Goal) -> bytes:
    """Encode a goal as indented JSON."""
    document = _Document(
        msgspec.json.decode(encode_draft(goal.draft)),
        goal.began_us,
        goal.from_epoch,
        goal.planned_parts,
        goal.planned_bytes,
        goal.back,
    )
    return msgspec.json.format(msgspec.json.encode(document), indent=2) + b"\n"


def decode_goal(data: bytes, name: str) -> Goal:
    """Decode a goal, or raise Corrupt with the file name if the data is invalid."""
    try:
        document = msgspec.json.decode(data, type=_Document)
    except DECODE_ERRORS as error:
        raise Corrupt("CorruptGoal", f"{name}: {error}") from error
    return Goal(
        decode_draft(msgspec.json.encode(document.draft), name),
        document.began_us,
        document.from_epoch,
        document.planned_parts,
        document.planned_bytes,
        document.back,
    )


def encode_throttle(throttle: Throttle) -> bytes:
    """Encode a throttle as JSON."""
    return msgspec.json.encode(throttle) + b"\n"


def decode_throttle(data: bytes, name: str) -> Throttle:
    """Decode a throttle, or raise Corrupt with the file name if the data is invalid."""
    try:
        return msgspec.json.decode(data, type=Throttle)
    except DECODE_ERRORS as error:
        raise Corrupt("CorruptThrottle", f"{name}: {error}") from error

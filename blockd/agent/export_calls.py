"""Validation and comparison of export requests. Pure."""

from __future__ import annotations

import msgspec

from blockd.agent.wire import OpenCall
from core.errors import Conflict, Refused
from volume.contract import VolumeInfo

NAME_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-")
NAME_MAX = 64


def is_same_export(call: OpenCall, other: OpenCall) -> bool:
    """Return True if two calls request the same export, ignoring `limits` and `after`."""
    return call == msgspec.structs.replace(other, limits=call.limits, after=call.after)


def is_view(call: OpenCall) -> bool:
    """Return True if the call requests a read-only export of a snapshot or a past point in time."""
    return bool(call.snapshot_id or call.time_us)


def disk_key_of(call: OpenCall) -> tuple[str, str, int]:
    """Return the key that all exports of the same disk share."""
    return call.volume_id, call.snapshot_id, call.time_us


def check_name(name: str) -> None:
    """Raise Refused unless the export name is safe as a socket file name."""
    if not 0 < len(name) <= NAME_MAX or not NAME_CHARACTERS.issuperset(name):
        raise Refused("BadName", "an export name must consist of 1 to 64 letters, digits, - and _")


def attached_elsewhere_error(info: VolumeInfo) -> Conflict:
    """Return the error for a volume that has since been attached elsewhere."""
    if not info.owner:
        return Conflict("AttachedElsewhere", "the volume's attachment has ended")
    return Conflict("AttachedElsewhere", f"the volume has since been attached by {info.owner}")

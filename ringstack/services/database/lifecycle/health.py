"""The condition of an instance's engine as its clients experience it. Pure.

An instance's row describes only its operations. The API combines the row with this condition, which
is never stored, so a fault ends as soon as its cause does and blocks no remedy.
"""

from __future__ import annotations

import msgspec

from core.timestamps import SECOND_US
from ringstack.services.database.datastores import GIB, MIB
from ringstack.services.managed_guests.agent.database_state import ObservedState
from ringstack.services.managed_guests.contract import Guest

HEARTBEAT_EXPIRY_US = 90 * SECOND_US
# Besides 1 % for root, ext4 reserves 16 MiB, and PostgreSQL extends its log in files of 16 MiB.
FULL_BELOW_BYTES = 36 * MIB


def observed_state(guest: Guest | None) -> ObservedState:
    """Return a guest's last report, or an empty one if the guest sent invalid data."""
    try:
        return msgspec.convert(guest.observed, ObservedState) if guest else {}
    except msgspec.ValidationError:
        return {}


def is_reporting(guest: Guest | None, now_us: int) -> bool:
    """Return True if a guest's server runs and its agent has reported recently."""
    if guest is None or guest.server_status != "ACTIVE":
        return False
    return guest.reported_us > max(0, now_us - HEARTBEAT_EXPIRY_US)


def service_fault(guest: Guest, size_gb: int, now_us: int) -> str:
    """Return the reason why an instance does not serve its clients, or "" if it does."""
    if guest.server_status not in {"ACTIVE", "MIGRATING"}:
        return f"The server has the status {guest.server_status}."
    if guest.reported_us <= now_us - HEARTBEAT_EXPIRY_US:
        return "The instance has stopped reporting. An administrator can reboot it."
    observed = observed_state(guest)
    if total := observed.get("volume_total_bytes"):
        free = total - observed.get("volume_used_bytes", 0)
        if free < size_gb * GIB // 100 + FULL_BELOW_BYTES:
            return "The volume is full, so writes fail. Resize the volume, or delete data."
    if fault := observed.get("fault"):
        return fault[:1000]
    if not observed.get("healthy"):
        error = observed.get("error", "no error was reported")[:1000]
        return f"The engine does not respond. Restart the instance if this lasts. Cause: {error}"
    return ""

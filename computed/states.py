"""The server state machine: allowed actions, their task states and their results. Pure.

`vm_state` is a server's stable state, and `task_state` is the operation in progress. The table in
docs/guides/servers.md is generated from `ACTIONS`. Names and allowed states follow the Compute API
documentation.
"""

from __future__ import annotations

from typing import NamedTuple

from computed import contract
from computed.errors import conflict

ACTIVE, BUILDING, PAUSED, SUSPENDED, STOPPED = (
    "active",
    "building",
    "paused",
    "suspended",
    "stopped",
)
RESCUED, RESIZED, SHELVED, OFFLOADED = "rescued", "resized", "shelved", "shelved_offloaded"
ERROR, DELETED = "error", "deleted"
UNDELETED_STATES = (
    ACTIVE,
    BUILDING,
    PAUSED,
    SUSPENDED,
    STOPPED,
    RESCUED,
    RESIZED,
    SHELVED,
    OFFLOADED,
    ERROR,
)


class Action(NamedTuple):
    """A transition of the server state machine.

    Attributes:
        states: The VM states in which the action is allowed while no task is running.
        task_state: The server's task state while the action runs.
        end_state: The VM state after the action, or empty if it does not change.
    """

    name: str
    states: tuple[str, ...]
    task_state: str = ""
    end_state: str = ""
    allowed_during: tuple[str, ...] = ()  # Task states during which the action is also allowed.


ACTIONS: dict[str, Action] = {
    action.name: action
    for action in (
        Action("create", (), "scheduling", ACTIVE),
        Action("start", (STOPPED,), "powering-on", ACTIVE),
        Action("stop", (ACTIVE, ERROR), "powering-off", STOPPED),
        Action("reboot", (ACTIVE,), "rebooting", ACTIVE),
        Action(
            "reboot_hard",
            (ACTIVE, STOPPED, PAUSED, SUSPENDED, ERROR),
            "rebooting_hard",
            ACTIVE,
            ("rebooting", "rebooting_hard"),
        ),
        Action("pause", (ACTIVE,), "pausing", PAUSED),
        Action("unpause", (PAUSED,), "unpausing", ACTIVE),
        Action("suspend", (ACTIVE,), "suspending", SUSPENDED),
        Action("resume", (SUSPENDED,), "resuming", ACTIVE),
        Action("rescue", (ACTIVE, STOPPED, ERROR), "rescuing", RESCUED),
        Action("unrescue", (RESCUED,), "unrescuing", ACTIVE),
        Action("shelve", (ACTIVE, STOPPED, PAUSED, SUSPENDED), "shelving", OFFLOADED),
        Action("shelveOffload", (SHELVED,), "shelving_offloading", OFFLOADED),
        Action("unshelve", (SHELVED, OFFLOADED), "unshelving", ACTIVE),
        Action("resize", (ACTIVE, STOPPED), "resize_prep", RESIZED),
        Action("migrate", (ACTIVE, STOPPED), "resize_prep", RESIZED),
        Action("confirmResize", (RESIZED,), "", ACTIVE),
        Action("revertResize", (RESIZED,), "resize_reverting", ACTIVE),
        Action("rebuild", (ACTIVE, STOPPED, ERROR), "rebuilding", ACTIVE),
        Action("evacuate", (ACTIVE, STOPPED, PAUSED, SUSPENDED, ERROR), "rebuilding", ACTIVE),
        Action("createImage", (ACTIVE, STOPPED, PAUSED, SUSPENDED), "image_snapshot"),
        Action("attach_volume", (ACTIVE, PAUSED, STOPPED, RESIZED, SHELVED, OFFLOADED), ""),
        Action("detach_volume", (ACTIVE, PAUSED, STOPPED, RESIZED, SHELVED, OFFLOADED), ""),
        Action("attach_interface", (ACTIVE, PAUSED, STOPPED), ""),
        Action("detach_interface", (ACTIVE, PAUSED, STOPPED), ""),
        Action("update_server_metadata", (ACTIVE, PAUSED, SUSPENDED, STOPPED), ""),
        Action("delete_server_metadata", (ACTIVE, PAUSED, SUSPENDED, STOPPED), ""),
        Action("changePassword", (ACTIVE,), ""),
        Action("trigger_crash_dump", (ACTIVE, PAUSED, RESCUED, RESIZED, ERROR), ""),
        Action("os-migrateLive", (ACTIVE, PAUSED), "migrating"),
        Action("get_diagnostics", (ACTIVE, PAUSED, RESCUED, RESIZED, SUSPENDED, STOPPED), ""),
        Action("restore", (), ""),
        Action("delete", UNDELETED_STATES, "deleting", DELETED),
    )
}

# Every step of an action maps to the same status, so that a polling client does not mistake a step
# for the end.
REBUILD = dict.fromkeys(
    ("rebuilding", "rebuild_block_device_mapping", "rebuild_spawning"), "REBUILD"
)
RESIZE = dict.fromkeys(
    ("resize_prep", "resize_migrating", "resize_migrated", "resize_finish"), "RESIZE"
)
STATUSES: dict[str, dict[str, str]] = {
    ACTIVE: {
        "": "ACTIVE",
        "migrating": "MIGRATING",
        "rebooting": "REBOOT",
        "rebooting_hard": "HARD_REBOOT",
        **REBUILD,
        **RESIZE,
    },
    BUILDING: {"": "BUILD"},
    STOPPED: {
        "": "SHUTOFF",
        "rebooting_hard": "HARD_REBOOT",
        **REBUILD,
        **RESIZE,
    },
    RESIZED: {"": "VERIFY_RESIZE", "resize_reverting": "REVERT_RESIZE"},
    PAUSED: {"": "PAUSED", "migrating": "MIGRATING", "rebooting_hard": "HARD_REBOOT"},
    SUSPENDED: {"": "SUSPENDED", "rebooting_hard": "HARD_REBOOT"},
    RESCUED: {"": "RESCUE"},
    ERROR: {"": "ERROR", "rebooting_hard": "HARD_REBOOT", **REBUILD},
    SHELVED: {"": "SHELVED"},
    OFFLOADED: {"": "SHELVED_OFFLOADED"},
    DELETED: {"": "DELETED"},
}
POWER_STATE_CODES = {
    contract.ABSENT: 0,
    contract.RUNNING: 1,
    contract.PAUSED: 3,
    contract.STOPPED: 4,
    contract.CRASHED: 6,
    contract.SUSPENDED: 4,
}


def status_of(vm_state: str, task_state: str | None) -> str:
    """Return the `status` that clients see for a VM state and task state."""
    statuses = STATUSES[vm_state]
    return statuses.get(task_state or "", statuses[""])


def states_of(status: str) -> list[str]:
    """Return the VM states that can map to a status, or none for an unknown status."""
    normalized = status.upper()
    return [state for state, statuses in STATUSES.items() if normalized in statuses.values()]


def check_action(action: str, vm_state: str, task_state: str | None, server_id: str) -> None:
    """Raise Conflict if a server's state forbids an action."""
    entry = ACTIONS[action]
    prefix = f"Cannot '{action.removesuffix('_hard')}' instance {server_id} while it is in"
    if vm_state not in entry.states:
        raise conflict(f"{prefix} vm_state {vm_state}")
    if task_state and task_state not in entry.allowed_during and action != "delete":
        raise conflict(f"{prefix} task_state {task_state}")


def render_transitions() -> str:
    """Return the actions that lead to a state as a Markdown table."""
    lines = ["| Action | Allowed in | Resulting state |", "|---|---|---|"]
    for action in ACTIONS.values():
        if action.end_state and action.name != "delete":
            states = ", ".join(action.states) or "(new server)"
            lines.append(f"| `{action.name}` | {states} | {action.end_state} |")
    return "\n".join(lines)

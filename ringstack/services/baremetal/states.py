"""Ironic's provisioning state machine, as tables. Pure."""

from __future__ import annotations

from typing import NamedTuple

ENROLL, VERIFYING, MANAGEABLE, AVAILABLE = "enroll", "verifying", "manageable", "available"
INSPECTING, INSPECT_WAIT, INSPECT_FAILED = "inspecting", "inspect wait", "inspect failed"
CLEANING, CLEAN_WAIT, CLEAN_FAILED = "cleaning", "clean wait", "clean failed"
DEPLOYING, DEPLOY_WAIT, DEPLOY_FAILED = "deploying", "wait call-back", "deploy failed"
ACTIVE, DELETING, ERROR = "active", "deleting", "error"
ADOPTING, ADOPT_FAILED = "adopting", "adopt failed"

POWER_ON, POWER_OFF, REBOOT = "power on", "power off", "rebooting"
SOFT_POWER_OFF, SOFT_REBOOT = "soft power off", "soft rebooting"
# The power state in which each power action ends.
POWER_RESULTS = {
    POWER_ON: POWER_ON,
    POWER_OFF: POWER_OFF,
    REBOOT: POWER_ON,
    SOFT_POWER_OFF: POWER_OFF,
    SOFT_REBOOT: POWER_ON,
}
POWER_FAILURE, CLEAN_FAILURE = "power failure", "clean failure"


class Transition(NamedTuple):
    """The state that a verb enters, and the stable state at which the operation ends."""

    state: str
    target: str | None


class Phase(NamedTuple):
    """A state in which a job is running.

    Attributes:
        activity: The name of the operation in error messages and in the node's history.
        failed: The state after a failure.
        deadline_s: The time limit of the job.
        wait: The state in which the ramdisk works, if the operation has one.
        wait_s: The time limit of the wait state, from power-on until the ramdisk's result.
    """

    activity: str
    failed: str
    deadline_s: int
    wait: str | None = None
    wait_s: int = 0


_VERBS = (
    ("manage", (ENROLL,), VERIFYING, MANAGEABLE),
    ("manage", (AVAILABLE, INSPECT_FAILED, CLEAN_FAILED, ADOPT_FAILED), MANAGEABLE, None),
    ("inspect", (MANAGEABLE, INSPECT_FAILED), INSPECTING, MANAGEABLE),
    ("provide", (MANAGEABLE,), CLEANING, AVAILABLE),
    ("clean", (MANAGEABLE,), CLEANING, MANAGEABLE),
    ("active", (AVAILABLE, DEPLOY_FAILED), DEPLOYING, ACTIVE),
    ("rebuild", (ACTIVE, DEPLOY_FAILED, ERROR), DEPLOYING, ACTIVE),
    ("deleted", (ACTIVE, DEPLOY_WAIT, DEPLOY_FAILED, ERROR), DELETING, AVAILABLE),
    ("adopt", (MANAGEABLE, ADOPT_FAILED), ADOPTING, ACTIVE),
    ("abort", (INSPECT_WAIT,), INSPECT_FAILED, None),
    ("abort", (CLEAN_WAIT,), CLEAN_FAILED, None),
    ("abort", (ADOPT_FAILED,), MANAGEABLE, None),
)
TRANSITIONS = {
    (verb, source): Transition(state, target)
    for verb, sources, state, target in _VERBS
    for source in sources
}
ALIASES = {"deploy": "active", "undeploy": "deleted"}

PHASES = {
    VERIFYING: Phase("verify", ENROLL, 180),
    INSPECTING: Phase("inspect", INSPECT_FAILED, 600, INSPECT_WAIT, 1800),
    CLEANING: Phase("clean", CLEAN_FAILED, 600, CLEAN_WAIT, 1800),
    DEPLOYING: Phase("deploy", DEPLOY_FAILED, 3600, DEPLOY_WAIT, 1800),
    DELETING: Phase("tear down", ERROR, 600),
    ADOPTING: Phase("adopt", ADOPT_FAILED, 180),
}
# The state in which each wait state resumes.
WAITS = {phase.wait: state for state, phase in PHASES.items() if phase.wait}
TRANSIENT = frozenset({*PHASES, *WAITS})
DELETE_ALLOWED = frozenset({ENROLL, MANAGEABLE, AVAILABLE, ADOPT_FAILED})
UPDATE_ALLOWED = frozenset(
    {ENROLL, VERIFYING, MANAGEABLE, AVAILABLE, ACTIVE, ERROR, INSPECTING, INSPECT_WAIT}
    | {INSPECT_FAILED, CLEAN_FAILED, DEPLOY_FAILED, ADOPT_FAILED}
)

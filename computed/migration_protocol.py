"""The live migration protocol: phases, host states and decisions. Pure.

Three rules ensure that a guest never runs on two hosts:

1. The guest arrives paused. The target resumes it only after the source's copy has ended.
2. Neither host starts the guest while its desired state names the migration.
3. The service ends a migration only on a host's final statement, never after a timeout.

See docs/internals/live-migration.md. tests/model/test_live_migration.py checks every order of
events.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

# Phases. The server belongs to the target from SWITCHED on.
QUEUED, PREPARING, COPYING = "queued", "preparing", "copying"
SWITCHED, ROLLING_BACK = "switched", "rolling-back"

# States of the source. SENT and KEPT are final.
SENDING = "sending"
SENT = "sent"  # The target has the complete guest, and the source's copy has ended.
KEPT = "kept"  # The source has the guest, and will never send it in this migration.
LOST = "lost"  # The source's copy has ended, but the source cannot prove that it was sent.
# States of the target. RESUMED and REFUSED are final until the switch.
READY = "ready"
RESUMED = "resumed"  # The guest has run on the target.
REFUSED = "refused"  # The target has no copy, and will not resume one.
SETTLED = "settled"  # After the switch: the guest's disks survive a change of their writer.
FAILED = "failed"  # Either host: this attempt has failed. A restarted agent may try again.


class Decision(Enum):
    """The next step of the compute service."""

    WAIT = "wait"
    PREPARE = "prepare"
    COPY = "copy"
    ABORT = "abort"  # Order the source to keep the guest.
    REFUSE = "refuse"  # Order the target to discard a guest that it has not resumed.
    SWITCH = "switch"
    ROLL_BACK = "roll back"


class Facts(NamedTuple):
    """The inputs of a decision. Reports may be old, and a host that is not up may be running."""

    phase: str
    abort: bool = False
    refuse: bool = False
    source_state: str = ""
    target_state: str = ""
    source_up: bool = True
    target_up: bool = True


def decide(facts: Facts) -> Decision:
    """Return the next step of a migration that has neither switched nor begun to roll back."""
    is_healthy = (
        facts.source_up
        and facts.target_up
        and FAILED not in {facts.source_state, facts.target_state}
    )
    if facts.phase == COPYING:
        return _decide_while_copying(facts, is_healthy=is_healthy)
    if facts.abort or not is_healthy:  # The source has received no order yet.
        return Decision.ROLL_BACK
    if facts.phase == QUEUED:
        return Decision.PREPARE
    return Decision.COPY if facts.target_state == READY else Decision.WAIT


def _decide_while_copying(facts: Facts, *, is_healthy: bool) -> Decision:
    if facts.source_state == SENT or facts.target_state == RESUMED:
        return Decision.SWITCH
    if facts.source_state == KEPT or facts.target_state == REFUSED:
        return Decision.ROLL_BACK
    if not facts.abort and not is_healthy:
        return Decision.ABORT
    if not facts.refuse and (facts.source_state == LOST or not facts.source_up):
        return Decision.REFUSE
    return Decision.WAIT


def source_state(*, was_sent: bool, has_guest: bool, abort: bool) -> str:
    """Return the state of a source on which no transfer is in progress.

    Agents store nothing, so a restarted agent repeats a failed transfer unless the abort is in its
    desired state. KEPT is therefore final only as the answer to an abort.
    """
    if was_sent:
        return SENT
    if not has_guest:
        return LOST
    return KEPT if abort else FAILED


def may_run_on(facts: Facts) -> tuple[bool, bool]:
    """Return whether the guest may be running on the source, and whether on the target."""
    if facts.phase == COPYING:
        return facts.source_state not in {SENT, LOST}, True
    return facts.phase != SWITCHED, facts.phase == SWITCHED

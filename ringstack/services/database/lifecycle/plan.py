"""The reconciler's decisions, as functions of stored state that perform no I/O.

`InstanceRow.step` selects a method of `Planner`. docs/internals/databases.md lists the steps of
each operation, and explains why a replica set never has two writable members.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from core.timestamps import SECOND_US
from ringstack.services.database.lifecycle.desired import Member, ReplicaSet, digest
from ringstack.services.database.lifecycle.health import is_reporting
from ringstack.services.database.lifecycle.operations import DAY_US, READY, RUNNING_BACKUP
from ringstack.services.database.lifecycle.records import REPLICATION_FAULT, STEP_DEADLINE_S
from ringstack.services.database.tables import BackupRow

CERTIFICATE_RENEWAL_US = 30 * DAY_US
# The time in which the agent of a new, empty instance may recover from its first error. A copy has
# the normal deadline, because the agent also reports an error during a long crash recovery.
BUILD_RETRY_US = 300 * SECOND_US
FENCING_STEPS = ("hand_over", "stop_server", "elect")
BUSY_VOLUME = ("creating", "restoring-backup", "extending", "deleting")
AGENT_FAULT = "The instance could not apply a change: "

Kind = Literal[
    "update",
    "send_state",
    "issue_certificate",
    "associate",
    "clone_primary",
    "create_guest",
    "stop_server",
    "switch_primary",
    "scheduled_backup",
    "release",
    "delete_volume",
    "remove",
]
BackupKind = Literal["start", "complete", "fail", "release_snapshot", "release", "expire", "remove"]


@dataclass(frozen=True)
class Action:
    """The work of one transaction, with the columns of the instance that it also sets."""

    kind: Kind
    columns: dict[str, Any] = field(default_factory=dict)
    successor_id: str = ""


def _update(**columns: Any) -> Action:
    return Action("update", columns)


def is_applied(member: Member, members: ReplicaSet) -> bool:
    """Return True if an instance's agent has applied all changes to the instance's rows."""
    guest = member.guest
    if guest is None or guest.applied_generation != guest.generation:
        return False
    return member.row["sent_digest"] == digest(member, members)


@dataclass(frozen=True)
class Planner:
    """The decisions for one member of a replica set."""

    member: Member
    members: ReplicaSet
    now_us: int

    def next_action(self) -> Action | None:
        """Return the next action, or None if the instance is waiting or needs nothing."""
        row = self.member.row
        if row["step"] == "delete":
            return self.delete()
        if self.member.is_abandoned:
            return None
        step = {
            "": self.idle,
            "reserve_slot": self.reserve_slot,
            "create_volume": self.create_volume,
            "settle": self.settle,
            "take_over": self.settle,  # The step of a new primary, for which the others wait.
            "replace_server": self.replace_server,
            "extend_volume": self.extend_volume,
            "await_primary": self.await_primary,
            "hand_over": self.hand_over,
            "stop_server": self.stop_server,
            "elect": self.elect,
        }[row["step"]]
        # A deadline of 0 comes from `reset_status`.
        action = (self._maintain() or step()) if row["deadline_us"] else None
        if action is None and row["step"] and self.now_us > row["deadline_us"]:
            guest, observed = self.member.guest, self.member.observed
            detail = (guest and guest.error) or observed.get("replication_error")
            detail = detail or observed.get("error") or "no error was reported"
            reason = f"The step {row['step']} timed out: {detail}"
            return self.fail(reason if row["deadline_us"] else "The status was reset.")
        return action

    def fail(self, reason: str) -> Action | None:
        """Return the action that ends the operation with a fault. A deletion never fails."""
        row, reason = self.member.row, reason[:1000]
        if row["step"] == "delete" or (not row["step"] and row["fault"] == reason):
            return None
        # While the primary is in a fencing step, no replica has been promoted.
        is_fenced = row["is_fenced"] and row["step"] not in FENCING_STEPS
        columns = {"status": "ERROR", "step": "", "deadline_us": self.now_us}
        return _update(**columns, is_fenced=is_fenced, fault=reason, fault_us=self.now_us)

    def _advance(self, step: str, kind: Kind = "update", **columns: Any) -> Action:
        deadline_us = self.now_us + STEP_DEADLINE_S * SECOND_US
        return Action(kind, {"step": step, "deadline_us": deadline_us, **columns})

    def _is_working(self, member: Member) -> bool:
        observed = member.observed
        has_role = observed.get("healthy", False) and observed.get("role") == member.role
        return has_role and is_reporting(member.guest, self.now_us)

    def _is_settled(self) -> bool:
        member = self.member
        follows = member.role != "replica" or member.observed.get("replication") == "streaming"
        return follows and self._is_working(member) and is_applied(member, self.members)

    def _held_replicas(self) -> list[Member]:
        """Return the working replicas that wait for this primary's promotion or ejection."""
        peers = self.members.values()
        return [p for p in peers if p.row["step"] == "await_primary" and self._is_working(p)]

    def _maintain(self) -> Action | None:
        """Return an action that is needed in every step, such as sending a new desired state."""
        member, row, guest = self.member, self.member.row, self.member.guest
        # A held replica retains its desired state until the new primary accepts replicas.
        if guest is None or row["step"] == "await_primary":
            return None
        addresses = [*guest.addresses, *filter(None, [row["public_address"]])]
        is_old = self.now_us - row["tls_us"] > CERTIFICATE_RENEWAL_US
        if is_old or addresses != row["tls_addresses"]:
            return Action("issue_certificate", {"tls_addresses": addresses, "tls_us": self.now_us})
        if (current := digest(member, self.members)) != row["sent_digest"]:
            return Action("send_state", {"sent_digest": current})
        if row["floating_ip_id"] and member.floating_port_id != guest.port_id:
            return Action("associate")
        if action := self._retire_tombstones():
            return action
        # A resize or rebuild is also recorded if it ends after its deadline.
        actual = {"flavor_id": guest.flavor_id, "image_id": guest.image_id}
        actual = {} if guest.task_state else actual
        for key, value in {**actual, "size_gb": member.volume_gb}.items():
            if row["target"].get(key) == value != row.get(key):
                return _update(**{k: v for k, v in row["target"].items() if k in row})
        return None

    def _retire_tombstones(self) -> Action | None:
        """Drop the tombstones once they have run here and every replica has their effects.

        Until then, a replica that is detached, promoted or branched must run them itself.
        """
        member, row = self.member, self.member.row
        if (
            not row["tombstones"]
            or member.role != "primary"
            or not is_applied(member, self.members)
        ):
            return None
        replicas = [p for p in self.members.values() if p is not member and not p.is_abandoned]
        if replicas and row["tombstone_position"] < 0:
            position = member.observed.get("position", -1)
            return _update(tombstone_position=position) if 0 <= position < 2**63 else None
        if any(
            peer.has_failed_replication
            or peer.observed.get("position", -1) < row["tombstone_position"]
            for peer in replicas
        ):
            return None
        return _update(tombstones=[], tombstone_position=-1)

    def idle(self) -> Action | None:
        """Follow the reports of an instance that has no operation in progress."""
        member, row, guest = self.member, self.member.row, self.member.guest
        if guest is None or row["is_fenced"]:
            return None
        if guest.server_status in {"ERROR", "DELETED"}:
            reason = f"The server has the status {guest.server_status}. {guest.fault}".strip()
            return None if row["status"] == "ERROR" else self.fail(reason)
        if member.role == "replica" and member.has_failed_replication:
            reason = REPLICATION_FAULT + member.observed.get("replication_error", "")
            return None if row["status"] == "ERROR" else self.fail(reason)
        if row["fault"].startswith(REPLICATION_FAULT) and self._is_settled():
            return _update(fault="")
        if row["status"] != "BACKUP" and self._is_settled():
            status = "RESTART_REQUIRED" if member.observed.get("restart_required") else "ACTIVE"
            if status != row["status"]:
                return _update(status=status)
        error = guest.error or member.observed.get("object_error")
        fault = AGENT_FAULT + error[:1000] if error else ""
        if fault != row["fault"] and (not row["fault"] or row["fault"].startswith(AGENT_FAULT)):
            return _update(fault=fault, fault_us=self.now_us)
        is_due = row["backup_time"] and row["next_backup_us"] <= self.now_us
        if is_due and row["status"] in READY and not member.has_running_backup:
            return Action("scheduled_backup")
        return None

    def reserve_slot(self) -> Action | None:
        """Clone the primary's volume once the primary retains its log for this replica."""
        primary = self.members[self.member.row["replica_of"]]
        if is_applied(primary, self.members) and primary.volume_status == "in-use":
            return self._advance("create_volume", "clone_primary")
        return None

    def create_volume(self) -> Action | None:
        """Create the guest once its volume is available."""
        status = self.member.volume_status
        if status == "available":
            return self._advance("settle", "create_guest")
        if not status or status.startswith("error"):
            return self.fail(f"The volume could not be created (status {status or 'deleted'}).")
        return None

    def settle(self) -> Action | None:
        """End the operation once the engine is healthy and has its complete desired state."""
        member, guest = self.member, self.member.guest
        if guest is None or guest.server_status in {"ERROR", "DELETED"}:
            return self.fail(f"The server failed. {guest.fault if guest else ''}".strip())
        if guest.error and not member.row["fault"]:
            deadline_us = member.row["deadline_us"]
            if member.row["target"].get("is_empty"):
                deadline_us = min(deadline_us, self.now_us + BUILD_RETRY_US)
            fault = AGENT_FAULT + guest.error[:1000]
            return _update(fault=fault, fault_us=self.now_us, deadline_us=deadline_us)
        if member.has_failed_replication and is_applied(member, self.members):
            return self.fail(REPLICATION_FAULT + member.observed.get("replication_error", ""))
        if not self._is_settled():
            return None
        status = "RESTART_REQUIRED" if member.observed.get("restart_required") else "ACTIVE"
        restorable_us = member.row["restorable_us"] or self.now_us
        return _update(status=status, step="", target={}, restorable_us=restorable_us, fault="")

    def replace_server(self) -> Action | None:
        """Wait until the server has been rebooted, resized or rebuilt, and its agent is back."""
        row, guest = self.member.row, self.member.guest
        if guest is None or guest.server_status in {"ERROR", "DELETED"}:
            return None if guest and guest.task_state else self.settle()
        if guest.task_state:
            return None
        if row["target"].get("flavor_id", guest.flavor_id) != guest.flavor_id:
            return self.fail(f"The server could not be resized. {guest.fault}".strip())
        return self._advance("settle") if guest.boot_id != row["target"]["boot_id"] else None

    def extend_volume(self) -> Action | None:
        """Wait until the volume has its new size."""
        member = self.member
        if member.row["size_gb"] == member.row["target"]["size_gb"]:
            return self._advance("settle")
        if member.volume_status != "extending":
            return self.fail("The volume could not be extended.")
        return None

    def await_primary(self) -> Action | None:
        """Wait until the promotion or ejection that the primary's row drives has ended."""
        primary = self.members[self.member.row["replica_of"]]
        is_changing = primary.row["step"] in {*FENCING_STEPS, "take_over"}
        return None if is_changing else self._advance("settle")

    def hand_over(self) -> Action | None:
        """Switch the primary once this one is fenced and its successor has its whole log."""
        member, successor_id = self.member, self.member.row["target"]["successor_id"]
        successor = self.members.get(successor_id)
        if successor is None or successor.row["step"] != "await_primary":
            return self.fail(f"The promotion of {successor_id} was abandoned.")
        final = member.observed.get("position")
        is_fenced = is_applied(member, self.members) and self._is_working(member)
        if not is_fenced or member.observed.get("writable", True) or final is None:
            return None
        replicas = {peer.row["id"]: peer.observed for peer in self._held_replicas()}
        position = replicas.get(successor_id, {}).get("position", -1)
        if position < final or successor.has_failed_replication:
            return None
        # Other replicas could not get the missing log from the successor, which has no slots yet.
        is_catching_up = any(
            observed.get("position", -1) < final and observed.get("replication") == "streaming"
            for observed in replicas.values()
        )
        if is_catching_up and self.now_us < member.row["deadline_us"]:
            return None
        columns = self._advance("await_primary", replica_of=successor_id, is_fenced=False).columns
        return Action("switch_primary", columns, successor_id)

    def stop_server(self) -> Action | None:
        """Power off the server of a primary that is being ejected."""
        guest = self.member.guest
        if guest and guest.task_state:
            return None
        if guest and guest.server_status not in {"SHUTOFF", "DELETED"}:
            return Action("stop_server")
        return self._advance("elect", target={"stopped_us": self.now_us})

    def elect(self) -> Action | None:
        """Replace a stopped primary with the replica that has the most of its log."""
        replicas, stopped_us = self._held_replicas(), self.member.row["target"]["stopped_us"]
        if not replicas or any(p.guest and p.guest.reported_us <= stopped_us for p in replicas):
            return None
        # Without its source, a diverged replica reports only that it cannot connect.
        candidates = [
            peer
            for peer in replicas
            if not (peer.has_failed_replication or peer.row["target"].get("had_failed"))
        ] or replicas
        successor_id = max(candidates, key=lambda peer: peer.observed.get("position", -1)).row["id"]
        fault = f"The instance was ejected and replaced by {successor_id}. Branch or delete it."
        columns = {"status": "ERROR", "step": "", "fault": fault, "fault_us": self.now_us}
        return Action("switch_primary", columns, successor_id)

    def delete(self) -> Action | None:
        """Delete the guest and the floating IP, then the volume, and then the rows."""
        member, guest = self.member, self.member.guest
        if member.row["floating_ip_id"] or (guest and not guest.is_deleting):
            return Action("release", {"floating_ip_id": "", "public_address": ""})
        if guest or member.is_volume_needed or member.volume_status in BUSY_VOLUME:
            return None
        return Action("delete_volume" if member.volume_status else "remove")


@dataclass(frozen=True)
class BackupState:
    """A backup with the state of its resources. A missing resource has the status "".

    Attributes:
        is_needed: True while an incremental backup or a new volume depends on the stored data.
        has_obsolete_sibling: True while Block Storage could choose a failed or deleted backup of
            the same volume as the base of an incremental backup.
        is_latest: True if the instance has a backup schedule and no later completed backup.
    """

    row: BackupRow
    snapshot_status: str
    stored_status: str
    is_needed: bool
    has_obsolete_sibling: bool
    is_latest: bool


def next_backup_action(state: BackupState, now_us: int) -> BackupKind | None:
    """Return the next action for a backup, or None if it is waiting or needs nothing."""
    row, status = state.row, state.row["status"]
    if status in RUNNING_BACKUP:
        progress = state.snapshot_status if status == "NEW" else state.stored_status
        if progress == "available" and status == "BUILDING":
            return "complete"
        if not progress or progress.startswith("error") or now_us > row["deadline_us"]:
            return "fail"
        must_wait = row["parent_id"] and state.has_obsolete_sibling
        return "start" if progress == "available" and not must_wait else None
    if row["snapshot_id"]:
        return None if state.snapshot_status in {"deleting", "backing-up"} else "release_snapshot"
    if state.is_needed:
        return None
    if status == "COMPLETED":
        return "expire" if 0 < row["expires_us"] <= now_us and not state.is_latest else None
    if row["stored_id"]:
        return None if state.stored_status in {"creating", "restoring", "deleting"} else "release"
    return "remove" if status == "DELETING" else None

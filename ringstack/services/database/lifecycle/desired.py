"""The state of a replica set, and the desired state and ingress rules that follow from it."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import cached_property

import msgspec

from core.json_types import JsonObject
from ringstack.services.database.datastores import DATASTORES
from ringstack.services.database.lifecycle.health import observed_state
from ringstack.services.database.tables import Catalog, InstanceRow
from ringstack.services.managed_guests.agent.database_state import DesiredState, ObservedState, Role
from ringstack.services.managed_guests.contract import Guest, Ingress


@dataclass(frozen=True)
class Member:
    """An instance with the state of its resources.

    Attributes:
        volume_status: Cinder's status, or "" if the volume does not exist.
        is_volume_needed: True while a backup or a new clone reads the volume.
        floating_port_id: The port with which the floating IP is associated, or "".
    """

    row: InstanceRow
    catalog: Catalog
    settings: JsonObject
    guest: Guest | None
    volume_status: str
    volume_gb: int
    is_volume_needed: bool
    has_running_backup: bool
    floating_port_id: str

    @cached_property
    def observed(self) -> ObservedState:
        """The agent's last report. An invalid report counts as empty."""
        return observed_state(self.guest)

    @property
    def role(self) -> Role:
        """The role that the engine must have."""
        if self.row["is_fenced"]:
            return "fenced"
        return "replica" if self.row["replica_of"] else "primary"

    @property
    def has_failed_replication(self) -> bool:
        """True if a replica cannot continue. Its position may belong to another history."""
        return self.observed.get("replication") == "failed"

    @property
    def addresses(self) -> list[str]:
        """The private IPv4 addresses."""
        return [ip for ip in (self.guest.addresses if self.guest else ()) if ":" not in ip]

    @property
    def is_abandoned(self) -> bool:
        """True if the instance is being deleted or has failed to build."""
        row = self.row
        return row["step"] == "delete" or not (row["step"] or row["restorable_us"])


ReplicaSet = dict[str, Member]  # By instance ID.


def _password_id(sealed: str) -> str:
    """Return an ID that changes each time a password is set, because sealing uses a new nonce."""
    return hashlib.sha256(sealed.encode()).hexdigest()[:16]


def desired_state(member: Member, members: ReplicaSet) -> DesiredState:
    """Return a guest's desired state. Its secrets are still sealed, and it lacks the CA."""
    row, guest = member.row, member.guest
    primary = members.get(row["replica_of"])
    return {
        "instance_id": row["id"],
        "is_new_volume": bool(row["target"].get("is_empty"))
        and not (guest and guest.applied_generation),
        "volume_gb": row["size_gb"],
        "databases": [
            {"name": d["name"], "character_set": d["character_set"], "collate": d["collate"]}
            for d in member.catalog["databases"]
        ],
        "users": [
            {
                "name": user["name"],
                "host": user["host"],
                "password": user["password"] or None,
                "password_id": _password_id(user["password"]),
                "databases": user["databases"],
            }
            for user in member.catalog["users"]
        ],
        "grant_ids": {user["name"]: user["grant_ids"] for user in member.catalog["users"]},
        "tombstones": row["tombstones"],
        "root_enabled": bool(row["root_password"]),
        "root_password": row["root_password"] or None,
        "root_password_id": _password_id(row["root_password"]),
        "settings": member.settings,
        "restart_count": row["restart_count"],
        "tls": {"key": row["tls"], "certificate": "", "ca": ""},
        "role": member.role,
        "source_address": next(iter(primary.addresses), "") if primary else "",
        "replication_password": row["replication_password"],
        "replica_ids": [
            peer_id
            for peer_id, peer in members.items()
            if peer.row["replica_of"] == row["id"] and not peer.is_abandoned
        ],
    }


def ingress_rules(member: Member, members: ReplicaSet) -> list[Ingress]:
    """Return the rules that admit an instance's clients and the other members of its set."""
    port = DATASTORES[member.row["engine"]].port
    peers = [f"{ip}/32" for peer in members.values() if peer is not member for ip in peer.addresses]
    cidrs = {*member.row["allowed_cidrs"], *peers} if member.row["allowed_cidrs"] else {"0.0.0.0/0"}
    return [Ingress(cidr, port, port) for cidr in sorted(cidrs)]


def digest(member: Member, members: ReplicaSet) -> str:
    """Return a value that changes with a guest's desired state or ingress rules."""
    content = desired_state(member, members), ingress_rules(member, members)
    return hashlib.sha256(msgspec.json.encode(content, order="sorted")).hexdigest()

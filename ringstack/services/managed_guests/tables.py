"""The tables of managed guests."""

from __future__ import annotations

from typing import TypedDict

from core.sql.table import Id, Indexed, Text, define_table, new_metadata


class GuestRow(TypedDict):
    """A managed guest.

    Attributes:
        group_id: The security group with the guest's own ingress rules.
        peer_group_id: The security group with the egress rules, which the guests of one project and
            engine share.
        token_digest: The SHA-256 digest of the agent's token, or "" once the token is revoked.
        desired: The desired state as JSON, sealed by the vault.
        observed: The observed state of the last report, as JSON.
    """

    id: Id
    project_id: Indexed
    engine: str
    server_id: str
    network_id: str
    port_id: Indexed
    group_id: str
    peer_group_id: str
    token_digest: str
    desired: bytes
    generation: int
    applied_generation: int
    error: Text
    boot_id: str
    observed: Text
    reported_us: int
    is_deleting: bool


class AuthorityRow(TypedDict):
    """A certificate authority, with its PEM certificate and its sealed PEM key."""

    id: Id
    certificate: Text
    key: bytes


metadata = new_metadata()
guest = define_table("guest_guest", metadata, GuestRow)
authority = define_table("guest_authority", metadata, AuthorityRow)

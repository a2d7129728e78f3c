"""Bare-metal flavors, and the contract that the bare-metal service implements for compute.

The `host` of a bare-metal server is the UUID of its node, which is also the ID and the name of the
node's resource provider. A node has no host row and no agent.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from computed.errors import invalid
from computed.tables.server import DiskRow, ServerRow
from computed.tables.server_json import EmbeddedFlavor
from core.sql.database import Connection

DEADLINE_S = 4 * 3600  # A backstop: each state of the node has a shorter deadline.
ACTIONS = frozenset(
    {"start", "stop", "reboot", "reboot_hard", "rebuild", "restore"}
    | {"update_server_metadata", "delete_server_metadata"}
)


class Candidate(NamedTuple):
    """A node of the requested resource class. `obstacle` is empty if a server may claim it."""

    id: str
    traits: frozenset[str]
    obstacle: str


class NodeStatus(NamedTuple):
    """The state of a server's node. `error` is the reason for the failure of its last operation."""

    is_busy: bool
    is_deployed: bool
    error: str


class BareMetalDriver(Protocol):
    """Operations on nodes. Each runs in the caller's transaction, and may raise Refused."""

    async def candidates(
        self, db: Connection, project_id: str, resource_class: str
    ) -> list[Candidate]:
        """Return the nodes with a Placement resource class that a project may use."""
        ...

    async def claim(self, db: Connection, server: ServerRow, port_ids: Sequence[str]) -> list[str]:
        """Assign the server and its ports to its node, and return each port's new MAC address."""
        ...

    async def status(self, db: Connection, server: ServerRow) -> NodeStatus | None:
        """Return the state of the server's node, or None if the node has released the server."""
        ...

    async def check_rebuild(self, db: Connection, server: ServerRow) -> None:
        """Raise Conflict if the server's node is protected, in maintenance or released."""
        ...

    async def deploy(
        self, db: Connection, server: ServerRow, root: DiskRow | None, config_drive: bytes
    ) -> None:
        """Start to deploy or rebuild the node, on the volume `root` or else on its local disk."""
        ...

    async def undeploy(self, db: Connection, server: ServerRow) -> None:
        """Start to release the node, which is cleaned if a deployment has started.

        Raise Refused with the code `NodeBusy` while the node's operation cannot be interrupted.
        """
        ...

    async def set_power(self, db: Connection, server: ServerRow, target: str) -> None:
        """Start a power change. `target` is a value of Ironic's API, such as `soft power off`."""
        ...


def is_bare_metal(flavor: EmbeddedFlavor) -> bool:
    """Return True if a flavor requests a custom resource class and no vCPUs."""
    amounts = {
        key.removeprefix("resources:"): int(value)
        for key, value in flavor["extra_specs"].items()
        if key.startswith("resources:") and value.isdecimal()
    }
    has_custom = any(name.startswith("CUSTOM_") and amount for name, amount in amounts.items())
    return has_custom and amounts.get("VCPU") == 0


def check_action(server: ServerRow, action: str) -> None:
    """Raise Refused if a server is on bare metal and the action is not in ACTIONS."""
    if action not in ACTIONS and is_bare_metal(server["flavor"]):
        raise invalid(f"Cannot '{action}' instance {server['id']}: not supported on bare metal.")


def check_disks(disks: Sequence[DiskRow]) -> None:
    """Raise Refused if a new bare-metal server has any device other than its root disk."""
    if len(disks) > 1 or disks[0]["kind"] != "disk":
        raise invalid(
            "A bare-metal server has only a root disk. Additional volumes, CD-ROMs, ephemeral "
            "disks and swap are not supported."
        )

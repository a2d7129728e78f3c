"""The tables of the bare-metal service, with its job queue.

Columns have the names of Ironic's fields, except that `uuid` is `id`, `X_uuid` is `X_id`, and
`X_at` is `X_us`.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from core.jobs import queue
from core.json_types import JsonObject
from core.sql.table import Id, Indexed, Name, Text, column, define_table, new_metadata, reference

NodeId = Annotated[str, reference("baremetal_node.id", index=True)]
NodeKey = Annotated[str, reference("baremetal_node.id", primary_key=True)]
UniqueName = Annotated[Name, column(unique=True)]


class ChassisRow(TypedDict):
    """A group of nodes."""

    id: Id
    description: Name | None
    extra: JsonObject
    created_us: int
    updated_us: int | None


class NodeRow(TypedDict):
    """A physical machine.

    Attributes:
        driver_info: The controller's address and account. Passwords are masked.
        driver_secrets: The sealed passwords of `driver_info`, by key.
        interfaces: The implementation of each hardware interface, such as `{"boot": "ipxe"}`.
        reservation: The host of the conductor, while a transition is running.
        boot_device: The boot device that was last set, and `is_boot_persistent` its scope.
        token: The sealed token of the current ramdisk boot, or "".
        operation: The parameters of the transition in progress, such as the clean steps.
        config_drive: The sealed config drive of the instance, or "".
        power_failures: The number of consecutive failed power state queries.
        power_sync_us: The time of the last power state query.
    """

    id: Id
    name: UniqueName | None
    description: Text | None
    chassis_id: Indexed | None
    driver: Name
    driver_info: JsonObject
    driver_secrets: dict[str, str]
    driver_internal_info: JsonObject
    interfaces: dict[str, str]
    properties: JsonObject
    extra: JsonObject
    network_data: JsonObject
    instance_id: Annotated[str, column(unique=True)] | None
    instance_info: JsonObject
    allocation_id: str | None
    resource_class: Name | None
    conductor_group: Name
    owner: Name | None
    lessee: Name | None
    shard: Name | None
    parent_node: str | None
    provision_state: Indexed
    target_provision_state: str | None
    provision_updated_us: int | None
    power_state: str | None
    target_power_state: str | None
    last_error: Text | None
    reservation: Name | None
    maintenance: bool
    maintenance_reason: Text | None
    fault: str | None
    protected: bool
    protected_reason: Text | None
    retired: bool
    retired_reason: Text | None
    automated_clean: bool | None
    boot_mode: str | None
    secure_boot: bool | None
    boot_device: str | None
    is_boot_persistent: bool
    clean_step: JsonObject
    deploy_step: JsonObject
    inspection_started_us: int | None
    inspection_finished_us: int | None
    token: Text
    operation: JsonObject
    config_drive: Text
    power_failures: int
    power_sync_us: int
    created_us: int
    updated_us: int | None


class PortRow(TypedDict):
    """A network card of a node.

    Attributes:
        address: The MAC address, in lower case with colons.
        vif_id: The attached Networking port (Ironic's `internal_info.tenant_vif_port_id`).
        boot_vif_id: The Networking port that the conductor created for the ramdisk.
    """

    id: Id
    node_id: NodeId
    address: Annotated[str, column(unique=True)]
    name: UniqueName | None
    extra: JsonObject
    local_link_connection: JsonObject
    pxe_enabled: bool
    physical_network: str | None
    is_smartnic: bool
    vif_id: Annotated[str, column(unique=True)] | None
    boot_vif_id: str | None
    created_us: int
    updated_us: int | None


class TraitRow(TypedDict):
    """A trait of a node."""

    node_id: NodeKey
    trait: Annotated[Name, column(primary_key=True)]


class AllocationRow(TypedDict):
    """A request for a node. Its state is `allocating`, `active` or `error`."""

    id: Id
    name: UniqueName | None
    node_id: Indexed | None
    state: str
    last_error: Text | None
    resource_class: Name | None
    traits: list[str]
    candidate_nodes: list[str]
    owner: Name | None
    extra: JsonObject
    created_us: int
    updated_us: int | None


class VolumeConnectorRow(TypedDict):
    """A storage initiator of a node."""

    id: Id
    node_id: NodeId
    type: str
    connector_id: Name
    extra: JsonObject
    created_us: int
    updated_us: int | None


class VolumeTargetRow(TypedDict):
    """A volume of a node. A target with boot index 0 makes the node diskless.

    Attributes:
        volume_project_id: The volume's project, if the author of the target may attach the volume.
        attachment_id: The Block Storage attachment, while the node is deployed.
    """

    id: Id
    node_id: NodeId
    volume_type: str
    volume_id: Indexed
    volume_project_id: str | None
    attachment_id: str | None
    boot_index: int
    properties: JsonObject
    extra: JsonObject
    created_us: int
    updated_us: int | None


class HistoryRow(TypedDict):
    """An event of a node. `sequence` orders the events of one node."""

    id: Id
    node_id: NodeId
    sequence: int
    severity: str
    event_type: str
    event: Text
    conductor: Name
    user: str | None
    created_us: int


class InventoryRow(TypedDict):
    """The result of a node's last inspection."""

    node_id: NodeKey
    inventory: JsonObject
    plugin_data: JsonObject


class JobParameters(TypedDict, total=False):
    """The parameters of all job kinds."""

    target: str
    timeout_s: int


JobRow = queue.JobRow[JobParameters]
TRANSITION, WAIT, POWER = "node.transition", "node.wait", "node.power"

metadata = new_metadata()
chassis = define_table("baremetal_chassis", metadata, ChassisRow)
node = define_table("baremetal_node", metadata, NodeRow)
port = define_table("baremetal_port", metadata, PortRow)
trait = define_table("baremetal_trait", metadata, TraitRow)
allocation = define_table("baremetal_allocation", metadata, AllocationRow)
volume_connector = define_table(
    "baremetal_volume_connector",
    metadata,
    VolumeConnectorRow,
    sa.UniqueConstraint("type", "connector_id"),
)
volume_target = define_table(
    "baremetal_volume_target",
    metadata,
    VolumeTargetRow,
    sa.UniqueConstraint("node_id", "boot_index"),
)
history = define_table("baremetal_history", metadata, HistoryRow)
inventory = define_table("baremetal_inventory", metadata, InventoryRow)
JOBS = queue.JobQueue(queue.job_table("baremetal_job", metadata, JobParameters), [TRANSITION])

"""The driver through which the compute service runs servers on nodes."""

from __future__ import annotations

import base64
import gzip
from collections.abc import Sequence
from functools import partial

import sqlalchemy as sa

from computed import bare_metal_api
from computed.bare_metal import Candidate, NodeStatus
from computed.contract import RUNNING, STOPPED
from computed.errors import conflict
from computed.guest import image_properties
from computed.read_model import DiskRow, ServerRow, get_nics, host_of, servers_on_host, volume_id_of
from computed.service import Service as ComputeService
from core.api.context import RequestContext
from core.auth.service_token import SERVICE
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection, after_commit
from ringstack.services.baremetal import diskless, network, providers, states, tables
from ringstack.services.baremetal.conductor import operations
from ringstack.services.baremetal.conductor.records import get_node, is_locked
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow, VolumeTargetRow

TARGETS = tables.volume_target


def register(service: Service, compute: ComputeService) -> None:
    """Offer the nodes to the compute service, and keep its rows in step with theirs."""
    compute.bare_metal.append(ComputeDriver(service))
    service.hooks.node_changed.append(partial(providers.publish, compute))
    service.hooks.node_changed.append(partial(_update_server, compute))
    service.hooks.node_deleted.append(partial(diskless.check_node_detached, service))
    service.hooks.node_deleted.append(
        lambda db, node: bare_metal_api.withdraw(compute, db, node["id"])
    )


async def _update_server(compute: ComputeService, db: Connection, node: NodeRow) -> None:
    """Record a node's power state on its server."""
    for server in await servers_on_host(db, node["id"]):
        server_id = server["id"]
        wake = partial(compute.observed_state_changed.wake, server_id)
        after_commit(db, f"server {server_id}", wake)
        is_on = node["instance_id"] == server_id and node["power_state"] == states.POWER_ON
        power = RUNNING if is_on else STOPPED
        if node["power_state"] is not None and server["observed_power"] != power:
            await bare_metal_api.record_power(compute, db, server, power)


async def _find_node(db: Connection, server: ServerRow) -> NodeRow | None:
    return await rows.first_by(db, tables.node, id=server["host"] or "", instance_id=server["id"])


class ComputeDriver:
    """The implementation of `computed.bare_metal.BareMetalDriver`.

    It acts with the service identity, because compute has authorized the image, volume and ports.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._context = RequestContext(service.policy, SERVICE)

    async def candidates(
        self, db: Connection, project_id: str, resource_class: str
    ) -> list[Candidate]:
        # An owner or lessee can rebuild a node and read its config drive. An owner also chooses
        # the lessee, so a lease alone must not attract a project's servers.
        columns = tables.node.c
        query = sa.select(tables.node).where(
            columns.resource_class.is_not(None),
            *(
                holder.is_(None) | (holder == project_id)
                for holder in (columns.owner, columns.lessee)
            ),
        )
        traits: dict[str, set[str]] = {}
        for row in await rows.fetch_all(db, sa.select(tables.trait)):
            traits.setdefault(row["node_id"], set()).add(row["trait"])
        # A former lessee may have left these, and a VIF sets the machine's DHCP options.
        with_vifs = sa.select(tables.port.c.node_id).where(tables.port.c.vif_id.is_not(None))
        leftovers = dict.fromkeys(await rows.fetch_values(db, with_vifs), "the node has a VIF")
        with_targets = await rows.fetch_values(db, sa.select(TARGETS.c.node_id))
        leftovers |= dict.fromkeys(with_targets, "the node has a volume target")
        return [
            Candidate(
                node["id"],
                frozenset(traits.get(node["id"], ())),
                providers.obstacle_of(node) or leftovers.get(node["id"], ""),
            )
            for node in await rows.fetch_all(db, query.order_by(columns.id))
            if providers.class_of(node) == resource_class
        ]

    async def claim(self, db: Connection, server: ServerRow, port_ids: Sequence[str]) -> list[str]:
        service, node = self._service, await get_node(db, host_of(server))
        node = await operations.update_node(service, db, node, {"instance_id": server["id"]})
        for port_id in port_ids:
            await network.attach_vif(db, service, self._context, node, port_id)
        cards = await rows.filter_by(db, tables.port, node_id=node["id"])
        macs = {card["vif_id"]: card["address"] for card in cards}
        return [macs[port_id] for port_id in port_ids]

    async def status(self, db: Connection, server: ServerRow) -> NodeStatus | None:
        if (node := await _find_node(db, server)) is None:
            return None
        is_busy = is_locked(node) or node["provision_state"] in states.WAITS
        is_deployed = node["provision_state"] == states.ACTIVE
        return NodeStatus(is_busy, is_deployed, node["last_error"] or "")

    async def check_rebuild(self, db: Connection, server: ServerRow) -> None:
        if (node := await _find_node(db, server)) is None:
            reason = "no longer belongs to it"
        elif node["protected"] or node["maintenance"]:
            reason = "is protected" if node["protected"] else "is in maintenance"
        else:
            return
        raise conflict(f"Cannot 'rebuild' instance {server['id']}: its bare-metal node {reason}.")

    async def deploy(
        self, db: Connection, server: ServerRow, root: DiskRow | None, config_drive: bytes
    ) -> None:
        service, node = self._service, await get_node(db, host_of(server))
        info: JsonObject = {"display_name": server["name"], "project_id": server["project_id"]}
        await rows.delete(db, TARGETS, TARGETS.c.node_id == node["id"])
        if root is None:
            info["image_source"] = server["image_id"]
        else:
            target = VolumeTargetRow(
                id=service.new_id(),
                node_id=node["id"],
                volume_type=diskless.VOLUME_TYPE,
                volume_id=volume_id_of(root),
                volume_project_id=server["project_id"],
                attachment_id=root["attachment_id"],
                boot_index=0,
                properties={},
                extra={},
                created_us=service.now_us(),
                updated_us=None,
            )
            await rows.insert(db, TARGETS, target)
        node = await operations.update_node(service, db, node, {"instance_info": info})
        verb = "active" if node["provision_state"] == states.AVAILABLE else "rebuild"
        drive = base64.b64encode(gzip.compress(config_drive, 1, mtime=0)).decode()
        await operations.provision(service, db, self._context, node, verb, config_drive=drive)

    async def undeploy(self, db: Connection, server: ServerRow) -> None:
        service, node = self._service, await _find_node(db, server)
        if node is None:  # An operator released the node, which may still have the server's ports.
            port_ids = {nic["port_id"] for nic in await get_nics(db, server["id"])}
            if node := await rows.by_id(db, tables.node, host_of(server)):
                for vif_id in await network.vif_ids(db, node):
                    if vif_id in port_ids:
                        await network.detach_vif(db, service, node, vif_id)
            return
        if node["provision_state"] in states.PHASES:
            raise Refused("NodeBusy", f"Node {node['id']} is busy.")
        if ("deleted", node["provision_state"]) in states.TRANSITIONS:
            await operations.provision(service, db, self._context, node, "deleted")
            return
        # The deployment never started, so the disks need no cleaning.
        for vif_id in await network.vif_ids(db, node):
            await network.detach_vif(db, service, node, vif_id)
        await operations.update_node(service, db, node, {"instance_id": None, "instance_info": {}})

    async def set_power(self, db: Connection, server: ServerRow, target: str) -> None:
        node = await get_node(db, host_of(server))
        starts = states.POWER_RESULTS[target] == states.POWER_ON
        if starts and node["provision_state"] != states.ACTIVE:
            raise Refused("NotDeployed", "The node is not deployed. Rebuild or delete the server.")
        is_soft = target in {states.SOFT_POWER_OFF, states.SOFT_REBOOT}
        timeout_s = max(1, image_properties.shutdown_timeout_s(server)) if is_soft else None
        await operations.set_power(self._service, db, self._context, node, target, timeout_s)

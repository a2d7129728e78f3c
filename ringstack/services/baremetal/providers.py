"""The Placement resource providers of nodes.

A node with a resource class gets a provider when it first becomes available. The provider has one
unit of that class, which is reserved whenever a server cannot claim the node.
"""

from __future__ import annotations

import re

from computed import bare_metal_api
from computed.service import Service as ComputeService
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.tables import NodeRow


def class_of(node: NodeRow) -> str:
    """Return a node's resource class in Placement: `gpu.large` becomes `CUSTOM_GPU_LARGE`."""
    name = node["resource_class"]
    return "CUSTOM_" + re.sub("[^0-9A-Za-z]+", "_", name).upper() if name else ""


def obstacle_of(node: NodeRow) -> str:
    """Return the reason why no server can claim a node, or an empty string."""
    obstacles = {
        "the node is in use": node["instance_id"],
        f"the node is in state {node['provision_state']}": node["provision_state"]
        != states.AVAILABLE,
        "the node is in maintenance": node["maintenance"],
        "the node is retired": node["retired"],
    }
    return next((reason for reason, applies in obstacles.items() if applies), "")


async def publish(compute: ComputeService, db: Connection, node: NodeRow) -> None:
    """Create or update a node's provider, so that it matches the node."""
    traits = {row["trait"] for row in await rows.filter_by(db, tables.trait, node_id=node["id"])}
    is_available, is_reserved = node["provision_state"] == states.AVAILABLE, bool(obstacle_of(node))
    offer = bare_metal_api.NodeOffer(node["id"], class_of(node), traits, is_available, is_reserved)
    await bare_metal_api.publish(compute, db, offer)

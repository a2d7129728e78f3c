"""Implementations of the control plane mutants in `sim.plane.mutants`."""

from __future__ import annotations

from blockd.db import attachments
from blockd.operations import delete_volume
from computed import subscriptions
from computed.create import nic_request
from computed.create import request as create_request
from networkd import port_api
from sim.injection import Patch, Patches, returning, skip

PATCHES: Patches = {
    "devices-not-asked": [
        Patch(
            create_request,
            "next_device_name",
            lambda original, used_names, *bus: original(used_names & {"vda"}, *bus),
        )
    ],
    "port-not-asked": [
        Patch(nic_request, "_check_port_unused", returning(None)),
        Patch(port_api, "_is_bound_elsewhere", returning(False)),
    ],
    "ports-not-heard": [Patch(subscriptions, "on_ports_changed", skip)],
    "snapshots-not-asked": [Patch(delete_volume, "_snapshots_block_delete", returning(False))],
    "status-not-asked": [Patch(attachments, "_is_attachable", returning(True))],
}

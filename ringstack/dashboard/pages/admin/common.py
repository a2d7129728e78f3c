"""Operator API helpers shared by the administrator pages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from ringstack.dashboard.request_context import PageRequest, raise_for_status

SERVICE = "The operator API"
API_PATH = "/operate/v1"


class State(NamedTuple):
    """Display form of a device state: label, severity and advice."""

    label: str
    severity: str = ""
    advice: str = ""


UNAVAILABLE_STATES = ("silent", "failed")
STATES = {
    "good": State("Healthy"),
    "silent": State("Offline", "bad", "Handoff disks are used until it is online or replaced."),
    "failed": State("Failed", "bad", "The disk has failed or is not mounted. Mount or replace it."),
    "learning": State(
        "Recovering",
        "move",
        "The disk may have lost data and is resynchronizing from other replicas.",
    ),
    "full": State("Nearly full", "warn", "Delete data, or add a disk."),
}


async def call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the operator API at a path below /operate/v1 and return the response body.

    Raises:
        RingstackError: The call failed. The message is the service's.
    """
    return raise_for_status(SERVICE, await context.call_api(method, API_PATH + path, body)).body


class Outage(NamedTuple):
    """Unavailable node, or unavailable disk of a node that is otherwise up."""

    name: str
    is_node: bool
    disks: int
    missing: int  # Number of missing replicas.


def find_outages(devices: Sequence[dict[str, Any]]) -> list[Outage]:
    """Return one Outage per unavailable device, or per node if all its devices are unavailable.

    If all devices are on a single node, they are always listed individually.
    """
    by_node: dict[str, list[dict[str, Any]]] = {}
    for device in devices:
        by_node.setdefault(device["node"], []).append(device)
    outages = []
    for node, node_devices in by_node.items():
        unavailable = [device for device in node_devices if device["state"] in UNAVAILABLE_STATES]
        if len(by_node) > 1 and len(unavailable) == len(node_devices):
            outages.append(
                Outage(
                    node, True, len(node_devices), sum(device["missing"] for device in node_devices)
                )
            )
        else:
            outages += [
                Outage(device["name"], False, 1, device["missing"]) for device in unavailable
            ]
    return outages


def headline(ring: dict[str, Any]) -> str:
    """Return a one-sentence summary of the ring's replication state."""
    change, missing, total = ring["change"], ring["missing"], f"{ring['partitions']:,}"
    unavailable = find_outages(ring["devices"])
    if ring["out_of_reach"]:
        return f"{ring['out_of_reach']:,} of {total} partitions are unavailable"
    if missing:
        cause = f": {unavailable[0].name} is offline" if len(unavailable) == 1 else ""
        return f"{missing:,} of {total} partitions are missing a replica{cause}"
    if change is not None:
        count = change["copies_left"]
        verb = (
            "are paused"
            if change["paused"]
            else "are moving back"
            if change["back"]
            else "are moving"
        )
        return f"{count:,} replicas {verb}" if count else "The rebalance is finishing"
    return f"All {total} partitions have their {ring['copies'] or 'full set of'} replicas"


def usage_percent(device: dict[str, Any]) -> float:
    """Return a device's disk usage in percent, or 0 if its size is unknown."""
    size = device["disk_bytes"]
    return 100 * (1 - device["free_bytes"] / size) if size else 0.0

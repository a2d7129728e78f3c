"""Instances, which are servers.

An instance's record holds `reservation`, `launch_index`, `client_token`, `protected`, and `image`
for a volume-backed server. `type` holds the requested instance type and the name of its flavor.
`next_type` is an instance type that takes effect at the next start. `zone` holds a requested
alias and the name of its zone.
"""

from __future__ import annotations

from core.errors import Conflict, NotFound
from core.json_types import JsonObject
from core.timestamps import format_seconds
from ringstack.services.ec2.mapping import ids, records, zones
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import INSTANCE
from ringstack.services.ec2.mapping.resources import COMPUTE_VERSION

TERMINATED_VISIBLE_US = 3600 * 1_000_000
NOVA_RUNNING, NOVA_SHUTDOWN = 1, 4  # Values of `OS-EXT-STS:power_state`.
STATE_CODES = {
    "pending": 0,
    "running": 16,
    "shutting-down": 32,
    "terminated": 48,
    "stopping": 64,
    "stopped": 80,
}
STATES_BY_TASK = {
    "deleting": "shutting-down",
    **dict.fromkeys(("powering-off", "pausing", "suspending", "shelving"), "stopping"),
    **dict.fromkeys(("powering-on", "unpausing", "resuming", "unshelving"), "pending"),
}
STATES_BY_VM_STATE = {
    "building": "pending",
    "deleted": "terminated",
    **dict.fromkeys(("active", "rescued", "resized"), "running"),
}


def state_of(server: JsonObject) -> str:
    """Return the name of a server's EC2 state. A server in ERROR is stopped."""
    vm_state, task = server["OS-EXT-STS:vm_state"], server["OS-EXT-STS:task_state"] or ""
    if vm_state == "resized" and server["OS-EXT-STS:power_state"] == NOVA_SHUTDOWN:
        return "stopped"
    state = STATES_BY_TASK.get(task) or STATES_BY_VM_STATE.get(vm_state, "stopped")
    return "pending" if state == "stopped" and task.startswith(("resize", "reboot")) else state


def state_member(state: str) -> JsonObject:
    """Return EC2's `InstanceState` for the name of a state."""
    return {"Code": STATE_CODES[state], "Name": state}


def type_of(server: JsonObject, record: JsonObject) -> str:
    """Return the requested instance type, or the flavor's name after a resize through Nova."""
    if "next_type" in record and state_of(server) == "stopped":
        return str(record["next_type"])
    flavor_name = server["flavor"]["original_name"]
    return str(record.get("type", {}).get(flavor_name, flavor_name))


async def record_type(cloud: Cloud, uuid: str, instance_type: str, flavor: JsonObject) -> None:
    """Remember the instance type for which a server got a flavor."""
    # The previous name stays valid until a resize has finished.
    previous = (await records.get(cloud, INSTANCE, uuid)).get("type", {})
    names = previous | {flavor["name"]: instance_type}
    await records.update(cloud, INSTANCE, uuid, type=names, next_type=None)


def zone_of(server: JsonObject, record: JsonObject) -> str:
    """Return the requested alias of a server's zone, or else the zone's name."""
    native = server["OS-EXT-AZ:availability_zone"] or ""
    return str(record.get("zone", {}).get(native, native))


async def record_zone(cloud: Cloud, uuid: str, zone: str | None) -> None:
    """Remember a server's requested zone if that name is an alias."""
    if zone and (native := await zones.compute_zone(cloud, zone)) != zone:
        await records.update(cloud, INSTANCE, uuid, zone={native: zone})


async def list_terminated(cloud: Cloud) -> list[JsonObject]:
    """Return the servers that were deleted in the last hour."""
    since = format_seconds(max(0, cloud.service.now_us() - TERMINATED_VISIBLE_US))
    target = f"{INSTANCE.collection}/detail?changes-since={since}&vm_state=deleted"
    return await cloud.list(target, "servers", version="compute 2.83")


async def fetch(cloud: Cloud, instance_id: str) -> JsonObject:
    """Return a server like `resources.fetch`, even if it was recently deleted."""
    uuid = await ids.resolve(cloud, INSTANCE, instance_id)
    try:
        return dict(
            await cloud.get(f"{INSTANCE.collection}/{uuid}", "server", version=COMPUTE_VERSION)
        )
    except NotFound:
        for server in await list_terminated(cloud):
            if server["id"] == uuid:
                return server
    raise INSTANCE.not_found(instance_id)


async def act(
    cloud: Cloud, server: JsonObject, action: str, arguments: object = None
) -> JsonObject:
    """Run a Nova server action, and return the response.

    Raises:
        Conflict: The server's state, its current task or its lock forbids the action.
    """
    path = f"{INSTANCE.collection}/{server['id']}/action"
    try:
        return await cloud.request("POST", path, {action: arguments}, version=COMPUTE_VERSION) or {}
    except Conflict as error:
        raise Conflict("IncorrectInstanceState", error.message) from None


async def ports_of(cloud: Cloud, server_id: str) -> list[str]:
    """Return the UUIDs of a server's ports in device order."""
    path = f"{INSTANCE.collection}/{server_id}/os-interface"
    return [each["port_id"] for each in await cloud.get(path, "interfaceAttachments")]

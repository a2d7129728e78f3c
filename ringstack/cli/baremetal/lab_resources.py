"""The lab's resources in the cloud: its provider network, and the nodes of its machines."""

from __future__ import annotations

import ipaddress
import shlex
from collections.abc import Sequence

from core.errors import Conflict
from core.runtime import command
from networkd.plan import names
from ringstack.baremetal_lab.machines import Machine
from ringstack.cli.api_client import Body, OpenStack, poll_until
from ringstack.cli.cloud.default_resources import free_network, used_networks

NETWORK = "lab"
PHYSICAL_NETWORK = "baremetal-lab"  # Identifies the network, whose name need not be unique.
RESOURCE_CLASS = "lab"
NETWORKING, BAREMETAL = "/network/v2.0", "/baremetal/v1"
TIMEOUT_S = 120.0


async def find_network(api: OpenStack) -> Body | None:
    """Return the lab's network, or None."""
    path = f"{NETWORKING}/networks?provider:physical_network={PHYSICAL_NETWORK}"
    return next(iter((await api.call("GET", path))["networks"]), None)


async def ensure_network(api: OpenStack, host: str, namespace: str) -> Body:
    """Create the lab's network, and return it once its bridge exists in `namespace` on `host`.

    The network is external, so the host has its gateway address and reaches the machines.
    """
    network = await find_network(api)
    if network is None:
        fields = {
            "name": NETWORK,
            "description": "Created by `ringstack baremetal lab start`",
            "router:external": True,
            "provider:network_type": "flat",
            "provider:physical_network": PHYSICAL_NETWORK,
        }
        network = (await api.call("POST", f"{NETWORKING}/networks", {"network": fields}))["network"]
    if not network["subnets"]:
        subnets = (await api.call("GET", f"{NETWORKING}/subnets?ip_version=4"))["subnets"]
        used = [*used_networks(), *(ipaddress.IPv4Network(subnet["cidr"]) for subnet in subnets)]
        subnet = {"name": f"{NETWORK}-subnet", "network_id": network["id"], "ip_version": 4}
        body = {"subnet": {**subnet, "cidr": str(free_network(used))}}
        await api.call("POST", f"{NETWORKING}/subnets", body)

    async def find_agent() -> Body | None:
        agents = (await api.call("GET", f"{NETWORKING}/agents?agent_type=DHCP%20agent"))["agents"]
        return next((agent for agent in agents if agent["host"] == host), None)

    agent = await poll_until(find_agent, "the start of the network agent", TIMEOUT_S)
    path = f"{NETWORKING}/agents/{agent['id']}/dhcp-networks"
    if all(hosted["id"] != network["id"] for hosted in (await api.call("GET", path))["networks"]):
        await api.call("POST", path, {"network_id": network["id"]})

    async def is_connected() -> bool | None:
        gateway = names.machine_veth(namespace, PHYSICAL_NETWORK)
        result = await command.run("ip", "-4", "-brief", "address", "show", "dev", gateway)
        return True if result.output else None

    await poll_until(is_connected, "connecting the lab's network to this machine", TIMEOUT_S)
    return network


async def find_node(api: OpenStack, machine: Machine) -> Body | None:
    """Return the node that has a machine's MAC address or UUID, or None."""
    ports = (await api.call("GET", f"{BAREMETAL}/ports/detail?address={machine.mac}"))["ports"]
    if ports:
        return await api.call("GET", f"{BAREMETAL}/nodes/{ports[0]['node_uuid']}")
    nodes = (await api.call("GET", f"{BAREMETAL}/nodes/detail"))["nodes"]
    return next((node for node in nodes if node["uuid"] == machine.uuid), None)


def node_fields(machine: Machine, network_id: str) -> Body:
    """Return the body of the request that creates a machine's node."""
    return {
        "name": machine.name,
        "uuid": machine.uuid,
        "driver": machine.model.driver,
        "resource_class": RESOURCE_CLASS,
        "driver_info": {**machine.driver_info(), "provisioning_network": network_id},
        "properties": {"capabilities": f"boot_mode:{machine.model.firmware}"},
    }


def enroll_commands(machine: Machine, network_id: str) -> str:
    """Return the shell commands that have the same effect as `enroll`."""
    fields = node_fields(machine, network_id)
    options = [
        f"openstack baremetal node create --name {machine.name} --uuid {machine.uuid}",
        f"--driver {machine.model.driver} --resource-class {RESOURCE_CLASS}",
    ]
    for option, field in (("--driver-info", "driver_info"), ("--property", "properties")):
        pairs = (shlex.quote(f"{key}={value}") for key, value in fields[field].items())
        options += (f"{option} {pair}" for pair in pairs)
    port = f"openstack baremetal port create {machine.mac} --node {machine.uuid}"
    return " \\\n    ".join(options) + f"\n{port}"


async def enroll(api: OpenStack, machine: Machine, network_id: str) -> None:
    """Create a machine's node and its port, unless they exist."""
    node = await find_node(api, machine)
    if node is None:
        node = await api.call("POST", f"{BAREMETAL}/nodes", node_fields(machine, network_id))
    if not (await api.call("GET", f"{BAREMETAL}/nodes/{node['uuid']}/ports"))["ports"]:
        port = {"address": machine.mac, "node_uuid": node["uuid"]}
        await api.call("POST", f"{BAREMETAL}/ports", port)


async def check_unused(api: OpenStack, machines: Sequence[Machine]) -> None:
    """Raise Conflict if a server, a protected node or a foreign port depends on the lab."""
    macs = {machine.mac for machine in machines}
    for machine in machines:
        if (node := await find_node(api, machine)) and node["protected"]:
            text = f"run `openstack baremetal node unset --protected {node['uuid']}` first"
            raise Conflict("LabInUse", f"the node of {machine.name} is protected: {text}")
    if network := await find_network(api):
        path = f"{NETWORKING}/ports?network_id={network['id']}"
        for port in (await api.call("GET", path))["ports"]:
            owner = port["device_owner"]
            if owner.startswith("compute:"):
                remedy = f"`openstack server delete {port['device_id']}`"
            elif owner != "network:dhcp" and port["mac_address"] not in macs:
                remedy = f"`openstack port delete {port['id']}`"
            else:
                continue
            raise Conflict("LabInUse", f"the lab's network is in use: run {remedy} first")


async def delete_all(api: OpenStack, machines: Sequence[Machine]) -> None:
    """Delete the machines' nodes in any state, and then the network."""
    for machine in machines:
        if node := await find_node(api, machine):
            await _delete_node(api, node["uuid"])
    if network := await find_network(api):
        path = f"{NETWORKING}/ports?network_id={network['id']}"
        for port in (await api.call("GET", path))["ports"]:
            if port["device_owner"] != "network:dhcp":
                await api.call("DELETE", f"{NETWORKING}/ports/{port['id']}")
        await api.call("DELETE", f"{NETWORKING}/networks/{network['id']}")


async def _delete_node(api: OpenStack, node_id: str) -> None:
    path = f"{BAREMETAL}/nodes/{node_id}"

    async def attempt() -> bool | None:
        if (await api.call("GET", path))["reservation"]:
            return None
        await api.call("PUT", f"{path}/maintenance", {"reason": "The lab is being deleted."})
        await api.call("DELETE", path)
        return True

    await poll_until(attempt, f"the running operation of node {node_id}", TIMEOUT_S)

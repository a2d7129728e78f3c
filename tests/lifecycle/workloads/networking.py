"""Workloads of the networking service and the load balancers."""

from __future__ import annotations

import socket
import subprocess
from typing import Any

import pytest

from tests.lifecycle.clients import TIMEOUT_S
from tests.lifecycle.lab import PUBLIC_GATEWAY
from tests.lifecycle.tenant import State, Tenant
from tests.lifecycle.waiting import until
from tests.lifecycle.workloads.access import HOST_NAME

NETWORK, BALANCERS = "/network/v2.0", "/load-balancer/v2/lbaas"
CIDR, SERVER_ADDRESS = "10.20.0.0/24", "10.20.0.50"


def _create(tenant: Tenant, kind: str, **fields: Any) -> str:
    collection = f"{NETWORK}/{kind.replace('_', '-')}s"
    return tenant.create(collection, kind, description=f"The shop's {kind}", **fields)


def create_floating_ip(tenant: Tenant, port_id: str) -> str:
    """Give a port a floating IP, and return the address."""
    public_id = tenant.api.id_of(f"{NETWORK}/networks", "public")
    floating_id = _create(tenant, "floatingip", floating_network_id=public_id, port_id=port_id)
    return str(tenant.api.show(f"{NETWORK}/floatingips/{floating_id}")["floating_ip_address"])


def create_network(tenant: Tenant) -> State:
    """Create a routed network, and a port that accepts SSH from anywhere and HTTP from inside."""
    network_id = _create(tenant, "network", name="shop")
    subnet_id = _create(tenant, "subnet", network_id=network_id, cidr=CIDR, ip_version=4)
    gateway = {"network_id": tenant.api.id_of(f"{NETWORK}/networks", "public")}
    router_id = _create(tenant, "router", name="shop", external_gateway_info=gateway)
    interfaces = f"{NETWORK}/routers/{router_id}/add_router_interface"
    tenant.api.call("PUT", interfaces, {"subnet_id": subnet_id})
    group_id = _create(tenant, "security_group", name="web")
    rule = {"security_group_id": group_id, "direction": "ingress", "protocol": "tcp"}
    for port, source in ((22, "0.0.0.0/0"), (80, CIDR)):
        ports = {"port_range_min": port, "port_range_max": port}
        _create(tenant, "security_group_rule", remote_ip_prefix=source, **ports, **rule)
    fixed_ips = [{"subnet_id": subnet_id, "ip_address": SERVER_ADDRESS}]
    port_id = _create(
        tenant, "port", network_id=network_id, fixed_ips=fixed_ips, security_groups=[group_id]
    )
    return {"network": network_id, "subnet": subnet_id, "port": port_id}


def verify_network(tenant: Tenant, state: State) -> None:
    """Use DNS and the router from the server. The security group drops HTTP from outside."""
    address = tenant.state_of("compute-api")["address"]
    script = f"ping -c 1 {PUBLIC_GATEWAY}; nslookup -type=A web.openstacklocal"
    assert SERVER_ADDRESS in tenant.ssh(address, script)
    tenant.api.wait_for(f"{NETWORK}/ports/{state['port']}", "ACTIVE")
    with pytest.raises(TimeoutError):
        socket.create_connection((address, 80), timeout=3).close()


def create_balancer(tenant: Tenant) -> State:
    """Create a load balancer that terminates HTTPS in front of the project's server."""
    pool = {
        "name": "web",
        "protocol": "HTTP",
        "lb_algorithm": "ROUND_ROBIN",
        "members": [{"address": SERVER_ADDRESS, "protocol_port": 80}],
        "healthmonitor": {"type": "HTTP", "delay": 5, "timeout": 4, "max_retries": 1},
    }
    listener = {
        "protocol": "TERMINATED_HTTPS",
        "protocol_port": 443,
        "default_tls_container_ref": tenant.state_of("key-manager")["url"],
        "default_pool": pool,
    }
    fields = {"name": "shop", "vip_subnet_id": tenant.state_of("network")["subnet"]}
    collection = f"{BALANCERS}/loadbalancers"
    path = (
        f"{collection}/{tenant.create(collection, 'loadbalancer', listeners=[listener], **fields)}"
    )
    balancer = tenant.api.wait_for(path, "ACTIVE", "provisioning_status")
    return {
        "path": path,
        "listener": f"{BALANCERS}/listeners/{balancer['listeners'][0]['id']}",
        "address": create_floating_ip(tenant, balancer["vip_port_id"]),
    }


def verify_balancer(tenant: Tenant, state: State) -> None:
    """Fetch the server's page through the floating IP, and then reconfigure the listener."""
    ca_file = tenant.directory / "shop.crt"
    ca_file.write_text(tenant.state_of("key-manager")["certificate"].chain)
    curl = [
        *("curl", "--silent", "--max-time", "10", "--cacert", str(ca_file)),
        *("--resolve", f"{HOST_NAME}:443:{state['address']}", f"https://{HOST_NAME}/"),
    ]

    def serves_page() -> bool:
        return subprocess.run(curl, capture_output=True, check=False).stdout == b"web\n"

    tenant.ssh(tenant.state_of("compute-api")["address"], "true")
    until(serves_page, "the page behind the load balancer", TIMEOUT_S)
    timeout_ms = tenant.api.show(state["listener"])["timeout_client_data"] + 1
    tenant.api.call("PUT", state["listener"], {"listener": {"timeout_client_data": timeout_ms}})
    tenant.api.wait_for(state["path"], "ACTIVE", "provisioning_status")

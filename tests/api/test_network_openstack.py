"""Networking tests with openstacksdk and real processes.

They cover a typical workflow, concurrent requests and an API crash.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import openstack
import pytest
from keystoneauth1.exceptions import ClientException
from openstack.connection import Connection
from openstack.exceptions import ConflictException, HttpException, SDKException

from tests.support import load_clock
from tests.support.labs.network_host import ReportingHost
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
TIMEOUT_S = 30.0


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud for this module, with a host that reports the desired state as applied."""
    running = RunningCloud(tmp_path_factory.mktemp("networks") / "data")
    running.up()
    with ReportingHost(running.data, running.env["OS_AUTH_URL"]):
        yield running
    running.end()


@pytest.fixture
def sdk(cloud: RunningCloud) -> Iterator[Connection]:
    """An openstacksdk connection as the administrator."""
    env = cloud.env
    connection = openstack.connect(
        auth_url=env["OS_AUTH_URL"],
        username=env["OS_USERNAME"],
        password=env["OS_PASSWORD"],
        project_name=env["OS_PROJECT_NAME"],
        user_domain_id="default",
        project_domain_id="default",
        region_name=env["OS_REGION_NAME"],
        load_yaml_config=False,
        load_envvars=False,
    )
    yield connection
    connection.close()


def wait_until(probe: Any, expected: Any) -> None:
    """Poll until `probe` returns `expected`."""
    deadline = load_clock.now_s() + TIMEOUT_S
    while probe() != expected:
        assert load_clock.now_s() < deadline, probe()
        time.sleep(0.1)


@pytest.mark.long
def test_network_router_and_floating_ip_workflow(sdk: Connection) -> None:
    """Networks, a router with a gateway, a port and a floating IP are created and deleted."""
    net = sdk.network
    external = net.create_network(
        name="outside",
        is_router_external=True,
        provider_network_type="flat",
        provider_physical_network="day",
    )
    net.create_subnet(
        network_id=external.id, cidr="203.0.113.0/24", ip_version=4, is_dhcp_enabled=False
    )
    inner = net.create_network(name="inner")
    subnet = net.create_subnet(network_id=inner.id, cidr="10.0.0.0/24", ip_version=4)
    router = net.create_router(name="r", external_gateway_info={"network_id": external.id})
    net.add_interface_to_router(router, subnet_id=subnet.id)
    port = net.create_port(
        network_id=inner.id, binding_host_id="host1", device_owner="compute:nova", device_id="x"
    )
    assert port.binding_vif_type == "tap"
    wait_until(lambda: net.get_port(port.id).status, "ACTIVE")
    floating_ip = net.create_ip(floating_network_id=external.id, port_id=port.id)
    wait_until(lambda: net.get_ip(floating_ip.id).status, "ACTIVE")
    dhcp_port = next(iter(net.ports(network_id=inner.id, device_owner="network:dhcp")))
    assert dhcp_port.binding_host_id == "host1"
    with pytest.raises(ConflictException):
        net.delete_network(inner, ignore_missing=False)
    with pytest.raises(ConflictException):
        net.update_router(router, external_gateway_info={})
    net.delete_ip(floating_ip)
    net.delete_port(port)
    net.remove_interface_from_router(router, subnet_id=subnet.id)
    net.delete_router(router)
    net.delete_network(inner)
    net.delete_network(external)
    assert [network.name for network in net.networks(name="inner")] == []


@pytest.mark.long
def test_concurrent_ports_get_unique_addresses(sdk: Connection, cloud: RunningCloud) -> None:
    """Clients create ports while the API is killed. No address is duplicated or lost."""
    net = sdk.network
    network = net.create_network(name="race")
    net.create_subnet(network_id=network.id, cidr="10.7.0.0/26", ip_version=4)

    def create_port(number: int) -> str | None:
        if number == 12:
            os.kill(cloud.pid("apid"), signal.SIGKILL)
        for _ in range(100):
            try:
                return str(net.create_port(network_id=network.id).fixed_ips[0]["ip_address"])
            except HttpException as error:
                if error.status_code == 409:
                    return None
                time.sleep(0.1)
            except (SDKException, ClientException):
                time.sleep(0.1)
        pytest.fail("the service does not come back")

    with ThreadPoolExecutor(4) as pool:
        returned = [address for address in pool.map(create_port, range(30)) if address is not None]
    allocated = [port.fixed_ips[0]["ip_address"] for port in net.ports(network_id=network.id)]
    assert len(set(allocated)) == len(allocated)
    assert set(returned) <= set(allocated)
    assert len(returned) == 30

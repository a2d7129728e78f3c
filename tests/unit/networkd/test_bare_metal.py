"""Bare-metal ports, their dnsmasq configuration and the boot relay."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from typing import Any

import pytest

from core.errors import NotFound
from core.http.client import Reply
from core.rpc.service_client import ServiceLink
from networkd.agent import boot_relay
from networkd.contract import tap_name
from networkd.plan.host_config import HostConfig
from networkd.plan.metadata_ports import MetadataPorts
from networkd.plan.names import bridge_veth
from networkd.plan.state import plan
from tests.support.network_ports import in_transaction
from tests.support.services.network_harness import NetworkHarness

MAC = "52:54:00:77:00:01"
FLAT: dict[str, Any] = {"provider:network_type": "flat", "provider:physical_network": "metal"}


def _flat_network(harness: NetworkHarness) -> Any:
    harness.host("node1")
    network = harness.create("network", who="admin", name="metal", shared=True, **FLAT)
    harness.create(
        "subnet", who="admin", network_id=network["id"], cidr="10.77.0.0/24", ip_version=4
    )
    return in_transaction(harness, lambda api, db, _: api.machines.flat_network(db, "metal"))


def test_a_machine_gets_dhcp_and_boot_options_but_no_tap(harness: NetworkHarness) -> None:
    network = _flat_network(harness)
    port_id = in_transaction(harness, lambda api, db, _: api.machines.create(db, network, "n", MAC))
    state = harness.state("node1")
    planned = plan(state, HostConfig("rs-12345678"))
    assert not planned.faults
    assert tap_name(port_id) not in planned.spaces["rs-12345678"].links
    assert port_id in planned.ports
    service, (listener,) = planned.services[network["id"]], planned.listeners.values()
    assert MAC in service.files["hosts"]
    (address,) = listener.boot_addresses
    config = "\n".join(service.config)
    assert f"tag:ipxe,http://{address}/boot.ipxe" in config
    assert f"tag:!ipxe,tag:arch0,undionly.kpxe,,{address}" in config
    index, machine = (
        MetadataPorts(state),
        harness.show("port", port_id)["fixed_ips"][0]["ip_address"],
    )
    assert index.machines == {(network["id"], machine): port_id}
    assert index.owner(network["id"], machine) is None
    in_transaction(harness, lambda api, db, _: api.machines.delete(db, port_id))
    assert not harness.list("port", who="admin")


def test_a_project_cannot_rename_its_flat_network_to_provisioning(harness: NetworkHarness) -> None:
    owner = harness.identity("demo").project_id
    network_id = harness.create("network", who="admin", project_id=owner, **FLAT)["id"]
    assert harness.update("network", network_id, name="other").status == 200
    assert harness.update("network", network_id, name="provisioning").status == 400
    assert harness.update("network", network_id, who="admin", name="provisioning").status == 200


def _bound_port(harness: NetworkHarness, network_id: str) -> Any:
    binding: dict[str, Any] = {"binding:host_id": "node1", "device_owner": "compute:nova"}
    return harness.create("port", who="admin", network_id=network_id, device_id="server", **binding)


def test_a_projects_unbound_port_does_not_enable_network_boot(harness: NetworkHarness) -> None:
    network_id = _flat_network(harness)["id"]
    _bound_port(harness, network_id)
    vnic_type: dict[str, Any] = {"binding:vnic_type": "baremetal"}
    harness.create("port", network_id=network_id, **vnic_type)
    planned = plan(harness.state("node1"), HostConfig("rs-12345678"))
    assert "enable-tftp" not in planned.services[network_id].config
    assert not any(listener.boot_addresses for listener in planned.listeners.values())


def test_a_machine_cannot_request_metadata_from_a_guests_address(harness: NetworkHarness) -> None:
    address = _bound_port(harness, _flat_network(harness)["id"])["fixed_ips"][0]["ip_address"]
    planned = plan(harness.state("node1"), HostConfig("rs-12345678"))
    (dhcp_port_id,) = planned.listeners
    rule = (
        f'oifname "{bridge_veth(dhcp_port_id)}" iifname != "tap*" ip daddr 169.254.169.254/32 '
        f"ip saddr {address}/32 drop"
    )
    assert any(rule in table.text for table in planned.spaces["rs-12345678"].tables)


def test_a_vif_has_the_mac_of_the_machine_only_while_bound(harness: NetworkHarness) -> None:
    vif = harness.create("port", network_id=_flat_network(harness)["id"])["id"]
    in_transaction(harness, lambda api, db, me: api.machines.authorize(db, me, vif))
    for _ in range(2):
        in_transaction(harness, lambda api, db, _: api.machines.bind(db, vif, "n", MAC))
    bound = harness.show("port", vif)
    assert (bound["mac_address"], bound["binding:vnic_type"]) == (MAC, "baremetal")
    assert harness.update("port", vif, **{"binding:vnic_type": "normal"}).status == 409
    in_transaction(harness, lambda api, db, _: api.machines.unbind(db, vif))
    unbound = harness.show("port", vif)
    assert unbound["mac_address"] != MAC
    assert (unbound["device_id"], unbound["fixed_ips"]) == ("", bound["fixed_ips"])


def test_the_port_of_another_project_cannot_become_a_vif(harness: NetworkHarness) -> None:
    vif = harness.create("port", network_id=harness.network()[0]["id"])["id"]
    with pytest.raises(NotFound):
        in_transaction(harness, lambda api, db, me: api.machines.authorize(db, me, vif), "other")


class StubApi(ServiceLink):
    """A boot server with one image, and the address of a block daemon."""

    IMAGE = bytes(range(256)) * 20_000

    def __init__(self, nbd_port: int) -> None:
        self.nbd_port = nbd_port
        self.calls: list[tuple[str, str]] = []

    async def call(self, method: str, path: str, body: Any = None, **options: Any) -> Reply:
        if path.endswith("/nbd"):
            return Reply(200, {}, json.dumps(["127.0.0.1", self.nbd_port]).encode())
        self.calls.append((path, options["headers"]["X-Boot-Token"]))
        first, last = map(int, options["headers"]["Range"].removeprefix("bytes=").split("-"))
        headers = {"content-range": f"bytes {first}-{last}/{len(self.IMAGE)}"}
        return Reply(206, headers, self.IMAGE[first : last + 1])


async def _exchange(listener: socket.socket, data: bytes, source: str = "127.0.0.1") -> bytes:
    reader, writer = await asyncio.open_connection(*listener.getsockname(), local_addr=(source, 0))
    with contextlib.closing(writer), contextlib.suppress(ConnectionResetError):
        writer.write(data)
        return await reader.read()
    return b""


def test_the_relay_streams_ranges_and_nbd_for_known_addresses_only() -> None:
    async def daemon(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((await reader.readexactly(3)).upper())
        writer.close()

    def get(path: str) -> bytes:
        return f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n".encode()

    async def scenario() -> None:
        http, nbd = (socket.create_server(("127.0.0.1", 0)) for _ in range(2))
        async with await asyncio.start_server(daemon, "127.0.0.1", 0) as server:
            api = StubApi(server.sockets[0].getsockname()[1])
            async with boot_relay.BootRelay(api).serve(http, nbd, {"127.0.0.1": "p"}.get):
                assert (await _exchange(http, get("/secret/image"))).endswith(api.IMAGE)
                for path in ("/secret/nbd", "/../../identity", "/a/b/c"):
                    assert b" 404 " in await _exchange(http, get(path))
                assert b" 404 " in await _exchange(http, get("/boot.ipxe"), "127.0.0.2")
                assert api.calls == [("/baremetal-boot/ports/p/image", "secret")] * 3
                assert await _exchange(nbd, b"nbd") == b"NBD"
                assert await _exchange(nbd, b"nbd", "127.0.0.2") == b""

    asyncio.run(asyncio.wait_for(scenario(), 30))

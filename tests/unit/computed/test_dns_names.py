"""A server's ports carry its host name, which the network's DNS server publishes."""

from __future__ import annotations

from typing import Any

import pytest

from computed.db import servers
from core.sql import rows
from tests.support.compute_harness import IMAGE, NETWORK, ComputeHarness

NEUTRON: dict[str, Any] = {"prefix": "/network/v2.0"}


def ports_of(site: ComputeHarness, server_id: str) -> list[dict[str, Any]]:
    return list(site.call("GET", f"/ports?device_id={server_id}", **NEUTRON).body["ports"])


def create_port(site: ComputeHarness, dns_name: str) -> str:
    body = {"port": {"network_id": NETWORK, "dns_name": dns_name}}
    return str(site.call("POST", "/ports", body, **NEUTRON).body["port"]["id"])


def test_ports_follow_the_host_name_unless_their_owner_renamed_them(small: ComputeHarness) -> None:
    def names() -> list[str]:
        return sorted(port["dns_name"] for port in ports_of(small, server_id))

    own_port = create_port(small, "")
    server_id = small.boot(name="Web 1", networks=[{"uuid": NETWORK}, {"port": own_port}])["id"]
    assignments = [port["dns_assignment"][0] for port in ports_of(small, server_id)]
    expected = ("web-1", "web-1.openstacklocal.")
    assert [(entry["hostname"], entry["fqdn"]) for entry in assignments] == [expected] * 2
    small.call("PUT", f"/servers/{server_id}", {"server": {"hostname": "WWW"}})
    assert names() == ["www", "www"]
    small.call("PUT", f"/ports/{own_port}", {"port": {"dns_name": "alias"}}, **NEUTRON)
    small.act(server_id, "rebuild", {"imageRef": IMAGE, "hostname": "rebuilt"})
    small.act(server_id, "shelve")
    small.act(server_id, "unshelve")
    assert (small.status(server_id), names()) == ("ACTIVE", ["alias", "rebuilt"])
    small.call("DELETE", f"/servers/{server_id}/os-interface/{own_port}")
    small.run_until_idle()
    assert small.call("GET", f"/ports/{own_port}", **NEUTRON).body["port"]["dns_name"] == ""


def test_a_port_with_another_name_is_rejected(small: ComputeHarness) -> None:
    port_id = create_port(small, "db")
    server = {"name": "web", "flavorRef": "1", "imageRef": IMAGE, "networks": [{"port": port_id}]}
    reply = small.call("POST", "/servers", {"server": server})
    assert (reply.status, "dns_name" in reply.body["badRequest"]["message"]) == (400, True)
    attachment = {"interfaceAttachment": {"port_id": port_id}}
    for name, status in (("web", 400), ("db", 200)):
        path = f"/servers/{small.boot(name=name)['id']}/os-interface"
        assert small.call("POST", path, attachment).status == status
    invalid = server | {"networks": "none", "hostname": "empty..label"}
    assert small.call("POST", "/servers", {"server": invalid}).status == 400


@pytest.mark.parametrize("hostname", ["a..b", "a-.b", "x" * 64], ids=["empty", "hyphen", "long"])
def test_invalid_host_names_from_older_releases_are_not_published(
    small: ComputeHarness, hostname: str
) -> None:
    server_id = small.boot(networks="none")["id"]
    small.volumes.do(lambda db: rows.update(db, servers.TABLE, server_id, {"hostname": hostname}))
    for attachment in ({"port_id": create_port(small, "")}, {"net_id": NETWORK}):
        body = {"interfaceAttachment": attachment}
        assert small.call("POST", f"/servers/{server_id}/os-interface", body).status == 200
        small.run_until_idle()
    assert [port["dns_name"] for port in ports_of(small, server_id)] == ["", ""]

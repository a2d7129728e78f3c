"""A server's ports carry its host name, which the network's DNS server publishes."""

from __future__ import annotations

from typing import Any

import pytest

from computed.db import servers
from core.sql import rows
from tests.support.services.compute_harness import IMAGE, NETWORK, ComputeHarness

NEUTRON: dict[str, Any] = {"prefix": "/network/v2.0"}


def ports_of(harness: ComputeHarness, server_id: str) -> list[dict[str, Any]]:
    return list(harness.call("GET", f"/ports?device_id={server_id}", **NEUTRON).body["ports"])


def create_port(harness: ComputeHarness, dns_name: str) -> str:
    body = {"port": {"network_id": NETWORK, "dns_name": dns_name}}
    return str(harness.call("POST", "/ports", body, **NEUTRON).body["port"]["id"])


def test_ports_follow_the_host_name_unless_their_owner_renamed_them(
    sqlite_harness: ComputeHarness,
) -> None:
    def names() -> list[str]:
        return sorted(port["dns_name"] for port in ports_of(sqlite_harness, server_id))

    own_port = create_port(sqlite_harness, "")
    server_id = sqlite_harness.boot(name="Web 1", networks=[{"uuid": NETWORK}, {"port": own_port}])[
        "id"
    ]
    assignments = [port["dns_assignment"][0] for port in ports_of(sqlite_harness, server_id)]
    expected = ("web-1", "web-1.openstacklocal.")
    assert [(entry["hostname"], entry["fqdn"]) for entry in assignments] == [expected] * 2
    sqlite_harness.call("PUT", f"/servers/{server_id}", {"server": {"hostname": "WWW"}})
    assert names() == ["www", "www"]
    sqlite_harness.call("PUT", f"/ports/{own_port}", {"port": {"dns_name": "alias"}}, **NEUTRON)
    sqlite_harness.act(server_id, "rebuild", {"imageRef": IMAGE, "hostname": "rebuilt"})
    sqlite_harness.act(server_id, "shelve")
    sqlite_harness.act(server_id, "unshelve")
    assert (sqlite_harness.status(server_id), names()) == ("ACTIVE", ["alias", "rebuilt"])
    sqlite_harness.call("DELETE", f"/servers/{server_id}/os-interface/{own_port}")
    sqlite_harness.run_until_idle()
    assert (
        sqlite_harness.call("GET", f"/ports/{own_port}", **NEUTRON).body["port"]["dns_name"] == ""
    )


def test_a_port_with_another_name_is_rejected(sqlite_harness: ComputeHarness) -> None:
    port_id = create_port(sqlite_harness, "db")
    server = {"name": "web", "flavorRef": "1", "imageRef": IMAGE, "networks": [{"port": port_id}]}
    reply = sqlite_harness.call("POST", "/servers", {"server": server})
    assert (reply.status, "dns_name" in reply.body["badRequest"]["message"]) == (400, True)
    attachment = {"interfaceAttachment": {"port_id": port_id}}
    for name, status in (("web", 400), ("db", 200)):
        path = f"/servers/{sqlite_harness.boot(name=name)['id']}/os-interface"
        assert sqlite_harness.call("POST", path, attachment).status == status
    invalid = server | {"networks": "none", "hostname": "empty..label"}
    assert sqlite_harness.call("POST", "/servers", {"server": invalid}).status == 400


@pytest.mark.parametrize("hostname", ["a..b", "a-.b", "x" * 64], ids=["empty", "hyphen", "long"])
def test_invalid_host_names_from_older_releases_are_not_published(
    sqlite_harness: ComputeHarness, hostname: str
) -> None:
    server_id = sqlite_harness.boot(networks="none")["id"]
    sqlite_harness.volumes.transact(
        lambda db: rows.update(db, servers.TABLE, server_id, {"hostname": hostname})
    )
    for attachment in ({"port_id": create_port(sqlite_harness, "")}, {"net_id": NETWORK}):
        body = {"interfaceAttachment": attachment}
        assert sqlite_harness.call("POST", f"/servers/{server_id}/os-interface", body).status == 200
        sqlite_harness.run_until_idle()
    assert [port["dns_name"] for port in ports_of(sqlite_harness, server_id)] == ["", ""]

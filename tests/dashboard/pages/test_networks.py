"""Tests of the network, router, floating IP, security group and backup pages.

They run on an in-process control plane.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from core.errors import Refused
from ringstack.dashboard.pages.network.security_groups import (
    describe_remote,
    describe_rule,
    rule_from_form,
)
from tests.support.databases import recorded_statements
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

API_CALLS_MAX = 6
PROJECT = "a" * 32


class Cloud:
    """A project with a server on a private network that has an external gateway."""

    def __init__(self, harness: ConsoleHarness) -> None:
        self.harness, self.admin = harness, ConsoleUser(harness)
        external = self.create("network", name="world", **{"router:external": True})
        self.create(
            "subnet", network_id=external, ip_version=4, cidr="192.0.2.0/24", enable_dhcp=False
        )
        router_choice = f"new:{external}"
        self.admin.post("/console/networks", name="own", range="10.0.7.0/24", way=router_choice)
        map_path = "/console/networks/map"
        [network_href] = self.admin.get(map_path).values("//tr[@class='network']//a/@href")
        self.own = network_href.rpartition("/")[2]
        image = {"name": "i", "disk_format": "raw", "container_format": "bare"}
        image_id = harness.call_api(self.admin, "POST", "/image/v2/images", image).body["id"]
        self.admin.put(f"/console/image/{image_id}/file", bytes(512))
        flavor = {"flavor": {"name": "tiny", "ram": 64, "vcpus": 1, "disk": 1}}
        flavor_id = harness.call_api(self.admin, "POST", "/compute/v2.1/flavors", flavor).body[
            "flavor"
        ]["id"]
        fields = {"name": "web", "image": image_id, "flavor": flavor_id, "network": self.own}
        self.server = self.admin.post("/console/servers", **fields).path.rpartition("/")[2]
        # There is no host.
        self.admin.until(f"/console/server/{self.server}", "failed to start")
        device = {"device_id": self.server, "device_owner": "compute:nova"}
        self.port = self.create("port", network_id=self.own, **device)

    def create(self, kind: str, **attributes: Any) -> str:
        """Create a network resource directly through the API, and return its ID."""
        reply = self.harness.call_api(
            self.admin, "POST", f"/network/v2.0/{kind}s", {kind: attributes}
        )
        assert reply.status == 201, reply
        return str(reply.body[kind]["id"])


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("networks"))
    yield Cloud(harness)
    harness.close()


def test_topology_links_to_everything_it_shows(cloud: Cloud) -> None:
    """The drawing has an external network, a router, a private network and a server."""
    page = cloud.admin.get("/console/networks/map")
    assert len(cloud.harness.calls) <= API_CALLS_MAX
    assert page.values("//tbody/tr/@class") == ["outside", "network", "router", "server"]
    assert "web server 10.0.7." in page.main
    for link in page.values("//tbody//a/@href"):
        assert cloud.admin.get(link).status == 200
        assert len(cloud.harness.calls) <= API_CALLS_MAX


def test_markup_in_names_is_escaped(cloud: Cloud) -> None:
    """`check_page` inspects each of these pages."""
    name = '"><img src=x onerror=alert(1)>{{7*7}}'
    admin = cloud.admin
    cloud.create("network", name=name)
    admin.post("/console/images", name=name, format="raw")
    admin.post("/console/security-groups", name=name)
    admin.post("/console/people", name=name, role="member")
    admin.post("/console/projects", name=name)
    for section in ("networks", "networks/map", "images", "security-groups", "people", "projects"):
        page = admin.get(f"/console/{section}")
        [link, *_] = page.values(f"//a[@title='{name}']/@href") or page.values(
            "//a[contains(., '7*7')]/@href"
        )
        assert "7*7" in admin.get(link).main
    admin.post(
        "/console/networks/delete",
        network=admin.get("/console/networks").values("//tr[contains(., '7*7')]//input/@value"),
        sure="yes",
    )


def test_router_interface_can_be_added_and_removed(cloud: Cloud) -> None:
    cloud.admin.post("/console/networks", name="more", range="10.0.8.0/24", way="")
    links = cloud.admin.get("/console/networks/map").values("//tr[@class='router']//a/@href")
    page = cloud.admin.get(links[0])
    [subnet] = page.values("//option[contains(., '10.0.8.0')]/@value")
    joined = cloud.admin.post(f"{links[0]}/join", subnet=subnet)
    [port] = joined.values("//tr[contains(., '10.0.8.1')]//input/@value")
    assert "10.0.8.1" not in cloud.admin.post(f"{links[0]}/leave", port=[port], sure="yes").values(
        "//td/text()"
    )
    rejected = cloud.admin.post(f"{links[0]}/delete", sure="yes")
    assert rejected.values("//p[@role='alert']")


def test_floating_ip_lifecycle(cloud: Cloud) -> None:
    """Covers allocate, attach, detach and release.

    Compute reports a server's ports, and has none for a server without a host.
    """
    form = cloud.admin.get("/console/addresses")
    assert len(cloud.harness.calls) <= API_CALLS_MAX
    [network] = form.values("//select[@name='network']/option/@value")
    rejected = cloud.admin.post("/console/addresses", network=network, server=cloud.server)
    assert "no network yet" in rejected.values("//p[@role='alert']/text()")[0]
    page = cloud.admin.post("/console/addresses", network=network)
    [address] = page.values("//input[@name='address']/@value")
    assert "floating IP 192.0.2." in cloud.admin.get(f"/console/network/{network}").main
    association = {"floatingip": {"port_id": cloud.port}}
    path = f"/network/v2.0/floatingips/{address}"
    assert cloud.harness.call_api(cloud.admin, "PUT", path, association).status == 200
    assert cloud.admin.get("/console/addresses").values("//tbody//a/text()") == ["web"]
    assert "Disassociate 192.0.2." in cloud.admin.post(f"/console/address/{address}").main
    assert (
        cloud.admin.post(f"/console/address/{address}", sure="yes").values("//tbody//a/text()")
        == []
    )
    confirmation = cloud.admin.post("/console/addresses/delete", address=[address])
    assert "Release this floating IP permanently? 192.0.2." in confirmation.main
    remaining = cloud.admin.post("/console/addresses/delete", address=[address], sure="yes")
    assert "No floating IPs" in remaining.main


def test_security_group_rules_can_be_managed(cloud: Cloud) -> None:
    """Rules are added by name or port range, and service errors appear next to the form."""
    group_path = cloud.admin.post("/console/security-groups", name="front").path
    rule = {"kind": "SSH", "port": "", "protocol": "tcp", "source": "range", "range": "10.0.0.0/8"}
    assert "Inbound SSH 10.0.0.0/8" in cloud.admin.post(f"{group_path}/allow", **rule).main
    ports = {**rule, "kind": "other", "port": "8000 - 8080", "source": "group", "range": ""}
    page = cloud.admin.post(f"{group_path}/allow", **ports)
    assert "Inbound TCP 8000 to 8080 servers in front" in page.main
    assert len(cloud.harness.calls) <= API_CALLS_MAX
    rejected = cloud.admin.post(f"{group_path}/allow", **{**rule, "range": "nonsense"})
    assert rejected.values("//p[@role='alert']")
    assert rejected.values("//input[@name='range']/@value") == ["nonsense"]
    [ssh] = page.values("//tr[contains(., 'SSH')]//input/@value")
    assert "rules of front?" in cloud.admin.post(f"{group_path}/forbid", rule=[ssh]).main
    assert "Inbound SSH" in cloud.admin.get(group_path).main
    assert (
        "Inbound SSH" not in cloud.admin.post(f"{group_path}/forbid", rule=[ssh], sure="yes").main
    )
    outbound = cloud.admin.post(f"{group_path}/allow", **rule, direction="egress")
    assert "Outbound SSH 10.0.0.0/8" in outbound.main
    listed = cloud.admin.get("/console/security-groups")
    assert "front TCP 8000 to 8080 from servers in front" in listed.main
    [default_path] = listed.values("//main//a[normalize-space() = 'default']/@href")
    labels = cloud.admin.get(default_path).values("//input[@name='rule']/@aria-label")
    assert len(set(labels)) == len(labels)
    [group] = listed.values("//tr[contains(., 'front')]//input/@value")
    remaining = cloud.admin.post("/console/security-groups/delete", group=[group], sure="yes")
    assert "front" not in remaining.main


def test_backup_is_restored_to_new_volume(cloud: Cloud) -> None:
    assert "There are no volumes to back up" in cloud.admin.get("/console/backups").main
    cloud.admin.post("/console/volumes", name="data", size="1")
    page = cloud.admin.until("/console/volumes", "data available")
    [volume] = page.values("//input[@name='volume']/@value")
    cloud.admin.post("/console/backups", volume=volume, name="monday")
    page = cloud.admin.until("/console/backups", "Create volume")
    assert len(cloud.harness.calls) <= API_CALLS_MAX
    [backup] = page.values("//input[@name='backup']/@value")
    cloud.admin.post(f"/console/backup/{backup}/restore", name="monday restored")
    cloud.admin.until("/console/volumes", "monday restored available")
    cloud.admin.until("/console/backups", "Create volume")
    cloud.admin.post("/console/backups/delete", backup=[backup], sure="yes")
    cloud.admin.until("/console/backups", "No backups")


def test_rules_are_described_in_words() -> None:
    """Well-known services use their common names."""

    def rule(protocol: str | None, first: int | None = None, last: int | None = None) -> Any:
        return {"protocol": protocol, "port_range_min": first, "port_range_max": last}

    cases = [("tcp", 22, 22), ("tcp", 22, 23), ("udp", 53, 53), ("udp",), ("icmp",), (None,)]
    descriptions = ["SSH", "TCP 22 to 23", "UDP 53", "All UDP", "Ping", "All traffic"]
    assert [describe_rule(rule(*case)) for case in cases] == descriptions
    other = {"remote_group_id": "g", "remote_ip_prefix": None, "ethertype": "IPv4"}
    assert describe_remote(other, {}) == "servers in another group"
    assert describe_remote({**other, "remote_group_id": None}, {}) == "anywhere (IPv4)"


@pytest.mark.parametrize("port", ["", "x", "-80", "1-2-3", "²"])
def test_invalid_port_is_rejected(port: str) -> None:
    form = {"kind": "other", "port": port, "protocol": "tcp", "source": "", "range": ""}
    with pytest.raises(Refused):
        rule_from_form(form, "g")


@pytest.mark.parametrize("kind", ["network", "security-group"])
def test_long_lists_are_paginated_by_100(tmp_path: Path, kind: str) -> None:
    """Rows are sorted by name, and each appears once."""
    with contextlib.closing(ConsoleHarness(tmp_path)) as harness:
        admin, name = ConsoleUser(harness), kind.replace("-", "_")
        limits = {name: -1, "security_group_rule": -1}
        harness.call_api(admin, "PUT", f"/network/v2.0/quotas/{PROJECT}", {"quota": limits})
        names = [f"z{number:03}" for number in range(105)]
        body = {f"{name}s": [{"name": item_name} for item_name in names]}
        assert harness.call_api(admin, "POST", f"/network/v2.0/{kind}s", body).status == 201
        first = admin.get(f"/console/{kind}s")
        [link] = first.values("//a[starts-with(., 'Next ')]/@href")
        last = admin.get(link)
        page_names = [page.values("//tbody//a[@class='name']/text()") for page in (first, last)]
        assert len(page_names[0]) == 100
        assert [
            item_name for one_page in page_names for item_name in one_page if item_name != "default"
        ] == names
        assert "Next " not in last.main


def test_pages_do_not_query_data_they_do_not_show(cloud: Cloud) -> None:
    """Administrators can see all projects' images and networks, which may be many."""
    statements: list[str] = []

    def conditions(path: str, table: str) -> list[str]:
        with recorded_statements() as recorded:
            assert cloud.admin.get(path).status == 200
        statements[:] = [" ".join(sql.split()) for sql, _ in recorded]
        parts = (statement.partition(f" FROM {table} ") for statement in statements)
        return [rest for columns, _, rest in parts if rest and f"{table}.created_us" in columns]

    images = conditions("/console/images", "image_image")
    networks = conditions("/console/addresses", "network_network")
    assert images
    assert all(
        re.search(r"image\.(owner =|visibility =|id IN)", condition) for condition in images
    ), images
    assert any("network.external IN" in condition for condition in networks), networks
    # The page shows only server names.
    assert not any("server.flavor" in statement for statement in statements)
    assert not any(call.endswith("/ports") for call in cloud.harness.calls)

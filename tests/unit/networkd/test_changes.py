"""Tests that hosts are notified of exactly the changes to their desired state."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from core.sql import change_log
from core.sql.database import Database
from networkd.hostsync import hosts
from networkd.hostsync.hosts import HostSnapshot
from networkd.service import Service
from tests.support.servers.postgres import PostgresServer
from tests.support.services.network_harness import NetworkHarness

HOSTS = ("node1", "node2", "node3")


def host_snapshot(harness: NetworkHarness, host: str) -> HostSnapshot:
    """Return a snapshot of the host's current desired state."""

    async def read_snapshot() -> HostSnapshot:
        async with harness.database.read() as db:
            return await hosts.build_snapshot(db, harness.service, host)

    snapshot: HostSnapshot = harness.run(read_snapshot())
    return snapshot


def needs_refresh(harness: NetworkHarness, before: HostSnapshot) -> bool:
    """Return whether a host with this snapshot must reload its desired state."""
    return bool(
        harness.run(harness.service.changes.has_changed(before.number, before.resource_ids))
    )


class Tenant:
    """A tenant that sends random requests, many of which are rejected."""

    def __init__(self, harness: NetworkHarness, seed: int) -> None:
        self._harness = harness
        self._random = random.Random(seed)
        self._made: dict[str, list[str]] = {}
        self._outside = harness.external_network()["id"]
        self._count = 0

    def _one(self, kind: str) -> str:
        return self._random.choice(self._made.get(kind) or ["none"])

    def _flag(self) -> bool:
        return self._random.random() < 0.5

    def _new(self, kind: str, path: str, **attributes: Any) -> None:
        reply = self._harness.admin("POST", f"/{path}", {kind: attributes})
        if reply.status == 201:
            self._made.setdefault(kind, []).append(reply.body[kind]["id"])

    def _put(self, path: str, kind: str = "", **attributes: Any) -> None:
        self._harness.admin("PUT", f"/{path}", {kind: attributes} if kind else attributes)

    def act(self) -> str:
        """Send one random request and return the name of the action."""
        acts: Iterable[Callable[[], None]] = (
            self.network,
            self.subnet,
            self.port,
            self.port,
            self.change_port,
            self.change_port,
            self.change_port,
            self.router,
            self.leg,
            self.leg,
            self.gateway,
            self.floating,
            self.point,
            self.forward,
            self.group,
            self.rule,
            self.addresses,
            self.change_others,
            self.remove,
            self.move_router,
        )
        act = self._random.choice(list(acts))
        act()
        return act.__name__

    def network(self) -> None:
        self._new("network", "networks", name="n")

    def subnet(self) -> None:
        self._count += 1
        common = {"network_id": self._one("network"), "enable_dhcp": self._flag()}
        if self._flag():
            self._new("subnet", "subnets", cidr=f"10.{self._count}.0.0/24", ip_version=4, **common)
            return
        mode = {"ipv6_address_mode": "slaac", "ipv6_ra_mode": "slaac"}
        common = {**common, "enable_dhcp": True, "cidr": f"2001:db8:{self._count:x}::/64"}
        self._new("subnet", "subnets", ip_version=6, **common, **mode)

    def port(self) -> None:
        bound = {"binding:host_id": self._random.choice(HOSTS), "device_owner": "compute:nova"}
        groups = [group_id for group_id in [self._one("security_group")] if group_id != "none"]
        self._new(
            "port",
            "ports",
            network_id=self._one("network"),
            security_groups=groups,
            **(bound if self._flag() else {}),
        )

    def change_port(self) -> None:
        change: dict[str, Any] = self._random.choice(
            [
                {"binding:host_id": self._random.choice(["", *HOSTS])},
                {"admin_state_up": self._flag()},
                {"security_groups": [self._one("security_group")]},
                {
                    "allowed_address_pairs": [
                        {"ip_address": f"192.0.2.{self._random.randrange(99)}"}
                    ]
                },
                {"fixed_ips": []},
                {"dns_name": f"x{self._random.randrange(99)}"},
                {"device_owner": self._random.choice(["compute:nova", ""])},
                {"extra_dhcp_opts": [{"opt_name": "mtu", "opt_value": "1400"}]},
            ]
        )
        self._put(f"ports/{self._one('port')}", "port", **change)

    def router(self) -> None:
        info = {"external_gateway_info": {"network_id": self._outside}} if self._flag() else {}
        self._new("router", "routers", **info)

    def leg(self) -> None:
        verb = "add" if self._flag() else "remove"
        by = {"subnet_id": self._one("subnet")} if self._flag() else {"port_id": self._one("port")}
        self._put(f"routers/{self._one('router')}/{verb}_router_interface", **by)

    def gateway(self) -> None:
        info = {"network_id": self._outside, "enable_snat": self._flag()} if self._flag() else None
        self._put(f"routers/{self._one('router')}", "router", external_gateway_info=info)

    def floating(self) -> None:
        self._new("floatingip", "floatingips", floating_network_id=self._outside)

    def point(self) -> None:
        port = self._one("port") if self._flag() else None
        self._put(f"floatingips/{self._one('floatingip')}", "floatingip", port_id=port)

    def forward(self) -> None:
        path = f"floatingips/{self._one('floatingip')}/port_forwardings"
        ports = {"internal_port": 80, "external_port": self._random.randrange(1000, 2000)}
        port = self._one("port")
        self._new("port_forwarding", path, protocol="tcp", internal_port_id=port, **ports)

    def group(self) -> None:
        self._new("security_group", "security-groups", name="g")

    def rule(self) -> None:
        remote = self._random.choice(
            [
                {"remote_group_id": self._one("security_group")},
                {"remote_address_group_id": self._one("address_group")},
                {"remote_ip_prefix": "192.0.2.0/24"},
            ]
        )
        rule_fields = {"security_group_id": self._one("security_group"), "direction": "ingress"}
        self._new("security_group_rule", "security-group-rules", **rule_fields, **remote)

    def addresses(self) -> None:
        if self._flag():
            self._new("address_group", "address-groups", name="a", addresses=["192.0.2.1/32"])
            return
        verb = "add" if self._flag() else "remove"
        path = f"address-groups/{self._one('address_group')}/{verb}_addresses"
        self._put(path, addresses=[f"192.0.2.{self._random.randrange(9)}/32"])

    def change_others(self) -> None:
        changes: list[tuple[str, str, dict[str, Any]]] = [
            ("network", "networks", {"mtu": self._random.randrange(1300, 1400)}),
            ("subnet", "subnets", {"enable_dhcp": self._flag()}),
            ("subnet", "subnets", {"dns_nameservers": [f"9.9.9.{self._random.randrange(9)}"]}),
            ("router", "routers", {"admin_state_up": self._flag()}),
            ("security_group", "security-groups", {"stateful": self._flag()}),
        ]
        kind, path, change = self._random.choice(changes)
        self._put(f"{path}/{self._one(kind)}", kind, **change)

    def remove(self) -> None:
        kind = self._random.choice(list(self._made) or ["port"])
        path = "security-groups" if kind == "security_group" else f"{kind.replace('_', '-')}s"
        name = self._one(kind)
        if self._harness.admin("DELETE", f"/{path}/{name}").status == 204:
            self._made[kind].remove(name)

    def move_router(self) -> None:
        agents = self._harness.admin("GET", "/agents?agent_type=L3%20agent").body["agents"]
        agent, router = self._random.choice(agents)["id"], self._one("router")
        if self._flag():
            body = {"router_id": router}
            self._harness.admin("POST", f"/agents/{agent}/l3-routers", body)
        else:
            self._harness.admin("DELETE", f"/agents/{agent}/l3-routers/{router}")


def check_random_changes(harness: NetworkHarness, seed: int, count: int) -> None:
    """Assert that each request that changes a host's desired state notifies that host."""
    for host in HOSTS:
        harness.host(host)
    tenant = Tenant(harness, seed)
    for act in (tenant.network, tenant.subnet, tenant.group, tenant.rule, tenant.port) * 4:
        act()
    previous = [host_snapshot(harness, host) for host in HOSTS]
    change_count = 0
    for _ in range(count):
        action = tenant.act()
        now = [host_snapshot(harness, host) for host in HOSTS]
        for before, after in zip(previous, now, strict=True):
            if after.state != before.state:
                change_count += 1
                assert needs_refresh(harness, before), (action, before.state.host)
        previous = now
    assert change_count > count / 5


def test_no_host_misses_a_change(harness: NetworkHarness) -> None:
    """Random tenant requests notify every host whose desired state they change."""
    check_random_changes(harness, 1, 60)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2, 10))
def test_no_host_misses_a_change_in_long_runs(harness: NetworkHarness, seed: int) -> None:
    check_random_changes(harness, seed, 400)


def test_port_turned_router_interface_leaves_groups_on_all_hosts(harness: NetworkHarness) -> None:
    """A host outside the port's network is notified, because it allowed the address."""
    for host in HOSTS:
        harness.host(host)
    (near, _), (far, _) = (harness.network(f"10.{number}.0.0/24") for number in range(2))
    owner_fields = {
        "project_id": harness.identity("demo").project_id,
        "device_owner": "compute:nova",
    }
    harness.create(
        "port", who="admin", network_id=far["id"], **owner_fields, **{"binding:host_id": "node3"}
    )
    port, router = harness.create("port", network_id=near["id"]), harness.create("router")
    before = host_snapshot(harness, "node3")
    harness.admin("PUT", f"/routers/{router['id']}/add_router_interface", {"port_id": port["id"]})
    assert host_snapshot(harness, "node3").state.members != before.state.members
    assert needs_refresh(harness, before)


def test_only_affected_hosts_are_notified(harness: NetworkHarness) -> None:
    """Each change notifies only the hosts that use the resource.

    - A rename notifies no host.
    - A port change notifies the hosts of its network and the hosts that allow its group.
    - A router change notifies the router's host and the hosts of its networks.
    """
    for host in HOSTS:
        harness.host(host)
    nets = [harness.network(f"10.{number}.0.0/24") for number in range(3)]
    group = harness.create("security_group", name="own")["id"]
    for (net, _), host in zip(nets, HOSTS, strict=True):
        harness.create(
            "port",
            who="admin",
            network_id=net["id"],
            project_id=harness.identity("demo").project_id,
            security_groups=[group] if host == "node3" else [],
            device_owner="compute:nova",
            **{"binding:host_id": host},
        )
    snapshots = [host_snapshot(harness, host) for host in HOSTS]

    def notified_hosts() -> list[str]:
        """Return the hosts notified since the previous call."""
        notified = [
            host
            for host, snapshot in zip(HOSTS, snapshots, strict=True)
            if needs_refresh(harness, snapshot)
        ]
        snapshots[:] = [host_snapshot(harness, host) for host in HOSTS]
        return notified

    first, subnet = nets[0]
    port = harness.list("port", f"network_id={first['id']}&device_owner=compute:nova", who="admin")[
        0
    ]
    harness.update("port", port["id"], who="admin", name="x", description="y")
    harness.update("network", first["id"], name="x")
    harness.call("PUT", f"/networks/{first['id']}/tags", {"tags": ["x"]})
    harness.create("network", name="another")
    assert notified_hosts() == []
    harness.update("subnet", subnet["id"], dns_nameservers=["192.0.2.1"])
    assert notified_hosts() == ["node1"]
    other = harness.create("port", network_id=first["id"], security_groups=[])["id"]
    assert notified_hosts() == ["node1"]
    rule = {"security_group_id": group, "direction": "ingress", "remote_group_id": group}
    harness.create("security_group_rule", **rule)
    assert notified_hosts() == ["node3"]
    harness.update("port", other, security_groups=[group])
    assert notified_hosts() == ["node1", "node3"]
    harness.call("DELETE", f"/ports/{other}")
    assert notified_hosts() == ["node1", "node3"]
    router = harness.router(subnet)
    router_host = harness.admin("GET", f"/routers/{router['id']}/l3-agents").body["agents"][0][
        "host"
    ]
    assert notified_hosts() == sorted({"node1", router_host})


def test_host_behind_the_change_log_reads_its_state_again(
    harness: NetworkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The change log keeps only a limited number of entries."""
    monkeypatch.setattr(change_log, "CHANGES_MAX", 3)
    harness.host("node1")
    snapshot = host_snapshot(harness, "node1")
    assert not needs_refresh(harness, snapshot)
    for _ in range(3):
        harness.create("network", name="n")
    assert not needs_refresh(harness, snapshot)
    for _ in range(4):
        harness.create("network", name="n")
    assert needs_refresh(harness, snapshot)


def test_changes_are_visible_to_every_process(postgres: PostgresServer, tmp_path: Path) -> None:
    """A host that polls one process is notified of writes by another process."""
    harness = NetworkHarness(tmp_path, postgres.new_database())
    other = Service(harness.env, Database(harness.database.url), harness.service.policy, "")
    harness.host("node1")
    snapshot = host_snapshot(harness, "node1")

    def is_notified() -> bool:
        return bool(harness.run(other.changes.has_changed(snapshot.number, snapshot.resource_ids)))

    assert not is_notified()
    bound = {"binding:host_id": "node1", "device_owner": "compute:nova"}
    harness.create("port", who="admin", network_id=harness.network()[0]["id"], **bound)
    assert is_notified()
    harness.run(other.database.close())
    harness.close()

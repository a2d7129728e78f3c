"""Tests for the in-process port API.

Other services call it inside their own transaction, with the permissions of the requesting user.
"""

from __future__ import annotations

import contextlib
from typing import Any

import pytest

from core.api.context import RequestContext
from core.errors import Conflict, NotFound, Refused
from core.sql.callbacks import Event
from core.sql.database import Connection
from networkd.port_api import Binding, PortAPI
from tests.support.network_ports import ON_NODE1, create_port, in_transaction
from tests.support.services.network_harness import PROJECTS, NetworkHarness

ON_NODE2 = Binding("server-1", "compute:nova", "node2")
OTHER_SERVER = Binding("server-2", "compute:nova", "node1")
UNBOUND = Binding("server-1", "compute:nova", "")


def test_networks_lists_those_usable_for_servers(harness: NetworkHarness) -> None:
    """The default is the project's own and shared networks that have subnets.

    A lookup by ID returns any network visible to the caller.
    """
    private, subnet = harness.network()
    shared, _ = harness.network(who="admin", cidr="10.5.0.0/24")
    harness.update("network", shared["id"], who="admin", shared=True)
    foreign, _ = harness.network(who="other", cidr="10.6.0.0/24")
    external = harness.external_network()
    harness.create("network", name="bare")
    usable = in_transaction(harness, lambda api, db, me: api.networks(db, me))
    assert [network.id for network in usable] == [private["id"], shared["id"]]
    assert usable[0].subnet_ids == (subnet["id"],)
    assert usable[0].mtu == private["mtu"]
    assert usable[0].port_security
    ids = [private["id"], foreign["id"], external["id"]]
    requested = in_transaction(harness, lambda api, db, me: api.networks(db, me, ids))
    assert {network.id: network.external for network in requested} == {
        private["id"]: False,
        external["id"]: True,
    }
    assert in_transaction(harness, lambda api, db, _: api.network(db, foreign["id"])).name == "net"
    with pytest.raises(NotFound):
        in_transaction(harness, lambda api, db, _: api.network(db, "none"))


def test_groups_are_found_by_id_or_name(harness: NetworkHarness) -> None:
    """The lookup covers the caller's project, and an ambiguous name is rejected."""
    first, second = (harness.create("security_group", name="web") for _ in range(2))
    uniquely_named = harness.create("security_group", name="db")
    foreign = harness.create("security_group", who="other", name="theirs")
    group_ids = in_transaction(
        harness, lambda api, db, me: api.group_ids(db, me, ["db", first["id"], "default"])
    )
    assert group_ids[:2] == [uniquely_named["id"], first["id"]]
    assert len(group_ids) == 3
    with pytest.raises(Conflict, match="Multiple security groups"):
        in_transaction(harness, lambda api, db, me: api.group_ids(db, me, ["web"]))
    with pytest.raises(NotFound):
        in_transaction(harness, lambda api, db, me: api.group_ids(db, me, ["theirs"]))
    ids = [second["id"], foreign["id"]]
    names = in_transaction(harness, lambda api, db, me: api.group_names(db, me, ids))
    assert names == {second["id"]: "web"}


def test_created_port_is_bound_and_has_default_group(backend_harness: NetworkHarness) -> None:
    """The port gets an address, and its host is notified in the same transaction."""
    network, subnet = backend_harness.network()
    backend_harness.host("node1")
    mark = backend_harness.service.changes.notifier.mark
    port = create_port(backend_harness, network)
    assert backend_harness.service.changes.notifier.mark == mark + 1
    assert port.addresses == ((subnet["id"], "10.0.0.2"),)
    assert (port.device_id, port.device_owner, port.status) == ("server-1", "compute:nova", "DOWN")
    assert port.project_id == PROJECTS["demo"]
    assert len(port.group_ids) == 1
    assert port.id in [
        sent_port.id for sent_port in backend_harness.state("node1").networks[0].ports
    ]
    assert in_transaction(backend_harness, lambda api, db, _: api.ports(db, [port.id, "none"])) == [
        port
    ]
    assert in_transaction(backend_harness, lambda api, db, me: api.port(db, me, port.id)) == port
    with pytest.raises(NotFound):
        in_transaction(backend_harness, lambda api, db, me: api.port(db, me, port.id), "other")


def test_port_is_created_with_caller_permissions(harness: NetworkHarness) -> None:
    """Only the network's owner may choose an address, and quotas and pool limits apply."""
    shared, _ = harness.network(who="admin", cidr="10.5.0.0/29")
    harness.update("network", shared["id"], who="admin", shared=True)
    with pytest.raises(Refused, match="disallowed by policy"):
        create_port(harness, shared, address="10.5.0.5")
    foreign, _ = harness.network(who="other", cidr="10.6.0.0/24")
    with pytest.raises(NotFound):
        create_port(harness, foreign)
    with pytest.raises(Refused):
        create_port(harness, shared, project_id=PROJECTS["other"])
    private, _ = harness.network()
    assert create_port(harness, private, address="10.0.0.9").addresses[0][1] == "10.0.0.9"
    with pytest.raises(Conflict) as refused:
        create_port(harness, private, address="10.0.0.9")
    assert refused.value.code == "IpAddressInUse"
    for _ in range(4):
        create_port(harness, shared)
    with pytest.raises(Refused) as full:
        create_port(harness, shared)
    assert full.value.code == "IpAddressGenerationFailure"
    assert not isinstance(full.value, Conflict)
    harness.admin("PUT", f"/quotas/{PROJECTS['demo']}", {"quota": {"port": 1}})
    with pytest.raises(Refused) as over_quota:
        create_port(harness, private)
    assert over_quota.value.code == "OverQuota"
    assert (
        create_port(harness, private, project_id=PROJECTS["other"], who="admin").project_id
        == "e" * 32
    )


def test_port_belongs_to_one_device(backend_harness: NetworkHarness) -> None:
    """The owning device may move the port, but no other may bind, release or delete it."""
    network, _ = backend_harness.network()
    backend_harness.host("node1")
    port_id = backend_harness.create("port", network_id=network["id"])["id"]
    port = in_transaction(
        backend_harness, lambda api, db, me: api.bind_port(db, me, port_id, ON_NODE1)
    )
    assert port.device_id == "server-1"
    backend_harness.report("node1")
    with pytest.raises(Conflict) as refused:
        in_transaction(
            backend_harness, lambda api, db, me: api.bind_port(db, me, port_id, OTHER_SERVER)
        )
    assert refused.value.code == "PortInUse"
    in_transaction(backend_harness, lambda api, db, _: api.release_port(db, port_id, "server-2"))
    in_transaction(backend_harness, lambda api, db, _: api.delete_port(db, port_id, "server-2"))
    assert backend_harness.show("port", port_id)["status"] == "ACTIVE"
    moved = in_transaction(
        backend_harness, lambda api, db, me: api.bind_port(db, me, port_id, ON_NODE2)
    )
    assert moved == in_transaction(backend_harness, lambda api, db, me: api.port(db, me, port_id))
    assert moved.status == "DOWN"
    in_transaction(backend_harness, lambda api, db, me: api.bind_port(db, me, port_id, UNBOUND))
    in_transaction(backend_harness, lambda api, db, _: api.release_port(db, port_id, "server-1"))
    free = backend_harness.show("port", port_id)
    assert (free["device_id"], free["device_owner"], free["binding:host_id"]) == ("", "", "")
    in_transaction(
        backend_harness, lambda api, db, me: api.bind_port(db, me, port_id, OTHER_SERVER)
    )
    in_transaction(backend_harness, lambda api, db, _: api.delete_port(db, port_id, "server-2"))
    in_transaction(backend_harness, lambda api, db, _: api.delete_port(db, port_id, "server-2"))
    with pytest.raises(NotFound):
        in_transaction(
            backend_harness, lambda api, db, me: api.bind_port(db, me, port_id, OTHER_SERVER)
        )


def test_port_of_other_project_cannot_be_bound(harness: NetworkHarness) -> None:
    """The network's owner can see the port but may not bind it."""
    network, _ = harness.network()
    harness.update("network", network["id"], who="admin", shared=True)
    foreign = harness.create("port", who="other", network_id=network["id"])["id"]
    assert in_transaction(harness, lambda api, db, me: api.port(db, me, foreign)).id == foreign
    with pytest.raises(Refused, match="disallowed by policy"):
        in_transaction(harness, lambda api, db, me: api.bind_port(db, me, foreign, ON_NODE1))


def test_groups_of_a_port_are_replaced(harness: NetworkHarness) -> None:
    """The new groups must belong to the port's project."""
    network, _ = harness.network()
    port = create_port(harness, network)
    group = harness.create("security_group", name="web")["id"]
    in_transaction(harness, lambda api, db, me: api.set_groups(db, me, port.id, [group]))
    assert harness.show("port", port.id)["security_groups"] == [group]
    foreign = harness.create("security_group", who="other", name="theirs")["id"]
    with pytest.raises(NotFound):
        in_transaction(harness, lambda api, db, me: api.set_groups(db, me, port.id, [foreign]))


def test_failed_transaction_leaves_no_state(harness: NetworkHarness) -> None:
    """A rollback leaves no port and sends no notification to hosts."""
    network, _ = harness.network()
    mark = harness.service.changes.notifier.mark

    async def failing(api: PortAPI, db: Connection, me: RequestContext) -> None:
        await api.create_port(db, me, network["id"], ON_NODE1, project_id=PROJECTS["demo"])
        raise ZeroDivisionError

    with contextlib.suppress(ZeroDivisionError):
        in_transaction(harness, failing)
    assert harness.list("port") == []
    assert harness.service.changes.notifier.mark == mark


def test_subscribers_are_notified_of_port_changes(harness: NetworkHarness) -> None:
    """Events cover addresses, floating IPs, groups, devices and deletion.

    A subscriber may veto a deletion.
    """
    events: list[tuple[Event, list[str]]] = []
    for event in Event:

        async def hear(db: Connection, ids: Any, event: Event = event) -> None:
            del db
            events.append((event, list(ids)))

        harness.service.callbacks.subscribe(hear, "port", event)

    def drain_events() -> list[tuple[Event, list[str]]]:
        drained = list(events)
        events.clear()
        return drained

    network, subnet = harness.network()
    external = harness.external_network()
    harness.router(subnet, outside=external)
    port = create_port(harness, network).id
    changed = [(Event.AFTER_UPDATE, [port])]
    assert drain_events() == []
    harness.update("port", port, name="renamed")
    assert drain_events() == []
    harness.update("port", port, fixed_ips=[{"ip_address": "10.0.0.77"}])
    assert drain_events() == changed
    harness.update("port", port, security_groups=[])
    assert drain_events() == changed
    floating = harness.create("floatingip", floating_network_id=external["id"], port_id=port)["id"]
    assert drain_events() == changed
    harness.update("floatingip", floating, port_id=None)
    assert drain_events() == changed
    harness.update("floatingip", floating, port_id=port)
    harness.call("DELETE", f"/floatingips/{floating}")
    assert drain_events() == [*changed, *changed]
    slaac_fields = {"ip_version": 6, "ipv6_ra_mode": "slaac", "ipv6_address_mode": "slaac"}
    ipv6_subnet = harness.create(
        "subnet", network_id=network["id"], cidr="fd00::/64", **slaac_fields
    )["id"]
    assert port in drain_events()[0][1]
    assert harness.call("DELETE", f"/subnets/{ipv6_subnet}").status == 204
    assert port in drain_events()[0][1]
    harness.update("port", port, device_id="")
    assert drain_events() == changed
    assert harness.call("DELETE", f"/ports/{port}").status == 204
    assert drain_events() == [(Event.BEFORE_DELETE, [port]), (Event.AFTER_DELETE, [port])]

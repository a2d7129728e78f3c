"""What services of the same process do with networks and ports: inside their own transaction, with the rights of whoever asked them."""

from __future__ import annotations

import contextlib
from typing import Any

import pytest

from core.api.context import RequestContext
from core.errors import Conflict, NotFound, Refused
from core.sql.callbacks import Event
from core.sql.database import Connection
from networkd.port_api import Binding, PortAPI
from tests.support.network_harness import PROJECTS, NetworkHarness
from tests.support.network_ports import ON_NODE1, created, do

ON_NODE2 = Binding("server-1", "compute:nova", "node2")
ANOTHER = Binding("server-2", "compute:nova", "node1")
NOWHERE = Binding("server-1", "compute:nova", "")


def test_networks_are_those_a_project_may_put_servers_on(site: NetworkHarness) -> None:
    """Own and shared ones with subnets; named, whatever the caller sees."""
    own, subnet = site.network()
    shared, _ = site.network(who="admin", cidr="10.5.0.0/24")
    site.update("network", shared["id"], who="admin", shared=True)
    foreign, _ = site.network(who="other", cidr="10.6.0.0/24")
    outside = site.outside()
    site.make("network", name="bare")
    found = do(site, lambda api, db, me: api.networks(db, me))
    assert [one.id for one in found] == [own["id"], shared["id"]]
    assert found[0].subnet_ids == (subnet["id"],)
    assert found[0].mtu == own["mtu"]
    assert found[0].port_security
    ids = [own["id"], foreign["id"], outside["id"]]
    named = do(site, lambda api, db, me: api.networks(db, me, ids))
    assert {one.id: one.external for one in named} == {own["id"]: False, outside["id"]: True}
    assert do(site, lambda api, db, _: api.network(db, foreign["id"])).name == "net"
    with pytest.raises(NotFound):
        do(site, lambda api, db, _: api.network(db, "none"))


def test_groups_are_found_by_id_or_name(site: NetworkHarness) -> None:
    """In the caller's own project; a name that means two is refused."""
    first, second = (site.make("security_group", name="web") for _ in range(2))
    alone = site.make("security_group", name="db")
    foreign = site.make("security_group", who="other", name="theirs")
    found = do(site, lambda api, db, me: api.group_ids(db, me, ["db", first["id"], "default"]))
    assert found[:2] == [alone["id"], first["id"]]
    assert len(found) == 3
    with pytest.raises(Conflict, match="Multiple security groups"):
        do(site, lambda api, db, me: api.group_ids(db, me, ["web"]))
    with pytest.raises(NotFound):
        do(site, lambda api, db, me: api.group_ids(db, me, ["theirs"]))
    ids = [second["id"], foreign["id"]]
    names = do(site, lambda api, db, me: api.group_names(db, me, ids))
    assert names == {second["id"]: "web"}


def test_created_port_is_bound_and_guarded(either: NetworkHarness) -> None:
    """With an address, the default group and its host, which is told in the same moment."""
    network, subnet = either.network()
    either.host("node1")
    mark = either.service.changes.feed.mark
    port = created(either, network)
    assert either.service.changes.feed.mark == mark + 1
    assert port.addresses == ((subnet["id"], "10.0.0.2"),)
    assert (port.device_id, port.device_owner, port.status) == ("server-1", "compute:nova", "DOWN")
    assert port.project_id == PROJECTS["demo"]
    assert len(port.group_ids) == 1
    assert port.id in [one.id for one in either.state("node1").networks[0].ports]
    assert do(either, lambda api, db, _: api.ports(db, [port.id, "none"])) == [port]
    assert do(either, lambda api, db, me: api.port(db, me, port.id)) == port
    with pytest.raises(NotFound):
        do(either, lambda api, db, me: api.port(db, me, port.id), "other")


def test_port_is_created_with_the_rights_of_the_caller(site: NetworkHarness) -> None:
    """An address of one's choice is for those whose network it is; quotas and pools end as they do for everybody."""
    shared, _ = site.network(who="admin", cidr="10.5.0.0/29")
    site.update("network", shared["id"], who="admin", shared=True)
    with pytest.raises(Refused, match="disallowed by policy"):
        created(site, shared, address="10.5.0.5")
    foreign, _ = site.network(who="other", cidr="10.6.0.0/24")
    with pytest.raises(NotFound):
        created(site, foreign)
    with pytest.raises(Refused):
        created(site, shared, project_id=PROJECTS["other"])
    own, _ = site.network()
    assert created(site, own, address="10.0.0.9").addresses[0][1] == "10.0.0.9"
    with pytest.raises(Conflict) as refused:
        created(site, own, address="10.0.0.9")
    assert refused.value.code == "IpAddressInUse"
    for _ in range(4):
        created(site, shared)
    with pytest.raises(Refused) as full:
        created(site, shared)
    assert full.value.code == "IpAddressGenerationFailure"
    assert not isinstance(full.value, Conflict)
    site.admin("PUT", f"/quotas/{PROJECTS['demo']}", {"quota": {"port": 1}})
    with pytest.raises(Refused) as over:
        created(site, own)
    assert over.value.code == "OverQuota"
    assert created(site, own, project_id=PROJECTS["other"], who="admin").project_id == "e" * 32


def test_port_belongs_to_one_device(either: NetworkHarness) -> None:
    """Who has it may move it; nobody else gets it, frees it or removes it."""
    network, _ = either.network()
    either.host("node1")
    made = either.make("port", network_id=network["id"])["id"]
    port = do(either, lambda api, db, me: api.bind_port(db, me, made, ON_NODE1))
    assert port.device_id == "server-1"
    either.report("node1")
    with pytest.raises(Conflict) as refused:
        do(either, lambda api, db, me: api.bind_port(db, me, made, ANOTHER))
    assert refused.value.code == "PortInUse"
    do(either, lambda api, db, _: api.release_port(db, made, "server-2"))
    do(either, lambda api, db, _: api.delete_port(db, made, "server-2"))
    assert either.show("port", made)["status"] == "ACTIVE"
    moved = do(either, lambda api, db, me: api.bind_port(db, me, made, ON_NODE2))
    assert moved == do(either, lambda api, db, me: api.port(db, me, made))
    assert moved.status == "DOWN"
    do(either, lambda api, db, me: api.bind_port(db, me, made, NOWHERE))
    do(either, lambda api, db, _: api.release_port(db, made, "server-1"))
    free = either.show("port", made)
    assert (free["device_id"], free["device_owner"], free["binding:host_id"]) == ("", "", "")
    do(either, lambda api, db, me: api.bind_port(db, me, made, ANOTHER))
    do(either, lambda api, db, _: api.delete_port(db, made, "server-2"))
    do(either, lambda api, db, _: api.delete_port(db, made, "server-2"))
    with pytest.raises(NotFound):
        do(either, lambda api, db, me: api.bind_port(db, me, made, ANOTHER))


def test_port_of_somebody_else_is_not_bound(site: NetworkHarness) -> None:
    """Seeing a port, as the owner of its network does, is not enough."""
    network, _ = site.network()
    site.update("network", network["id"], who="admin", shared=True)
    foreign = site.make("port", who="other", network_id=network["id"])["id"]
    assert do(site, lambda api, db, me: api.port(db, me, foreign)).id == foreign
    with pytest.raises(Refused, match="disallowed by policy"):
        do(site, lambda api, db, me: api.bind_port(db, me, foreign, ON_NODE1))


def test_groups_of_a_port_are_replaced(site: NetworkHarness) -> None:
    """By groups that its project has."""
    network, _ = site.network()
    port = created(site, network)
    group = site.make("security_group", name="web")["id"]
    do(site, lambda api, db, me: api.set_groups(db, me, port.id, [group]))
    assert site.show("port", port.id)["security_groups"] == [group]
    foreign = site.make("security_group", who="other", name="theirs")["id"]
    with pytest.raises(NotFound):
        do(site, lambda api, db, me: api.set_groups(db, me, port.id, [foreign]))


def test_a_transaction_that_fails_leaves_nothing(site: NetworkHarness) -> None:
    """Neither a port nor a word to hosts, whatever the service above did before."""
    network, _ = site.network()
    mark = site.service.changes.feed.mark

    async def failing(api: PortAPI, db: Connection, me: RequestContext) -> None:
        await api.create_port(db, me, network["id"], ON_NODE1, project_id=PROJECTS["demo"])
        raise ZeroDivisionError

    with contextlib.suppress(ZeroDivisionError):
        do(site, failing)
    assert site.list("port") == []
    assert site.service.changes.feed.mark == mark


def test_services_above_hear_of_ports(site: NetworkHarness) -> None:
    """Of other addresses (floating ones too), groups and devices, and of their end, which they may refuse."""
    heard: list[tuple[Event, list[str]]] = []
    for event in Event:

        async def hear(db: Connection, ids: Any, event: Event = event) -> None:
            del db
            heard.append((event, list(ids)))

        site.service.callbacks.subscribe(hear, "port", event)

    def told() -> list[tuple[Event, list[str]]]:
        found = list(heard)
        heard.clear()
        return found

    network, subnet = site.network()
    outside = site.outside()
    site.router(subnet, outside=outside)
    port = created(site, network).id
    changed = [(Event.AFTER_UPDATE, [port])]
    assert told() == []
    site.update("port", port, name="renamed")
    assert told() == []
    site.update("port", port, fixed_ips=[{"ip_address": "10.0.0.77"}])
    assert told() == changed
    site.update("port", port, security_groups=[])
    assert told() == changed
    floating = site.make("floatingip", floating_network_id=outside["id"], port_id=port)["id"]
    assert told() == changed
    site.update("floatingip", floating, port_id=None)
    assert told() == changed
    site.update("floatingip", floating, port_id=port)
    site.call("DELETE", f"/floatingips/{floating}")
    assert told() == [*changed, *changed]
    own = {"ip_version": 6, "ipv6_ra_mode": "slaac", "ipv6_address_mode": "slaac"}
    six = site.make("subnet", network_id=network["id"], cidr="fd00::/64", **own)["id"]
    assert port in told()[0][1]
    assert site.call("DELETE", f"/subnets/{six}").status == 204
    assert port in told()[0][1]
    site.update("port", port, device_id="")
    assert told() == changed
    assert site.call("DELETE", f"/ports/{port}").status == 204
    assert told() == [(Event.BEFORE_DELETE, [port]), (Event.AFTER_DELETE, [port])]

"""Tests for security groups, their rules and address groups."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.services.network_harness import Item, NetworkHarness


def error_of(reply: Any) -> str:
    """Return the status and type of an error response."""
    return f"{reply.status} {reply.body['NeutronError']['type']}"


def directions(group: Item) -> list[tuple[str, str, bool]]:
    """Return (direction, ethertype, remote is this group) for each rule of a group."""
    return sorted(
        (rule["direction"], rule["ethertype"], rule["remote_group_id"] == group["id"])
        for rule in group["security_group_rules"]
    )


def test_every_project_has_a_default_group(harness: NetworkHarness) -> None:
    """It exists from the first listing, and allows ingress from members and all egress."""
    groups = harness.list("security_group")
    assert [group["name"] for group in groups] == ["default"]
    assert directions(groups[0]) == [
        ("egress", "IPv4", False),
        ("egress", "IPv6", False),
        ("ingress", "IPv4", True),
        ("ingress", "IPv6", True),
    ]
    assert harness.list("security_group")[0]["id"] == groups[0]["id"]
    assert harness.list("security_group", who="other")[0]["id"] != groups[0]["id"]


def test_default_group_cannot_be_deleted_renamed_or_duplicated(harness: NetworkHarness) -> None:
    name = harness.list("security_group")[0]["id"]
    delete_reply = harness.call("DELETE", f"/security-groups/{name}")
    assert error_of(delete_reply) == "409 SecurityGroupCannotRemoveDefault"
    renamed = harness.update("security_group", name, name="x")
    assert error_of(renamed) == "409 SecurityGroupCannotUpdateDefault"
    duplicate = harness.call("POST", "/security-groups", {"security_group": {"name": "default"}})
    assert error_of(duplicate) == "409 SecurityGroupDefaultAlreadyExists"
    assert harness.update("security_group", name, description="ours").status == 200


def test_new_group_allows_all_egress_and_no_ingress(harness: NetworkHarness) -> None:
    group = harness.create("security_group", name="web")
    assert directions(group) == [("egress", "IPv4", False), ("egress", "IPv6", False)]


def test_group_in_use_cannot_be_deleted_or_made_stateless(harness: NetworkHarness) -> None:
    net, _ = harness.network()
    group = harness.create("security_group", name="web")
    harness.create("port", network_id=net["id"], security_groups=[group["id"]])
    delete_reply = harness.call("DELETE", f"/security-groups/{group['id']}")
    assert error_of(delete_reply) == "409 SecurityGroupInUse"
    changed = harness.update("security_group", group["id"], stateful=False)
    assert error_of(changed) == "409 SecurityGroupInUse"


def test_duplicate_rule_is_rejected_and_rule_can_be_deleted(harness: NetworkHarness) -> None:
    """An equivalent rule in different notation counts as a duplicate."""
    group = harness.create("security_group", name="web")
    rule_body = {
        "security_group_id": group["id"],
        "direction": "ingress",
        "protocol": "tcp",
        "port_range_min": 80,
        "port_range_max": 80,
        "remote_ip_prefix": "10.1.2.3/8",
    }
    rule = harness.create("security_group_rule", **rule_body)
    assert rule["normalized_cidr"] == "10.0.0.0/8"
    for same in ({}, {"protocol": "6"}, {"protocol": 6}, {"remote_ip_prefix": "10.0.0.0/8"}):
        body = {"security_group_rule": {**rule_body, **same}}
        reply = harness.call("POST", "/security-group-rules", body)
        assert error_of(reply) == "409 SecurityGroupRuleExists", same
    path = f"/security-group-rules/{rule['id']}"
    assert harness.call("DELETE", path, who="other").status == 404
    assert harness.call("PUT", path, {"security_group_rule": {}}).status == 405
    assert harness.call("DELETE", path).status == 204
    assert len(harness.show("security_group", group["id"])["security_group_rules"]) == 2


@pytest.mark.parametrize(
    "attributes",
    [
        {"direction": "sideways"},
        {"ethertype": "IPv5"},
        {"protocol": "carrier-pigeon"},
        {"protocol": 256},
        {"protocol": -1},
        {"port_range_min": 80, "port_range_max": 80},
        {"protocol": "tcp", "port_range_min": 90, "port_range_max": 80},
        {"protocol": "tcp", "port_range_min": 0, "port_range_max": 80},
        {"protocol": "tcp", "port_range_min": 80},
        {"protocol": "tcp", "port_range_min": 80, "port_range_max": 70_000},
        {"protocol": "icmp", "port_range_min": 300},
        {"protocol": "icmp", "port_range_max": 3},
        {"protocol": "esp", "port_range_min": 1, "port_range_max": 2},
        {"protocol": "ipv6-icmp", "ethertype": "IPv4"},
        {"protocol": 58, "ethertype": "IPv4"},
        {"remote_ip_prefix": "fd00::/64", "ethertype": "IPv4"},
        {"remote_ip_prefix": "x"},
        {"remote_ip_prefix": "10.0.0.0/8", "remote_group_id": "self"},
    ],
)
def test_invalid_rules_return_400(
    shared_harness: NetworkHarness, attributes: dict[str, Any]
) -> None:
    group = shared_harness.list("security_group")[0]
    rule_body = {"security_group_id": group["id"], "direction": "ingress", **attributes}
    reply = shared_harness.call("POST", "/security-group-rules", {"security_group_rule": rule_body})
    assert reply.status == 400, reply


def test_rules_cannot_reference_other_projects_groups(harness: NetworkHarness) -> None:
    """Another project's group returns 404, both as the parent and as the remote."""
    group = harness.create("security_group", name="web")
    foreign = harness.create("security_group", who="other", name="web")

    def refused(**attributes: Any) -> str:
        rule_body = {"security_group_id": group["id"], "direction": "ingress", **attributes}
        return error_of(
            harness.call("POST", "/security-group-rules", {"security_group_rule": rule_body})
        )

    assert refused(security_group_id=foreign["id"]) == "404 SecurityGroupNotFound"
    assert refused(remote_group_id=foreign["id"]) == "404 SecurityGroupNotFound"
    assert refused(remote_address_group_id=foreign["id"]) == "404 AddressGroupNotFound"


def test_rule_quota_is_enforced(harness: NetworkHarness) -> None:
    """The initial rules of each group count towards the quota."""
    harness.admin("PUT", f"/quotas/{'d' * 32}", {"quota": {"security_group_rule": 7}})
    group = harness.create("security_group", name="web")
    rule_body = {"security_group_id": group["id"], "direction": "ingress"}
    harness.create("security_group_rule", **rule_body, protocol="tcp")
    body = {"security_group_rule": {**rule_body, "protocol": "udp"}}
    assert error_of(harness.call("POST", "/security-group-rules", body)) == "409 OverQuota"


def test_address_group_addresses_can_be_added_and_removed(harness: NetworkHarness) -> None:
    """An address group cannot be deleted while a rule references it."""
    address_group = harness.create(
        "address_group", name="office", addresses=["192.0.2.1/32", "10.0.0.0/8"]
    )
    assert address_group["addresses"] == ["192.0.2.1/32", "10.0.0.0/8"]
    path = f"/address-groups/{address_group['id']}"

    def change(verb: str, *addresses: str) -> Any:
        body = {"address_group": {"addresses": list(addresses)}}
        return harness.call("PUT", f"{path}/{verb}_addresses", body)

    assert len(change("add", "fd00::/64").body["address_group"]["addresses"]) == 3
    assert error_of(change("add", "fd00::/64")) == "400 AddressesAlreadyExist"
    assert error_of(change("remove", "192.0.2.9/32")) == "404 AddressesNotFound"
    assert error_of(change("remove", "192.0.2.9")) == "404 AddressesNotFound"
    assert change("remove", "10.0.0.0/8").status == 200
    assert change("remove", "10.0.0.0/33").status == 400
    group = harness.create("security_group", name="web")
    harness.create(
        "security_group_rule",
        security_group_id=group["id"],
        direction="ingress",
        remote_address_group_id=address_group["id"],
    )
    assert error_of(harness.call("DELETE", path)) == "409 AddressGroupInUse"
    assert harness.call("GET", path, who="other").status == 404


def test_bare_addresses_can_be_added_to_and_removed_from_a_group(harness: NetworkHarness) -> None:
    """As in Neutron, they become full-length prefixes, but creating a group requires CIDRs."""
    addresses = ["192.0.2.1", "fd00::1"]
    body = {"address_group": {"addresses": addresses}}
    assert harness.call("POST", "/address-groups", body).status == 400
    path = f"/address-groups/{harness.create('address_group', name='bare')['id']}"
    for verb, expected in (("add", ["192.0.2.1/32", "fd00::1/128"]), ("remove", [])):
        reply = harness.call("PUT", f"{path}/{verb}_addresses", body)
        assert reply.status == 200
        assert reply.body["address_group"]["addresses"] == expected

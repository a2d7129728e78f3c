"""The Load Balancer API: life cycles, validation, lists, quotas and the VIP port."""

from __future__ import annotations

import base64
import datetime as dt
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from core.sql import rows
from ringstack.services.load_balancer.api import editor
from ringstack.services.load_balancer.app import delete_project_data, routes_of
from ringstack.services.load_balancer.db import operating
from ringstack.services.load_balancer.tables import metadata, tree
from tests.support.api_fuzzer import ApiFuzzer
from tests.support.databases import recorded_statements
from tests.support.services.balancer_harness import BalancerHarness
from tests.support.services.network_harness import PROJECTS, Item

POOL = {"protocol": "HTTP", "lb_algorithm": "ROUND_ROBIN"}
MONITOR = {"type": "HTTP", "delay": 1, "timeout": 1, "max_retries": 1}
RULE = {"type": "PATH", "compare_type": "STARTS_WITH", "value": "/api"}
MEMBERS = [{"address": f"10.0.0.{host}", "protocol_port": 80} for host in (10, 11)]
POPULATED = {
    "pools": [{"name": "web", **POOL, "members": MEMBERS, "healthmonitor": MONITOR}],
    "listeners": [
        {
            "protocol": "HTTP",
            "protocol_port": 80,
            "default_pool": {"name": "web"},
            "l7policies": [
                {
                    "action": "REDIRECT_TO_POOL",
                    "redirect_pool": {"name": "api", **POOL},
                    "rules": [RULE],
                }
            ],
        }
    ],
}


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[BalancerHarness]:
    harness = BalancerHarness(tmp_path)
    yield harness
    harness.network.close()


def paths_of(balancer: Item) -> dict[str, str]:
    """Return the path of one resource of each type in a `POPULATED` load balancer."""
    [listener], pool = balancer["listeners"], balancer["pools"][0]
    [policy] = listener["l7policies"]
    return {
        "loadbalancer": f"loadbalancers/{balancer['id']}",
        "listener": f"listeners/{listener['id']}",
        "pool": f"pools/{pool['id']}",
        "member": f"pools/{pool['id']}/members/{pool['members'][0]['id']}",
        "healthmonitor": f"healthmonitors/{pool['healthmonitor']['id']}",
        "l7policy": f"l7policies/{policy['id']}",
        "rule": f"l7policies/{policy['id']}/rules/{policy['rules'][0]['id']}",
    }


def row_count(harness: BalancerHarness) -> int:
    async def count() -> int:
        async with harness.service.database.read() as db:
            tables = [table for table in metadata.tables.values() if table.name != "balancer_host"]
            return sum([await rows.count(db, table) for table in tables])

    return int(harness.network.run(count()))


def check_life_cycle(harness: BalancerHarness) -> None:
    paths = paths_of(harness.balancer(**POPULATED))
    for key, path in paths.items():
        assert harness.call("PUT", path, {key: {}}, who="other").status == 403
        assert harness.call("DELETE", path, who="demo:reader").status == 403
        assert harness.get(path, who="demo:reader")["provisioning_status"] == "ACTIVE"
        updated = harness.call("PUT", path, {key: {"tags": ["a"]}}).body[key]
        assert (updated["provisioning_status"], updated["tags"]) == ("PENDING_UPDATE", ["a"])
        assert harness.call("DELETE", path).status == 409
        harness.settle()
    assert len(harness.get("pools?tags=a&admin_state_up=True&sort=name:desc")) == 1
    assert harness.call("DELETE", paths["loadbalancer"]).status == 400
    harness.change("DELETE", paths["pool"])
    assert harness.get(paths["listener"])["default_pool_id"] is None
    assert harness.call("GET", paths["healthmonitor"]).status == 404
    harness.change("DELETE", paths["loadbalancer"] + "?cascade=true")
    assert row_count(harness) == 0
    assert harness.network.list("port", "device_owner=Octavia") == []


def test_life_cycle(harness: BalancerHarness) -> None:
    check_life_cycle(harness)


def test_life_cycle_on_postgresql(postgres: Any, tmp_path: Path) -> None:
    harness = BalancerHarness(tmp_path, postgres.new_database())
    try:
        check_life_cycle(harness)
    finally:
        harness.network.close()


def test_invalid_values_are_rejected(harness: BalancerHarness) -> None:
    paths = paths_of(harness.balancer(**POPULATED))
    injected = "a\n  server evil 127.0.0.1:22"
    updates: list[tuple[str, Item]] = [
        ("listener", {"insert_headers": {"X-Forwarded-For": injected}}),
        ("listener", {"insert_headers": {injected: "true"}}),
        ("listener", {"allowed_cidrs": ["10.0.0.0/8\n"]}),
        ("listener", {"allowed_cidrs": ["::/0"]}),
        ("listener", {"tls_ciphers": injected}),
        ("listener", {"hsts_max_age": 1}),
        ("listener", {"client_authentication": "MANDATORY"}),
        ("listener", {"protocol_port": 81}),
        ("pool", {"session_persistence": {"type": "APP_COOKIE", "cookie_name": injected}}),
        ("pool", {"session_persistence": {"type": "APP_COOKIE"}}),
        ("pool", {"tls_enabled": True}),
        ("healthmonitor", {"url_path": f"/{injected}"}),
        ("healthmonitor", {"expected_codes": "200\n"}),
        ("healthmonitor", {"domain_name": injected, "http_version": 1.1}),
        ("l7policy", {"redirect_url": f"http://{injected}"}),
        ("l7policy", {"redirect_prefix": "http://a/%[env(HOME)]"}),
        ("l7policy", {"action": "REDIRECT_TO_URL"}),
        ("rule", {"value": injected}),
        ("rule", {"type": "HEADER", "key": "a) or (b"}),
        ("rule", {"compare_type": "REGEX", "value": "("}),
        ("rule", {"compare_type": "REGEX", "value": r"(?i)[ -\uffff]"}),
        ("member", {"monitor_address": "127.0.0.1"}),
    ]
    for key, values in updates:
        reply = harness.call("PUT", paths[key], {key: values})
        assert (reply.status, reply.body["faultcode"]) == (400, "Client"), values
    addresses = "127.0.0.2 0.0.0.0 169.254.169.254 224.0.0.1 255.255.255.255 ::1 :: fe80::1 ff02::1"
    addresses += " ::ffff:127.0.0.1 fd00:ec2::254 fd00::1%eth0 localhost"
    members = [{"address": address} for address in addresses.split()]
    harness.network.external_network()
    harness.network.network(who="other")
    members += [
        {"address": "10.0.0.5", "subnet_id": subnet["id"]}
        for subnet in harness.network.list("subnet", who="admin")
        if subnet["id"] != harness.subnet["id"]
    ]
    for member in members:
        body = {"member": {"protocol_port": 80, **member}}
        assert harness.call("POST", paths["pool"] + "/members", body).status == 400, member


def test_member_health_reaches_the_status_tree(harness: BalancerHarness) -> None:
    balancer = harness.balancer(**POPULATED)
    paths = paths_of(balancer)

    async def report(*statuses: str) -> None:
        async with harness.service.database.write() as db:
            for member, status in zip(balancer["pools"][0]["members"], statuses, strict=True):
                await rows.update(db, tree.member, member["id"], {"operating_status": status})
            await operating.refresh(db, balancer["id"])

    for members, expected in (
        (("ONLINE", "ONLINE"), ("ONLINE", "ONLINE")),
        (("ONLINE", "ERROR"), ("DEGRADED", "DEGRADED")),
        (("ERROR", "ERROR"), ("DEGRADED", "ERROR")),  # The second pool still serves.
    ):
        harness.network.run(report(*members))
        root = harness.get(paths["loadbalancer"] + "/status")["loadbalancer"]
        pool = root["listeners"][0]["pools"][0]
        assert (root["operating_status"], pool["operating_status"]) == expected
    harness.change("DELETE", paths["healthmonitor"])
    assert harness.get(paths["member"])["operating_status"] == "NO_MONITOR"


def test_batch_update_and_quotas(harness: BalancerHarness) -> None:
    paths = paths_of(harness.balancer(**POPULATED))
    members, quota = paths["pool"] + "/members", f"quotas/{PROJECTS['demo']}"
    assert harness.call("PUT", quota, {"quota": {"member": 2}}).status == 403
    harness.change("PUT", quota, {"quota": {"member": 2}}, who="admin")
    batch = {"members": [{**MEMBERS[0], "weight": 5}, {"address": "10.0.0.12", "protocol_port": 1}]}
    assert harness.call("PUT", members + "?additive_only=true", batch).status == 403
    harness.change("PUT", members, batch)
    assert harness.get(paths["member"])["weight"] == 5
    assert [row["address"] for row in harness.get(members)] == ["10.0.0.10", "10.0.0.12"]

    async def delete_project() -> None:
        async with harness.service.database.write() as db:
            await delete_project_data(harness.service, db, PROJECTS["demo"])

    harness.network.run(delete_project())
    harness.settle()
    assert row_count(harness) == 0


def test_quotas_are_checked_before_the_first_write(harness: BalancerHarness) -> None:
    members = paths_of(harness.balancer(**POPULATED))["pool"] + "/members"
    harness.change("PUT", f"quotas/{PROJECTS['demo']}", {"quota": {"member": 3}}, who="admin")
    creation = {"loadbalancer": {"vip_subnet_id": harness.subnet["id"], **POPULATED}}
    batch = {"members": [{"address": "10.0.0.12", "protocol_port": port} for port in range(1, 5)]}
    with recorded_statements() as statements:
        assert harness.call("POST", "loadbalancers", creation).status == 403
        assert harness.call("PUT", members, batch).status == 403
    assert {sql.split()[0] for sql, _ in statements} == {"SELECT"}


def test_policy_positions_and_paging(harness: BalancerHarness) -> None:
    balancer = harness.balancer(listeners=[{"protocol": "HTTP", "protocol_port": 80}])
    values = {"listener_id": balancer["listeners"][0]["id"], "action": "REJECT"}
    ids = {
        name: harness.change(
            "POST", "l7policies", {"l7policy": {**values, "name": name, "position": at}}
        )["id"]
        for name, at in (("a", None), ("b", 1), ("c", 9), ("d", 2))
    }
    harness.change("PUT", f"l7policies/{ids['b']}", {"l7policy": {"position": 3}})
    harness.change("DELETE", f"l7policies/{ids['a']}")
    first = harness.call(
        "GET", "/load-balancer/v2.0/lbaas/l7policies?sort=position&limit=2&fields=name,position"
    ).body
    assert first["l7policies"] == [{"name": "d", "position": 1}, {"name": "b", "position": 2}]
    second = harness.call("GET", first["l7policies_links"][0]["href"]).body
    assert second["l7policies"] == [{"name": "c", "position": 3}]
    assert harness.get(second["l7policies_links"][0]["href"]) == first["l7policies"]
    assert harness.get("l7policies", who="other") == []
    assert harness.call("GET", "l7policies?colour=red").status == 400


def test_vip_port_is_protected_until_the_balancer_is_deleted(harness: BalancerHarness) -> None:
    network = harness.network
    port_id = network.create("port", network_id=harness.subnet["network_id"])["id"]
    request = {"loadbalancer": {"vip_port_id": port_id}}
    assert harness.call("POST", "loadbalancers", request, who="other").status == 400
    balancer = harness.change("POST", "loadbalancers", request)
    assert harness.call("POST", "loadbalancers", request).status == 409
    assert network.call("DELETE", f"/ports/{port_id}").status == 409
    changes: Item = {"device_id": "", "device_owner": "", "fixed_ips": []}
    for name, value in (changes | {"port_security_enabled": True}).items():
        assert network.update("port", port_id, **{name: value}).status == 409
    assert network.update("port", port_id, name="vip", security_groups=[]).status == 200
    outside = network.external_network()
    network.router(harness.subnet, outside=outside)
    floating = network.create("floatingip", floating_network_id=outside["id"], port_id=port_id)
    assert floating["fixed_ip_address"] == balancer["vip_address"]
    harness.change("DELETE", f"loadbalancers/{balancer['id']}")
    assert network.update("port", port_id, device_owner="Octavia").status == 409
    assert network.call("DELETE", f"/ports/{port_id}").status == 204


def store_certificate(harness: BalancerHarness, who: str) -> str:
    """Store a self-signed certificate in a container, and return the container's URL."""
    key, start = (
        ec.generate_private_key(ec.SECP256R1()),
        dt.datetime(2020, 1, 1, tzinfo=dt.UTC),
    )
    name = x509.Name.from_rfc4514_string("CN=www.example.com")
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), 1, start, start.replace(year=2099)
    )
    pem = serialization.Encoding.PEM
    payloads = {
        "certificate": builder.sign(key, hashes.SHA256()).public_bytes(pem),
        "private_key": key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ),
    }
    references = []
    for part, payload in payloads.items():
        secret = {
            "payload": base64.b64encode(payload).decode(),
            "payload_content_type": "application/octet-stream",
            "payload_content_encoding": "base64",
        }
        reply = harness.call("POST", "/key-manager/v1/secrets", secret, who=who)
        references.append({"name": part, "secret_ref": reply.body["secret_ref"]})
    container = {"type": "certificate", "secret_refs": references}
    return str(
        harness.call("POST", "/key-manager/v1/containers", container, who=who).body["container_ref"]
    )


def test_listener_keeps_a_copy_of_a_readable_certificate(harness: BalancerHarness) -> None:
    values = {
        "loadbalancer_id": harness.balancer()["id"],
        "protocol": "TERMINATED_HTTPS",
        "protocol_port": 443,
    }
    local, foreign = store_certificate(harness, "demo"), store_certificate(harness, "other")
    for references in ([], [foreign]):
        body = {"listener": {**values, "sni_container_refs": references}}
        assert harness.call("POST", "listeners", body).status == 400
    listener = harness.change(
        "POST", "listeners", {"listener": {**values, "default_tls_container_ref": local}}
    )
    assert listener["tls_versions"] == ["TLSv1.2", "TLSv1.3"]
    assert harness.call("DELETE", local).status == 204
    harness.change("PUT", f"listeners/{listener['id']}", {"listener": {"hsts_max_age": 60}})

    async def stored_chain() -> str:
        async with harness.service.database.read() as db:
            [row] = await rows.filter_by(db, tree.certificate, listener_id=listener["id"])
        return harness.service.secrets.unseal(listener["id"], row["sealed"]).chain_pem

    assert "BEGIN CERTIFICATE" in harness.network.run(stored_chain())


def test_size_of_a_load_balancer_is_bounded(
    harness: BalancerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    balancer = harness.balancer(**POPULATED)
    for name, limit in (("SERVERS_MAX", 3), ("CERTIFICATES_MAX", 1), ("CREATIONS_MAX", 3)):
        monkeypatch.setattr(editor, name, limit)

    def add_listener(port: int, **values: Any) -> int:
        values = {"protocol": "HTTP", "protocol_port": port, **values}
        body = {"listener": {"loadbalancer_id": balancer["id"], **values}}
        status = harness.call("POST", "listeners", body).status
        harness.settle()
        return status

    assert add_listener(81, default_pool_id=balancer["pools"][0]["id"]) == 409
    assert add_listener(81, l7policies=[{"action": "REJECT"}] * 3) == 400
    tls = {
        "protocol": "TERMINATED_HTTPS",
        "sni_container_refs": [store_certificate(harness, "demo")],
    }
    assert [add_listener(port, **tls) for port in (443, 444)] == [201, 409]


def test_member_ports_need_port_quota(harness: BalancerHarness) -> None:
    members = paths_of(harness.balancer(**POPULATED))["pool"] + "/members"
    subnet = harness.network.network("10.0.1.0/24")[1]
    body = {"member": {"address": "10.0.1.9", "protocol_port": 80, "subnet_id": subnet["id"]}}
    for limit, status in ((1, 409), (-1, 201)):
        harness.network.admin("PUT", f"/quotas/{PROJECTS['demo']}", {"quota": {"port": limit}})
        assert harness.call("POST", members, body).status == status


def test_fuzzed_requests_cause_no_server_error(harness: BalancerHarness) -> None:
    paths = paths_of(harness.balancer(**POPULATED))
    creation = {"loadbalancer": {"vip_subnet_id": harness.subnet["id"], **POPULATED}}
    templates: list[Any] = [("POST", "/v2/lbaas/loadbalancers", creation)] * 7
    templates += [("PUT", f"/v2/lbaas/{path}", {key: {"tags": []}}) for key, path in paths.items()]
    routes = [route for route in routes_of(harness.service) if route.path.startswith("/v2/lbaas")]
    fuzzer = ApiFuzzer(5, routes, templates)
    harness.change(
        "PUT", f"quotas/{PROJECTS['admin']}", {"quota": {"loadbalancer": -1}}, who="admin"
    )
    for _ in range(100):
        method, path, body = fuzzer.request()
        reply = harness.call(method, f"/load-balancer{path}", body, who="admin")
        assert reply.status < 500, (method, path, body)
        fuzzer.learn(reply.body)
        if reply.status < 300 and method != "GET":
            harness.settle()

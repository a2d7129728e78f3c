"""Load balancers with real agents and HAProxy, on two nodes."""

from __future__ import annotations

import base64
import signal
import ssl
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from core.errors import Conflict
from core.runtime.netns import list_namespaces
from core.runtime.private_users import BALANCER_USERS, private_user
from networkd.plan import names
from ringstack.services.load_balancer.agent.haproxy import root_of
from tests.support.labs.balancer_lab import (
    LBAAS,
    NETWORK,
    BalancerLab,
    fetch,
    haproxy_pid,
    space_of,
    wrk_result,
)
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import RunningCloud, kill
from tests.support.tls_certificates import self_signed

pytestmark = [pytest.mark.slow, pytest.mark.long]
MONITOR = {"type": "HTTP", "delay": 1, "timeout": 1, "max_retries": 1, "max_retries_down": 1}


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BalancerLab]:
    machines = BalancerLab(tmp_path_factory.mktemp("lb"))
    yield machines
    machines.end()


def pool(address: str, *ports: int, subnet_id: str | None = None, **more: Any) -> dict[str, Any]:
    members = [
        {"address": address, "protocol_port": port, "subnet_id": subnet_id} for port in ports
    ]
    name = f"{address} {ports} {more}"
    return {
        "name": name,
        "protocol": "HTTP",
        "lb_algorithm": "ROUND_ROBIN",
        "members": members,
    } | more


def listener(port: int, default_pool: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"protocol": "HTTP", "protocol_port": port, "default_pool": default_pool} | more


def node_of(lab: BalancerLab, balancer: dict[str, Any]) -> RunningCloud:
    port = lab.api("GET", f"{NETWORK}/ports/{balancer['vip_port_id']}")["port"]
    return lab.alpha if port["binding:host_id"] == "alpha" else lab.beta


def move_to(lab: BalancerLab, balancer: dict[str, Any], node: RunningCloud) -> None:
    if node_of(lab, balancer) is not node:
        lab.change(balancer["id"], "PUT", f"loadbalancers/{balancer['id']}/failover")
    assert node_of(lab, balancer) is node


def store_certificate(lab: BalancerLab, name: str) -> str:
    secret = {
        "payload": base64.b64encode(self_signed(name).bundle).decode(),
        "payload_content_type": "application/octet-stream",
        "payload_content_encoding": "base64",
    }
    return str(lab.api("POST", "/key-manager/v1/secrets", secret)["secret_ref"])


def test_tls_termination_and_protocols(lab: BalancerLab) -> None:
    subnet = lab.subnet("10.1.0")
    member = lab.members(subnet)
    terminated = listener(
        443,
        pool(member, 8001),
        protocol="TERMINATED_HTTPS",
        default_tls_container_ref=store_certificate(lab, "default.test"),
        sni_container_refs=[store_certificate(lab, "other.test")],
        tls_versions=["TLSv1.3"],
        alpn_protocols=["http/1.1"],
        hsts_max_age=60,
        hsts_preload=True,
        insert_headers={"X-Forwarded-For": "true", "X-Forwarded-Proto": "true"},
    )
    listeners = [
        terminated,
        listener(80, pool(member, 8002, protocol="TCP"), protocol="TCP"),
        listener(81, pool(member, 8004, protocol="PROXY")),
        listener(82, pool(member, 8004, protocol="PROXYV2"), protocol="TCP"),
        listener(83, pool(member, 8003), allowed_cidrs=["192.0.2.0/24"]),
    ]
    balancer, address = lab.balancer(subnet, listeners=listeners)
    until(lambda: lab.answers(address), "the floating IP")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2", "http/1.1"])
    for name, expected in (("other.test", b"other.test"), ("unknown.test", b"default.test")):
        connection = context.wrap_socket(lab.connect(address, 443), server_hostname=name)
        client = connection.getsockname()[0]
        assert expected in (connection.getpeercert(binary_form=True) or b"")
        assert connection.selected_alpn_protocol() == "http/1.1"
        answer = fetch(connection)
        assert answer.text.split() == ["8001", balancer["vip_address"], client, "https"]
        assert answer.getheader("Strict-Transport-Security") == "max-age=60; preload"
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError):
        context.wrap_socket(lab.connect(address, 443))
    for port in (81, 82):
        assert fetch(lab.connect(address, port)).text.split()[1] == client
    assert not lab.answers(address, 83)

    node = node_of(lab, balancer)
    process = Path(f"/proc/{haproxy_pid(node, balancer['id'])}")
    user = private_user(BALANCER_USERS, balancer["id"])
    assert f"Uid:\t{user}\t" in (process / "status").read_text()
    assert "CapEff:\t0000000000000000" in (process / "status").read_text()
    assert not {"etc", "root", "tmp", "var"} & {path.name for path in process.glob("root/*")}
    assert all(not path.stat().st_mode & 0o077 for path in root_of(space_of(node)).rglob("*.pem"))
    lab.api("DELETE", f"{LBAAS}/loadbalancers/{balancer['id']}?cascade=true")
    until(lambda: not (root_of(space_of(node)) / balancer["id"]).exists(), "the removal")
    assert not (process / "exe").exists()


def test_first_matching_policy_applies(lab: BalancerLab) -> None:
    subnet = lab.subnet("10.2.0")
    member, url = lab.members(subnet), "http://a.test/%41%CC$HOME'#x"

    def rule(kind: str, comparison: str, value: str, **more: Any) -> dict[str, Any]:
        return {"type": kind, "compare_type": comparison, "value": value} | more

    policies: list[dict[str, Any]] = [
        {
            "action": "REDIRECT_TO_POOL",
            "redirect_pool": pool(member, 8002),
            "rules": [rule("FILE_TYPE", "EQUAL_TO", "jpg")],
        },
        {
            "action": "REJECT",
            "rules": [
                rule("PATH", "STARTS_WITH", "/private"),
                rule("COOKIE", "EQUAL_TO", "yes", key="it's$ok", invert=True),
            ],
        },
        {
            "action": "REDIRECT_TO_URL",
            "redirect_url": url,
            "rules": [rule("HEADER", "CONTAINS", "-f", key="X-Test")],
        },
        {
            "action": "REDIRECT_PREFIX",
            "redirect_prefix": "https://b.test",
            "redirect_http_code": 308,
            "rules": [rule("HOST_NAME", "REGEX", r"^\w+\.old\.test$")],
        },
    ]
    ordered = [{**policy, "position": at} for at, policy in enumerate(policies, 1)]
    _, address = lab.balancer(
        subnet, listeners=[listener(80, pool(member, 8001), l7policies=ordered)]
    )
    until(lambda: lab.answers(address), "the floating IP")

    def outcome(path: str, **headers: str) -> tuple[int, str]:
        answer = fetch(lab.connect(address, 80), path, **headers)
        return answer.status, answer.getheader("Location") or answer.text[:4]

    assert outcome("/jpg") == (200, "8001")
    assert outcome("/private/a.jpg?x=1") == (200, "8002")
    assert outcome("/private/a")[0] == 403
    assert outcome("/private/a", Cookie="it's$ok=yes") == (200, "8001")
    assert outcome("/", **{"X-Test": "rm -f"}) == (302, url)
    assert outcome("/a?b", Host="WWW.old.test:80") == (308, "https://b.test/a?b")


def test_reloads_keep_connections_persistence_health_and_statistics(lab: BalancerLab) -> None:
    subnet = lab.subnet("10.3.0")
    member = lab.members(subnet)
    monitor = MONITOR | {"url_path": "/health"}
    kinds = (
        {"type": "SOURCE_IP"},
        {"type": "HTTP_COOKIE"},
        {"type": "APP_COOKIE", "cookie_name": "session"},
    )
    listeners = [listener(80, pool(member, 8001, 8002, 8003, healthmonitor=monitor))] + [
        listener(port, pool(member, 8001, 8002, session_persistence=kind))
        for port, kind in enumerate(kinds, 81)
    ]
    balancer, address = lab.balancer(subnet, listeners=listeners)
    balancer_id, node = balancer["id"], node_of(lab, balancer)
    [changed] = lab.get(f"listeners?load_balancer_id={balancer_id}&protocol_port=80")
    members = f"pools/{changed['default_pool_id']}/members?sort=protocol_port:asc"

    def health() -> list[str]:
        return [row["operating_status"] for row in lab.get(members)]

    def served_by(port: int, **headers: str) -> set[str]:
        return {fetch(lab.connect(address, port), **headers).text[:4] for _ in range(4)}

    until(lambda: health() == ["ONLINE", "ONLINE", "ERROR"], "the health checks")
    until(lambda: lab.answers(address), "the floating IP")
    assert lab.get(f"loadbalancers/{balancer_id}")["operating_status"] == "DEGRADED"
    sessions: list[tuple[int, dict[str, str]]] = [(81, {})]
    for port in (82, 82, 83, 83):
        cookie = fetch(lab.connect(address, port), "/login").headers.get_all("Set-Cookie") or []
        sessions.append((port, {"Cookie": cookie[-1].partition(";")[0]}))
    before = [served_by(port, **headers) for port, headers in sessions]
    assert [len(served) for served in before] == [1] * 5
    assert before[1] != before[2]
    assert before[3] != before[4]

    idle, load = lab.connect(address, 80), lab.wrk(f"http://{address}/", 300, 16)
    lab.change_times_s.clear()
    for limit in range(1000, 1010):
        body = {"listener": {"connection_limit": limit}}
        lab.change(balancer_id, "PUT", f"listeners/{changed['id']}", body)
        assert served_by(80) <= {"8001", "8002"}
    pid = haproxy_pid(node, balancer_id)
    kill(node.pid("network"))
    lab.change(balancer_id, "PUT", f"loadbalancers/{balancer_id}", {"loadbalancer": {"name": "a"}})
    assert haproxy_pid(node, balancer_id) == pid
    load.send_signal(signal.SIGINT)
    requests, failures = wrk_result(load)
    print(f"{requests} requests; median change {statistics.median(lab.change_times_s):.2f} s")
    assert failures == 0
    assert fetch(idle).status == 200
    assert [served_by(port, **headers) for port, headers in sessions[::-1]] == before[::-1]
    path = f"listeners/{changed['id']}/stats"
    until(lambda: lab.get(path)["total_connections"] >= 16 * 5, "the statistics")

    kill(pid)
    until(lambda: lab.answers(address), "the restart", 10)
    lab.change(
        balancer_id, "PUT", f"listeners/{changed['id']}", {"listener": {"admin_state_up": False}}
    )
    assert not lab.answers(address)


def test_members_are_limited_to_the_networks_of_the_load_balancer(lab: BalancerLab) -> None:
    subnet, routed = lab.subnet("10.4.0"), lab.subnet("10.4.1")
    project = lab.api("POST", "/identity/v3/projects", {"project": {"name": "other"}})["project"]
    attached = lab.subnet("10.4.2", routed=False)
    foreign = lab.subnet("10.4.3", routed=False, project_id=project["id"])
    gateway = lab.api("GET", f"{NETWORK}/subnets?network_id={lab.public}")["subnets"][0][
        "gateway_ip"
    ]
    for other in (attached, foreign):  # The members need the network's bridge on alpha.
        lab.create(
            "ports",
            network_id=other["network_id"],
            device_owner="test",
            **{"binding:host_id": "alpha"},
        )
    lab.haproxy(
        lab.machine,
        "frontend host\n mode http\n timeout client 5s\n bind :8001\n http-request return\n",
    )
    foreign_member = lab.members(foreign)
    _, foreign_address = lab.balancer(
        foreign, project_id=project["id"], listeners=[listener(8001, pool(foreign_member, 8001))]
    )
    until(lambda: lab.answers(foreign_address, 8001), "the other project's floating IP")
    pools = [
        pool(lab.members(routed), 8001),
        pool(lab.members(attached), 8001, subnet_id=attached["id"]),
        pool("10.4.0.99", 80),  # The VIP itself.
        *(
            pool(target, 8001)
            for target in (foreign_member, foreign_address, gateway, lab.network.address(0))
        ),
    ]
    listeners = [
        listener(port, item, timeout_member_connect=200) for port, item in enumerate(pools, 80)
    ]
    balancer, address = lab.balancer(subnet, vip_address="10.4.0.99", listeners=listeners)
    until(lambda: lab.answers(address) and lab.answers(address, 81), "the members")
    [port] = lab.api("GET", f"{NETWORK}/ports?device_owner=Octavia:member")["ports"]
    assert fetch(lab.connect(address, 81)).text.split()[1] == port["fixed_ips"][0]["ip_address"]
    assert [fetch(lab.connect(address, port)).status for port in range(82, 87)] == [503] * 5
    router = names.router_namespace(space_of(lab.alpha), lab.router["id"])
    assert fetch(lab.connect(gateway, 8001, router)).status == 200
    space = names.balancer_namespace(space_of(node_of(lab, balancer)), balancer["id"])
    with pytest.raises(TimeoutError):
        lab.connect("169.254.169.254", 80, space)

    member = {"address": "10.4.2.9", "protocol_port": 80}
    member["subnet_id"] = lab.subnet("10.4.2", routed=False)["id"]
    with pytest.raises(Conflict, match="overlap"):
        lab.api("POST", f"{LBAAS}/pools/{balancer['pools'][0]['id']}/members", {"member": member})


def test_monitors_algorithms_and_certificate_renewal(lab: BalancerLab) -> None:
    subnet = lab.subnet("10.8.0")
    member = lab.members(subnet)
    certificate = {"default_tls_container_ref": store_certificate(lab, "old.test")}
    terminated = listener(443, pool(member, 8001), protocol="TERMINATED_HTTPS", **certificate)
    tls_server, tls_address = lab.balancer(subnet, listeners=[terminated])
    cases = (
        ("TCP", "LEAST_CONNECTIONS"),
        ("HTTPS", "SOURCE_IP"),
        ("TLS-HELLO", "SOURCE_IP_PORT"),
    )
    pools = [
        pool(
            tls_server["vip_address"],
            *(443, 444),
            protocol="HTTPS",
            lb_algorithm=algorithm,
            healthmonitor=MONITOR | {"type": kind},
        )
        for kind, algorithm in cases
    ]
    listeners = [listener(port, item, protocol="HTTPS") for port, item in enumerate(pools, 80)]
    balancer, address = lab.balancer(subnet, listeners=listeners)

    def health() -> list[str]:
        paths = (f"pools/{item['id']}/members?sort=protocol_port:asc" for item in balancer["pools"])
        return [row["operating_status"] for path in paths for row in lab.get(path)]

    until(lambda: health() == ["ONLINE", "ERROR"] * 3, "the health checks")
    renewal = {"listener": {"default_tls_container_ref": store_certificate(lab, "new.test")}}
    lab.change(tls_server["id"], "PUT", f"listeners/{tls_server['listeners'][0]['id']}", renewal)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    for target in ((tls_address, 443), (address, 80), (address, 81), (address, 82)):
        connection = context.wrap_socket(lab.connect(*target))
        assert b"new.test" in (connection.getpeercert(binary_form=True) or b"")
        assert fetch(connection).status == 200
    for item in (balancer, tls_server):
        lab.api("DELETE", f"{LBAAS}/loadbalancers/{item['id']}?cascade=true")


def test_ipv6_address_with_security_groups(lab: BalancerLab) -> None:
    subnet = lab.subnet("10.9.0")
    member = lab.members(subnet)
    ipv6 = lab.create("subnets", network_id=subnet["network_id"], cidr="fd09::/64", ip_version=6)
    path = f"{NETWORK}/routers/{lab.router['id']}/add_router_interface"
    lab.api("PUT", path, {"subnet_id": ipv6["id"]})
    group_id = lab.create("security-groups", name="vip")["id"]
    rule = {"direction": "ingress", "ethertype": "IPv6", "protocol": "tcp"}
    ports = {"port_range_min": 80, "port_range_max": 80}
    lab.create("security-group-rules", security_group_id=group_id, **rule, **ports)
    listeners = [
        listener(port, pool(member, 7921 + port, subnet_id=subnet["id"])) for port in (80, 81)
    ]
    body = {"vip_subnet_id": ipv6["id"], "vip_sg_ids": [group_id], "listeners": listeners}
    balancer = lab.change("", "POST", "loadbalancers", {"loadbalancer": body})
    router = names.router_namespace(space_of(lab.alpha), lab.router["id"])
    until(lambda: lab.answers(balancer["vip_address"], 80, router), "the IPv6 address")
    assert not lab.answers(balancer["vip_address"], 81, router)
    lab.api("DELETE", f"{LBAAS}/loadbalancers/{balancer['id']}?cascade=true")


def test_throughput_matches_a_configuration_by_hand(lab: BalancerLab) -> None:
    subnet = lab.subnet("10.5.0")
    member = lab.members(subnet)
    listeners = [listener(80, pool(member, 8001, 8002, healthmonitor=MONITOR))]
    balancer, address = lab.balancer(subnet, listeners=listeners)
    move_to(lab, balancer, lab.alpha)
    members = (f"{member}:8001", f"{member}:8002")
    assert lab.relative_throughput(balancer["id"], address, members, 32) >= 0.9


def test_load_balancer_leaves_a_dead_host(lab: BalancerLab) -> None:
    subnet = lab.subnet("10.6.0")
    balancer, address = lab.balancer(
        subnet, listeners=[listener(80, pool(lab.members(subnet), 8001))]
    )
    move_to(lab, balancer, lab.alpha)
    move_to(lab, balancer, lab.beta)
    until(lambda: lab.answers(address), "the failover")
    until(lambda: not haproxy_pid(lab.alpha, balancer["id"]), "the removal on alpha")
    path = f"loadbalancers/{balancer['id']}/stats"
    counted = until(lambda: lab.get(path)["total_connections"], "the statistics")

    lab.network.unplug(1)  # Beta keeps running its copy.
    started_s = time.monotonic()
    until(lambda: node_of(lab, balancer) is lab.alpha and lab.answers(address), "the move")
    print(f"served again after {time.monotonic() - started_s:.1f} s")
    until(lambda: lab.get(path)["total_connections"] > counted, "the statistics")
    assert haproxy_pid(lab.beta, balancer["id"])
    lab.network.plug(1)
    prefix = f"{space_of(lab.beta)}-b"
    until(lambda: lab.answers(address) and not list_namespaces(prefix), "beta's cleanup", 90)
    until(lambda: not haproxy_pid(lab.beta, balancer["id"]), "the removal on beta")
    assert lab.settle(balancer["id"])["provisioning_status"] == "ACTIVE"


def test_load_balancer_serves_after_a_restart_of_the_cloud(lab: BalancerLab) -> None:
    listeners = [{"protocol": "HTTP", "protocol_port": 80}]
    balancer, address = lab.balancer(lab.subnet("10.7.0"), listeners=listeners)
    move_to(lab, balancer, lab.alpha)
    process = Path(f"/proc/{haproxy_pid(lab.alpha, balancer['id'])}")
    lab.open_to_other_nodes()  # Restarts alpha.
    assert not (process / "exe").exists()

    def status() -> int:
        try:
            return fetch(lab.connect(address, 80)).status
        except OSError:
            return 0

    assert until(status, "the restart") == 503
    assert lab.settle(balancer["id"])["provisioning_status"] == "ACTIVE"

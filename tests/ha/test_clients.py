"""Clients of a cloud that loses a node: through each node's address, and through a virtual IP."""

from __future__ import annotations

import json
import shutil
import socket
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import boto3
import pytest
import requests
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from keystoneauth1 import exceptions, session
from keystoneauth1.identity import v3

from ringstack.noded.database_cluster import packages
from sim.chaos.network import SUBNET, ip
from tests.support import tool_install
from tests.support.labs.ha_lab import HaLab, Machine, until
from tests.support.servers.postgres import PostgresServer

pytestmark = [pytest.mark.slow, pytest.mark.long]
VIRTUAL_IP = f"{SUBNET}.100"
TEMPLATE = {"Resources": {"Handle": {"Type": "AWS::CloudFormation::WaitConditionHandle"}}}


def test_clients_work_through_any_node(tmp_path: Path, postgres: PostgresServer) -> None:
    with HaLab(tmp_path, database=postgres.new_database()) as lab:
        first, second, third = lab.nodes
        first.power_off()
        for machine in (second, third):
            catalog = machine.api().call("GET", "/identity/v3/auth/catalog")["catalog"]
            urls = [endpoint["url"] for entry in catalog for endpoint in entry["endpoints"]]
            assert {urlsplit(url).hostname for url in urls} == {machine.address}
        second.client("openstack", "network", "create", "survivor")
        assert "survivor" in third.client("openstack", "network", "list").stdout

        # A template that was uploaded through one node is read by another.
        (lab.root / "template").write_text(json.dumps(TEMPLATE))
        second.client("openstack", "container", "create", "templates")
        second.client("openstack", "object", "create", "templates", "template")
        api = third.api()
        for path in ("/templates/template", f"/v1/AUTH_{api.project_id}/templates/template"):
            body = {"template_url": second.object_url + path}
            api.call("POST", f"/orchestration/v1/{api.project_id}/validate", body)

        # A login link of one node works once, on any node.
        form = dict(parse_qsl(urlsplit(second.cloud.command("console").strip()).query))
        statuses = [
            requests.post(
                f"{machine.api_url}/console/enter",
                form,
                headers={"Origin": machine.api_url},
                allow_redirects=False,
                timeout=30,
            ).status_code
            for machine in (third, third, second)
        ]
        assert statuses == [303, 401, 401]
        assert requests.post(f"{second.api_url}/login-links", timeout=30).status_code == 404


class Clients:
    """An S3 client and a catalog client that use the variables of `ringstack env`."""

    def __init__(self, variables: dict[str, str]) -> None:
        self._variables = variables
        self.s3 = boto3.client(
            "s3",
            endpoint_url=variables["AWS_ENDPOINT_URL"],
            aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
            region_name=variables["AWS_REGION"],
            verify=variables["AWS_CA_BUNDLE"],
            config=Config(connect_timeout=1, read_timeout=3, retries={"total_max_attempts": 1}),
        )

    def write_object(self) -> bool:
        try:
            self.s3.create_bucket(Bucket="kept")
            self.s3.put_object(Bucket="kept", Key="key", Body=b"data")
        except (BotoCoreError, ClientError):
            return False
        return True

    def read_object(self) -> bool:
        try:
            return bool(self.s3.get_object(Bucket="kept", Key="key")["Body"].read() == b"data")
        except (BotoCoreError, ClientError):
            return False

    def follow_catalog(self) -> bool:
        """Log in, and return True if Networking and Swift respond at their catalog URLs."""
        names = ("auth_url", "username", "password", "project_name")
        options: dict[str, Any] = {name: self._variables[f"OS_{name.upper()}"] for name in names}
        password = v3.Password(**options, user_domain_id="default", project_domain_id="default")
        client = session.Session(password, verify=self._variables["OS_CACERT"], timeout=5)
        client.session.trust_env = False
        try:
            client.get("/v2.0/networks", endpoint_filter={"service_type": "network"})
            reply = client.get("/kept/key", endpoint_filter={"service_type": "object-store"})
        except exceptions.ClientException:
            return False
        return bool(reply.content == b"data")


def install_keepalived() -> None:
    tool_install.debian(lambda: {name for name in ("keepalived", "curl") if not shutil.which(name)})


def is_cluster_healthy(machine: Machine) -> bool:
    output = machine.cloud.command("ha", "status", "--json", check=False)
    return bool(json.loads(output)["verdict"] == "healthy")


def start_keepalived(machine: Machine) -> None:
    """Run keepalived on a machine, with the configuration that the command prints there."""
    options = ("--address", f"{VIRTUAL_IP}/24", "--interface", "eth0")
    path = machine.directory / "keepalived.conf"
    path.write_text(machine.cloud.command("ha", "keepalived", *options))
    pid_files = [machine.directory / name for name in ("keepalived.pid", "vrrp.pid")]
    for pid_file in pid_files:
        pid_file.unlink(missing_ok=True)
    machine.spawn(
        "keepalived",
        "keepalived",
        "-n",
        "-l",
        "-P",
        "-f",
        path,
        "-p",
        pid_files[0],
        "-r",
        pid_files[1],
    )


def holders(lab: HaLab) -> list[Machine]:
    """Return the machines that have the virtual IP."""
    return [
        machine
        for machine in lab.nodes
        if f"{VIRTUAL_IP}/" in ip(f"-n {lab.network.namespace(machine.number)} addr")
    ]


def test_the_virtual_ip_follows_a_healthy_node(tmp_path: Path, postgres: PostgresServer) -> None:
    install_keepalived()
    settings = {
        "listen": "0.0.0.0",
        "tls": True,
        "public_url": f"https://{VIRTUAL_IP}:5000",
        "public_object_url": f"https://{VIRTUAL_IP}:8080",
    }
    with HaLab(tmp_path, database=postgres.new_database(), settings=settings) as lab:
        variables = json.loads(lab.nodes[1].cloud.command("env", "--format", "json"))
        bundle = variables["OS_CACERT"]
        for machine in lab.nodes:
            for port in (5000, 8080):
                url = f"https://{machine.address}:{port}/healthcheck"
                assert requests.get(url, verify=bundle, timeout=30).text == "OK"
            start_keepalived(machine)
        until(lambda: len(holders(lab)) == 1, "the election")
        clients = Clients(variables)
        until(clients.write_object, "the first object")

        def fail_over(name: str, fault: Callable[[Machine], object]) -> Machine:
            (holder,) = holders(lab)
            start_s = time.monotonic()
            fault(holder)
            until(lambda: holder not in holders(lab), f"the release after {name}")
            until(clients.read_object, f"S3 after {name}")
            until(clients.follow_catalog, f"the APIs after {name}")
            print(f"{name}: {time.monotonic() - start_s:.1f} s")
            return holder

        # The outage lasts until every node has lowered its priority.
        with postgres.stopped():
            url = f"{variables['OS_AUTH_URL'].removesuffix('/identity/v3')}/healthcheck"
            assert requests.get(url, verify=bundle, timeout=30).status_code == 503
            (holder,) = holders(lab)
            assert clients.read_object()
            logs = [machine.directory / "keepalived.log" for machine in lab.nodes]
            until(
                lambda: all("from 100 to 50" in log.read_text() for log in logs), "the checks", 90
            )
            assert holders(lab) == [holder]
            assert clients.read_object()
        until(clients.follow_catalog, "the APIs after the outage")
        until(lambda: len(holders(lab)) == 1, "a single holder")

        def isolate(machine: Machine) -> None:
            lab.network.split([machine.number], [other.number for other in lab.others(machine)])

        isolated = fail_over("a partition", isolate)
        lab.network.heal()
        url = f"https://{isolated.address}:8080/healthcheck"
        until(lambda: requests.get(url, verify=bundle, timeout=30).ok, "the healed partition")
        fail_over("`ringstack down`", Machine.stop).start()
        fail_over("a power failure", Machine.power_off)


def is_certified_for_virtual_ip(address: tuple[str, int], ca_file: str) -> bool:
    context = ssl.create_default_context(cafile=ca_file)
    try:
        with socket.create_connection(address, timeout=30) as connection:
            context.wrap_socket(connection, server_hostname=VIRTUAL_IP).close()
    except OSError:
        return False
    return True


def test_the_documented_steps_survive_the_node_with_the_database(tmp_path: Path) -> None:
    """The steps of docs/operations/virtual-ip.md, after a real `ha enable` with TLS."""
    install_keepalived()
    with tool_install.install_lock():
        packages.install(print, is_controller=True)
    with HaLab(tmp_path, settings={"tls": True}) as lab:
        first = lab.nodes[0]
        first.command("ha", "enable")
        for machine in lab.nodes:
            machine.command("config", "set", "listen", "0.0.0.0")
            machine.stop()
            machine.start()
            until(lambda: is_cluster_healthy(first), "the database cluster", 120)
        # The command fails if this node already runs the PostgreSQL primary.
        first.cloud.command("ha", "switchover", first.name, check=False)
        until(lambda: is_cluster_healthy(first), "the switchover", 120)
        start_keepalived(first)
        until(lambda: holders(lab) == [first], "the election")
        for machine in lab.others(first):
            start_keepalived(machine)
        urls = {"public_url": 5000, "public_object_url": 8080}
        for key, port in urls.items():
            first.command("config", "set", key, f"https://{VIRTUAL_IP}:{port}")
        ca_file = json.loads(first.cloud.command("env", "--format", "json"))["OS_CACERT"]
        addresses = [(machine.address, port) for machine in lab.nodes for port in urls.values()]
        until(
            lambda: all(is_certified_for_virtual_ip(address, ca_file) for address in addresses),
            "the new certificates",
        )
        clients = Clients(json.loads(first.cloud.command("env", "--format", "json")))
        until(clients.write_object, "the first object")
        until(clients.follow_catalog, "the APIs")
        assert holders(lab) == [first]

        start_s = time.monotonic()
        first.power_off()
        until(clients.read_object, "S3")
        print(f"S3: {time.monotonic() - start_s:.1f} s")
        until(clients.follow_catalog, "the APIs", 90)
        print(f"APIs: {time.monotonic() - start_s:.1f} s")

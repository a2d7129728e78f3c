"""Real managed guests on two hosts and a network without a router, one of them hostile."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from networkd.agent.netns import call_in_namespace
from ringstack.image_builder import engine_image
from ringstack.machine.privileges import find_system_tools
from ringstack.services.managed_guests.contract import (
    ENGINE_PROPERTY,
    GATEWAY_ADDRESS,
    VERSION_PROPERTY,
)
from tests.api.sdk_clients import aws_client
from tests.support import tool_install
from tests.support.labs import hostile_guest
from tests.support.labs.two_node_lab import TwoNodeLab, until
from tests.support.running_cloud import RunningCloud, kill

pytestmark = [pytest.mark.slow, pytest.mark.long]
NETWORK, COMPUTE = "/network/v2.0", "/compute/v2.1"
BOOT_TIMEOUT_S = 600


class Instance:
    """A database instance on a host, with its server and port."""

    def __init__(self, lab: TwoNodeLab, host: str, network_id: str, **datastore: str) -> None:
        self._lab = lab
        aggregate = {"aggregate": {"name": host, "availability_zone": host}}
        aggregate_id = lab.api("POST", f"{COMPUTE}/os-aggregates", aggregate)["aggregate"]["id"]
        lab.api(
            "POST", f"{COMPUTE}/os-aggregates/{aggregate_id}/action", {"add_host": {"host": host}}
        )
        request = {
            "name": host,
            "flavorRef": lab.id_of(f"{COMPUTE}/flavors", "small"),
            "volume": {"size": 1},
            "datastore": datastore,
            "nics": [{"net-id": network_id}],
            "availability_zone": host,
        }
        instances = f"/database/v1.0/{lab.id_of('/identity/v3/projects', 'admin')}/instances"
        self.id = lab.api("POST", instances, {"instance": request})["instance"]["id"]
        self.path = f"{instances}/{self.id}"
        query = f"{NETWORK}/ports?name=guest-{self.id}"
        (self.port,) = until(lambda: lab.api("GET", query)["ports"], "the port")
        self.server = f"{COMPUTE}/servers/{self.port['device_id']}"
        until(
            lambda: lab.status_and_host(self.port["device_id"]) == ("ACTIVE", host),
            host,
            BOOT_TIMEOUT_S,
        )

    def show(self) -> Any:
        return self._lab.api("GET", self.path)["instance"]

    def console(self) -> str:
        return str(
            self._lab.api("POST", f"{self.server}/action", {"os-getConsoleOutput": {}})["output"]
        )


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[TwoNodeLab]:
    find_system_tools()
    # The nodes' namespaces cannot download packages.
    engine_image.ensure_disk(engine_image.ensure_files("postgresql", print), print)
    machines = TwoNodeLab(tmp_path)
    yield machines
    machines.end()


def signed_s3_requests(cloud: RunningCloud) -> list[tuple[str, dict[str, str]]]:
    """Create an object, and return GET requests for it with a temporary and a permanent key."""
    s3 = aws_client(cloud, "s3")
    s3.create_bucket(Bucket="assets")
    s3.put_object(Bucket="assets", Key="greeting", Body=b"hello")
    session = aws_client(cloud, "sts").get_session_token()["Credentials"]
    requests = []
    for credentials in (
        Credentials(session["AccessKeyId"], session["SecretAccessKey"], session["SessionToken"]),
        Credentials(cloud.env["AWS_ACCESS_KEY_ID"], cloud.env["AWS_SECRET_ACCESS_KEY"]),
    ):
        request = AWSRequest("GET", f"https://{GATEWAY_ADDRESS}/assets/greeting")
        S3SigV4Auth(credentials, "s3", cloud.env["AWS_DEFAULT_REGION"]).add_auth(request)
        requests.append(("/assets/greeting", dict(request.headers)))
    return requests


def add_hostile_image(lab: TwoNodeLab, owner: str, target: dict[str, Any]) -> None:
    """Add version 99 of MariaDB: PostgreSQL's disk with the hostile bootstrap.

    Guests of different engines are not peers, like the guests of different projects.
    """
    disk, program = lab.root / "hostile.raw", lab.root / "bootstrap.py"
    original = engine_image.ensure_disk(engine_image.ensure_files("postgresql", print), print)
    tool_install.run("cp", "--sparse=always", original, disk)
    program.write_text(f"{Path(hostile_guest.__file__).read_text()}\nmain({target!r})\n")
    script = lab.root / "debugfs"
    script.write_text(f"cd /usr/lib/ringstack\nrm bootstrap.py\nwrite {program} bootstrap.py\n")
    tool_install.run("debugfs", "-w", "-f", script, f"{disk}?offset={engine_image.BOOT_MIB << 20}")
    lab.alpha.run(
        *("openstack", "image", "create", "--file", disk, "--project", owner, "hostile"),
        *(f"--property={ENGINE_PROPERTY}=mariadb", f"--property={VERSION_PROPERTY}=99"),
    )
    disk.unlink()


def test_a_guest_works_and_a_hostile_guest_reaches_nothing_else(lab: TwoNodeLab) -> None:
    image = json.loads(lab.alpha.command("image", "build", "postgresql", "--json"))
    network_id = lab.api("POST", f"{NETWORK}/networks", {"network": {}})["network"]["id"]
    subnet = {"network_id": network_id, "ip_version": 4, "cidr": "10.9.0.0/24"}
    lab.api("POST", f"{NETWORK}/subnets", {"subnet": subnet})
    victim = Instance(lab, "beta", network_id, type="postgresql")

    drive = lab.beta.data / "compute" / "m" / f"{victim.port['device_id']}.config"
    (token,) = re.findall(rb'"token":"([\w-]+)"', drive.read_bytes())
    dhcp_ports = lab.api(
        "GET", f"{NETWORK}/ports?network_id={network_id}&device_owner=network:dhcp"
    )
    endpoints = [
        (victim.port["fixed_ips"][0]["ip_address"], 5432),
        (GATEWAY_ADDRESS, 80),
        (GATEWAY_ADDRESS, 443),
        *((port["fixed_ips"][0]["ip_address"], 53) for port in dhcp_ports["ports"]),
    ]
    s3 = call_in_namespace(lab.network.namespace(0), lambda: signed_s3_requests(lab.alpha))
    target = {"port_id": victim.port["id"], "token": token.decode(), "endpoints": endpoints}
    add_hostile_image(lab, image["owner"], target | {"s3": s3})
    until(
        lambda: re.search("applied generation|Traceback", victim.console()),
        "the agent",
        BOOT_TIMEOUT_S,
    )
    assert "Traceback" not in victim.console(), victim.console()
    until(lambda: victim.show()["operating_status"] == "HEALTHY", "the report")
    attacker = Instance(lab, "alpha", network_id, type="mariadb")
    pattern = re.compile(r"RESULTS (.*) END|Traceback")
    match = until(lambda: pattern.search(attacker.console()), "the attack", BOOT_TIMEOUT_S)
    assert json.loads(match[1] or "null") == {
        "desired": 200,
        "stolen token": [401, 401],
        "other routes": [404],
        "s3": [200, 403],
        "large report": 413,
        "reachable": [[GATEWAY_ADDRESS, 443]],
        "flood": [400, 429],
    }, attacker.console()

    # The agent reconnects after the gateways and the API process have restarted.
    for node, name in ((lab.alpha, "network"), (lab.beta, "network"), (lab.alpha, "apid")):
        kill(node.pid(name))
    status = ("openstack", "token", "issue")
    until(lambda: lab.alpha.run(*status, check=False).returncode == 0, "the API")
    applied = victim.console().count("applied generation")
    lab.api("POST", f"{victim.path}/databases", {"databases": [{"name": "later"}]})
    until(lambda: victim.console().count("applied generation") > applied, "the new generation")

    lab.api("POST", f"{victim.server}/action", {"os-stop": None})
    until(lambda: lab.status_and_host(victim.port["device_id"])[0] == "SHUTOFF", "the stop", 120)
    assert re.search(r"ringstack-agent: stopping.*: stopped", victim.console(), re.DOTALL)
    for instance in (victim, attacker):
        lab.api("DELETE", instance.path)
    ports = f"{NETWORK}/ports?project_id={image['owner']}"
    until(lambda: not lab.api("GET", ports)["ports"], "the deletion", 120)

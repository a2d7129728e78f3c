"""Octavia's Tempest plugin and the `openstack loadbalancer` and `openstack secret` commands.

docs/reference/conformance-load-balancer.md lists the excluded tests with their reasons.
"""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringstack.services.load_balancer.api.kinds import PROVIDERS
from tests.support import figures, tempest_run, tool_install
from tests.support.labs.two_node_lab import TwoNodeLab, until
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
VENV = Path(__file__).parents[2] / ".venv" / "octavia"
PACKAGES = (
    *("tempest==47.0.0", "octavia-tempest-plugin==3.5.0", "python-openstackclient==10.5.0"),
    *("python-octaviaclient==3.15.0", "python-barbicanclient==7.6.0"),
    "barbican-tempest-plugin==4.6.0",  # Defines the option that enables the TLS tests.
)
API = r"octavia_tempest_plugin\.tests\.api\.v2\."
EXCLUDED = (
    "test_amphora|test_availability_zone|test_flavor|(?i:udp_|sctp_)|prometheus_|_PING_"
    "|test_HTTP_LC_backup_member_list"
)
POLL_INTERVAL_S = 0.1


@pytest.fixture(scope="module")
def tools() -> Path:
    """The directory with the suite's and the client's executables."""
    return tool_install.environment(VENV, *PACKAGES)


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud in its own network namespace, whose host runs the real HAProxy."""
    lab = TwoNodeLab(tmp_path_factory.mktemp("lb"), alone=True)
    until(lambda: lab.api("GET", "/network/v2.0/agents")["agents"], "the network agent")
    yield lab.alpha
    lab.end()


def test_loadbalancer_and_secret_commands(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    def run(command: str) -> str:
        return cloud.run(tools / "openstack", *command.split()).stdout

    def show(command: str) -> Any:
        return json.loads(run(f"{command} -f json"))

    for command in (
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=www.example.com -keyout key -out certificate",
        "pkcs12 -export -inkey key -in certificate -passout pass: -out bundle",
    ):
        cloud.run("openssl", *command.split(), cwd=tmp_path)
    payload = base64.b64encode((tmp_path / "bundle").read_bytes()).decode()
    stored = show(
        f"secret store --name tls -t application/octet-stream -e base64 --payload {payload}"
    )
    secret = stored["Secret href"]
    assert [row["Name"] for row in show("secret list")] == ["tls"]
    assert show(f"secret get {secret}")["Status"] == "ACTIVE"
    run("network create web")
    run("subnet create --network web --subnet-range 10.9.0.0/24 web")
    for command in (
        "create --name lb --vip-subnet-id web --tag blue",
        (
            "listener create --name https --protocol TERMINATED_HTTPS --protocol-port 443 "
            f"--default-tls-container-ref {secret} lb"
        ),
        "pool create --name pool --listener https --protocol HTTP --lb-algorithm ROUND_ROBIN",
        "pool set --session-persistence type=HTTP_COOKIE pool",
        "healthmonitor create --name check --type HTTP --delay 5 --timeout 2 --max-retries 2 pool",
        "member create --name one --address 10.9.0.50 --protocol-port 80 --subnet-id web pool",
        "l7policy create --name deny --action REJECT https",
        "l7rule create --type PATH --compare-type STARTS_WITH --value /admin deny",
        "listener set --connection-limit 50 --insert-headers X-Forwarded-For=true https",
        "listener unset --connection-limit https",
        "pool unset --session-persistence pool",
        "member set --weight 3 pool one",
        "healthmonitor set --url-path /health check",
        "l7policy set --action REDIRECT_TO_URL --redirect-url https://example.com/ deny",
        "failover lb",
    ):
        run(f"loadbalancer {command} --wait")
    assert show("loadbalancer listener show https")["connection_limit"] == -1
    assert show("loadbalancer member show pool one")["weight"] == 3
    for command in (
        "list --tags blue",
        "listener list --loadbalancer lb",
        "pool list --loadbalancer lb",
        "member list pool",
        "healthmonitor list",
        "l7policy list --listener https",
        "l7rule list deny",
    ):
        assert len(show(f"loadbalancer {command}")) == 1, command
    assert show("loadbalancer stats show lb")["bytes_in"] == 0
    statuses = json.loads(run("loadbalancer status show lb"))["loadbalancer"]
    assert statuses["provisioning_status"] == "ACTIVE"
    assert {row["name"] for row in show("loadbalancer provider list")} == PROVIDERS.keys()
    assert show("loadbalancer flavor list") == show("loadbalancer availabilityzone list") == []
    project = cloud.env["OS_PROJECT_NAME"]
    assert show(f"loadbalancer quota set --pool 7 {project}")["pool"] == 7
    assert [row["pool"] for row in show("loadbalancer quota list")] == [7]
    run(f"loadbalancer quota reset {project}")
    assert show(f"loadbalancer quota show {project}") == show("loadbalancer quota defaults show")
    run("loadbalancer delete --cascade --wait lb")
    run(f"secret delete {secret}")
    run("network delete web")


def test_octavia_tempest_plugin_passes(cloud: RunningCloud, tools: Path, tmp_path: Path) -> None:
    """Set OCTAVIA_TESTS to a regular expression to run only a subset."""
    workspace, subset = tmp_path / "workspace", os.environ.get("OCTAVIA_TESTS", "")
    intervals = ("build_interval", "check_interval", "lb_build_interval")
    text = tempest_run.configuration(
        cloud,
        workspace,
        *("neutron", "nova", "glance"),
        auth={"create_isolated_networks": False},
        service_available={"barbican": True},
        network={"project_networks_reachable": True},
        load_balancer={
            "region": cloud.env["OS_REGION_NAME"],
            "provider": "haproxy",  # With the other names, tests also query the amphora API.
            "enabled_provider_drivers": ",".join(map(":".join, PROVIDERS.items())),
            "octavia_svc_username": cloud.env["OS_USERNAME"],
            "log_user_roles": False,
            **dict.fromkeys(intervals, POLL_INTERVAL_S),
            **dict.fromkeys(("build_timeout", "check_timeout", "lb_build_timeout"), 60),
        },
    )
    results, output = tempest_run.run(
        workspace,
        text,
        f"^{API}(?!.*({EXCLUDED})).*({subset})",
        concurrency=3,
        timeout_s=1400,
        inside=cloud.inside,
        tools=tools,
    )
    assert set(results.values()) == {"ok"}, output[-20_000:]
    if not subset:
        figures.check("octavia-tempest-plugin, without the excluded tests", results, output)

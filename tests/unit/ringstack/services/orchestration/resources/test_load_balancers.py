"""Tests of stacks with load balancers, against the real API and a host that applies all changes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from authd.vault import Vault
from core.auth.policy import Policy
from core.sql.schema_upgrade import migrate
from networkd.balancer_api import BalancerPortAPI
from ringstack.services.key_manager import app as key_manager_app
from ringstack.services.key_manager import migrations as key_manager_migrations
from ringstack.services.key_manager import rules as key_manager_rules
from ringstack.services.key_manager import service as key_manager_service
from ringstack.services.key_manager.secret_api import SecretAPI
from ringstack.services.load_balancer import app as load_balancer_app
from ringstack.services.load_balancer import migrations as load_balancer_migrations
from ringstack.services.load_balancer import rules as load_balancer_rules
from ringstack.services.load_balancer import service as load_balancer_service
from ringstack.services.orchestration.resources.octavia import BASE
from tests.support.services.balancer_host import FakeHost
from tests.support.services.compute_harness import IMAGE
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.stack_operations import completed_ids

ELB, NEUTRON = "AWS::ElasticLoadBalancingV2::", "/network/v2.0"


class BalancerHarness(OrchestrationHarness):
    """A harness whose load balancers stay pending until the next `run_until_idle`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        common = self.env, self.database
        vault = Vault(directory / "secrets", self.env)
        policy = Policy(key_manager_rules.RULES, directory / "policy" / "key-manager.yaml")
        secrets = key_manager_service.Service(*common, policy, "node1", vault)
        policy = Policy(load_balancer_rules.RULES, directory / "policy" / "load-balancer.yaml")
        self.balancers = load_balancer_service.Service(
            *common,
            policy,
            "node1",
            self.networks.api,
            SecretAPI(secrets),
            BalancerPortAPI(self.networks.api._service),
        )
        self.balancer_host = FakeHost(self.balancers)
        authenticate, address = self.app._authenticate, "http://cloud.test:5000"
        for schema in (key_manager_migrations.SCHEMA, load_balancer_migrations.SCHEMA):
            self.run(migrate(self.database, schema))
        self.service.apps.add(
            key_manager_app.API.create_app(secrets, authenticate, address),
            load_balancer_app.API.create_app(self.balancers, authenticate, address),
        )
        external = {"network": {"name": "public", "router:external": True}}
        network_id = self.admin("POST", "/networks", external, prefix=NEUTRON).body["network"]["id"]
        subnet = {"network_id": network_id, "cidr": "203.0.113.0/24", "ip_version": 4}
        self.admin("POST", "/subnets", {"subnet": subnet}, prefix=NEUTRON)
        self.run(self.balancer_host.settle())

    def run_until_idle(self, timeout_s: float = 20) -> None:
        self.run(self.balancer_host.settle())
        super().run_until_idle(timeout_s)

    def listed(self, path: str) -> list[dict[str, Any]]:
        """Return the objects of an Octavia collection."""
        return list(call_service(self, "GET", f"{BASE}/{path}")[path.rpartition("/")[2]])


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[BalancerHarness]:
    harness = BalancerHarness(tmp_path)
    yield harness
    harness.close()


def ref(name: str) -> dict[str, str]:
    return {"get_resource": name}


def octavia_template(service: str, *, weight: int, monitor: str, **action: Any) -> dict[str, Any]:
    def part(noun: str, **properties: Any) -> dict[str, Any]:
        return {"type": f"OS::{service}::{noun}", "properties": properties}

    member = part(
        "PoolMember", pool=ref("pool"), address="10.9.0.10%index%", protocol_port=80, weight=weight
    )
    timing = {"delay": 2, "timeout": 1, "max_retries": 2}
    return template_of(
        {"address": {"get_attr": ["balancer", "vip_address"]}},
        net=resource("OS::Neutron::Net"),
        subnet=resource("OS::Neutron::Subnet", network=ref("net"), cidr="10.9.0.0/24"),
        balancer=part("LoadBalancer", vip_subnet=ref("subnet")),
        listener=part("Listener", loadbalancer=ref("balancer"), protocol="HTTP", protocol_port=80),
        pool=part("Pool", listener=ref("listener"), protocol="HTTP", lb_algorithm="ROUND_ROBIN"),
        monitor=part("HealthMonitor", pool=ref("pool"), type=monitor, **timing),
        members=resource("OS::Heat::ResourceGroup", count=3, resource_def=member),
        policy=part("L7Policy", listener=ref("listener"), **action),
        rule=part(
            "L7Rule", l7policy=ref("policy"), type="PATH", compare_type="EQUAL_TO", value="/a"
        ),
    )


def test_parallel_changes_wait_for_the_load_balancer(harness: BalancerHarness) -> None:
    """The update also renames the types, and replaces the pool's only health monitor."""
    first = octavia_template("Neutron::LBaaS", weight=1, monitor="TCP", action="REJECT")
    before = completed_ids(harness, harness.create(first))
    assert harness.outputs()["address"].startswith("10.9.0.")
    action = {"action": "REDIRECT_TO_URL", "redirect_url": "https://a.test/"}
    second = octavia_template("Octavia", weight=5, monitor="HTTP", **action)
    after = completed_ids(harness, harness.change(second))
    assert {name for name in before if before[name] != after[name]} == {"monitor"}
    assert [item["weight"] for item in harness.listed(f"pools/{after['pool']}/members")] == [5] * 3
    assert [item["type"] for item in harness.listed("healthmonitors")] == ["HTTP"]
    assert [item["redirect_url"] for item in harness.listed("l7policies")] == ["https://a.test/"]
    assert (harness.delete(), harness.listed("loadbalancers")) == ("DELETE_COMPLETE", [])


def test_example_template_is_valid(harness: BalancerHarness) -> None:
    examples, member = Path(__file__).parents[6] / "docs" / "examples", "load-balancer-member.yaml"
    body = {"stack_name": "one", "template": (examples / "load-balancer.yaml").read_text()}
    files = {member: (examples / member).read_text()}
    reply = harness.stack("POST", "/stacks/preview", {**body, "files": files})
    assert reply.status == 200, reply


def test_secret_reference_satisfies_its_constraint(harness: BalancerHarness) -> None:
    secret = resource("OS::Barbican::Secret", payload="text")
    container = resource("OS::Barbican::CertificateContainer", certificate_ref=ref("secret"))
    url = completed_ids(harness, harness.create(template_of(secret=secret, container=container)))[
        "secret"
    ]
    parameter = {"type": "string", "constraints": [{"custom_constraint": "barbican.secret"}]}
    template = template_of() | {"parameters": {"secret": parameter}}
    body = {"template": template, "parameters": {"secret": url}}
    assert harness.stack("POST", "/validate", body).status == 200
    assert harness.delete() == "DELETE_COMPLETE"
    assert harness.stack("POST", "/validate", body).status == 400


def test_binary_secret_is_not_leaked_by_a_failed_transaction(
    harness: BalancerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    secret = resource("OS::Barbican::Secret", payload="AP8=", payload_content_encoding="base64")
    with monkeypatch.context() as patch:
        patch.setattr("ringstack.services.orchestration.engine.resource_updater.ROWS_MAX", 0)
        assert harness.create(template_of(secret=secret))["stack_status"] == "CREATE_FAILED"
    assert call_service(harness, "GET", "/key-manager/v1/secrets")["secrets"] == []
    completed_ids(harness, harness.change(template_of(secret=secret)))
    (stored,) = call_service(harness, "GET", "/key-manager/v1/secrets")["secrets"]
    assert stored["content_types"] == {"default": "application/octet-stream"}


def amazon_template(size: int, image_priority: int, check_path: str) -> dict[str, Any]:
    def rule(priority: int, path: str, action: Any) -> dict[str, Any]:
        properties = {"ListenerArn": ref("listener"), "Priority": priority, "Actions": [action]}
        condition = {"Field": "path-pattern", "Values": [path]}
        return resource(f"{ELB}ListenerRule", Conditions=[condition], **properties)

    forward = {"Type": "forward", "TargetGroupArn": ref("targets")}
    reject = {"Type": "fixed-response", "FixedResponseConfig": {"StatusCode": "403"}}
    http, vpc = {"Port": 80, "Protocol": "HTTP"}, {"VpcId": ref("vpc")}
    group = {"MinSize": size, "MaxSize": size, "LaunchConfigurationName": ref("launch")}
    group |= {"VPCZoneIdentifier": [ref("subnet")], "TargetGroupARNs": [ref("targets")]}
    return template_of(
        {"name": {"get_attr": ["balancer", "DNSName"]}},
        vpc=resource("AWS::EC2::VPC", CidrBlock="10.30.0.0/16"),
        subnet=resource("AWS::EC2::Subnet", CidrBlock="10.30.1.0/24", **vpc),
        web=resource("AWS::EC2::SecurityGroup", GroupDescription="web", **vpc),
        balancer=resource(
            f"{ELB}LoadBalancer", Subnets=[ref("subnet")], SecurityGroups=[ref("web")]
        ),
        gateway=resource("AWS::EC2::InternetGateway"),
        link=resource("AWS::EC2::VPCGatewayAttachment", InternetGatewayId=ref("gateway"), **vpc),
        targets=resource(f"{ELB}TargetGroup", HealthCheckPath=check_path, **http, **vpc),
        listener=resource(
            f"{ELB}Listener", LoadBalancerArn=ref("balancer"), DefaultActions=[forward], **http
        ),
        images=rule(image_priority, "/img/*", forward),
        private=rule(20, "/img/private/*", reject),
        launch=resource("AWS::AutoScaling::LaunchConfiguration", ImageId=IMAGE, InstanceType="f1"),
        group=resource("AWS::AutoScaling::AutoScalingGroup", **group),
    )


def test_scaling_group_and_rules_follow_the_template(harness: BalancerHarness) -> None:
    def check(size: int, actions: list[str], check_path: str) -> None:
        (pool,) = harness.listed("pools")
        servers = {server["id"] for server in harness.call("GET", "/servers").body["servers"]}
        assert {item["name"] for item in harness.listed(f"pools/{pool['id']}/members")} == servers
        assert len(servers) == size
        policies = sorted(harness.listed("l7policies"), key=lambda policy: policy["position"])
        assert [policy["action"] for policy in policies] == actions
        assert [item["url_path"] for item in harness.listed("healthmonitors")] == [check_path]
        assert [item["default_pool_id"] for item in harness.listed("listeners")] == [pool["id"]]

    arns = completed_ids(harness, harness.create(amazon_template(2, 10, "/")))
    assert arns["balancer"].startswith("arn:aws:elasticloadbalancing:")
    assert harness.outputs()["name"].startswith("203.0.113.")
    assert harness.listed("loadbalancers")[0]["vip_sg_ids"] == [arns["web"]]
    check(2, ["REDIRECT_TO_POOL", "REJECT"], "/")
    assert completed_ids(harness, harness.change(amazon_template(1, 30, "/up"))) == arns
    check(1, ["REJECT", "REDIRECT_TO_POOL"], "/up")
    assert (
        "currently in use" in harness.change(amazon_template(1, 20, "/up"))["stack_status_reason"]
    )
    assert (harness.delete(), harness.listed("loadbalancers")) == ("DELETE_COMPLETE", [])
    assert call_service(harness, "GET", f"{NEUTRON}/floatingips")["floatingips"] == []

"""Instance profiles and IMDSv2, from a guest's request at the network agent to the key lookup."""

from __future__ import annotations

import asyncio
import json
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import pytest
from botocore.utils import InstanceMetadataFetcher

from authd.credential.access_keys import cached_key_lookup
from authd.identity_api import IdentityAPI
from core.errors import Refused
from core.http.server import HOP_LIMIT, Request
from networkd.agent.metadata import MetadataProxy
from ringstack.services.ec2.instance_metadata import (
    PRINCIPAL,
    SESSION_S,
    TOKEN_HEADER,
    TTL_HEADER,
    InstanceMetadata,
)
from ringstack.services.ec2.mapping.ids import INSTANCE
from tests.support.services.compute_harness import IMAGE, NETWORK, PROJECTS, InProcessLink
from tests.support.services.ec2_client import ec2_client, error_code
from tests.support.services.iam_harness import document_of
from tests.support.services.orchestration_harness import OrchestrationHarness, resource, template_of

ADMIN = "demo:admin"
TRUST = document_of(Action="sts:AssumeRole", Principal={"Service": PRINCIPAL})
READ_ONLY = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
KEYS = "/latest/meta-data/iam/security-credentials/"
WEB = {"Name": "web"}


class Guest:
    """A server's view of the metadata service."""

    def __init__(self, harness: OrchestrationHarness, server_id: str) -> None:
        self.harness, self.uuid, self.id = harness, server_id, INSTANCE.ec2_id(server_id)
        port = next(port for port in harness.networks.ports.values() if port.device_id == server_id)
        self.proxy = MetadataProxy(harness.env, InProcessLink(harness, "node1"))
        self.proxy.owner = lambda *_: port.id
        assert harness.authority is not None
        self.lookup = cached_key_lookup(harness.authority)

    def call(self, method: str, path: str, headers: Any = ()) -> Any:
        encoded = {name.lower().encode(): value.encode() for name, value in dict(headers).items()}
        request = Request(method, path, "", encoded)
        request.body.finish()
        reply = self.harness.run(self.proxy._handle("", asyncio.Semaphore(), request))
        return SimpleNamespace(
            status_code=reply.status,
            url=request.path,
            content=reply.body,
            text=reply.body.decode(),
            hop_limit=request.context.get(HOP_LIMIT),
        )

    def send(self, request: Any) -> Any:
        return self.call(request.method, urlsplit(request.url).path, request.headers)

    def credentials(self) -> dict[str, str]:
        """Return the credentials that botocore fetches with IMDSv2."""
        fetcher = InstanceMetadataFetcher(env={}, config={"ec2_metadata_v1_disabled": True})
        fetcher._session = self
        return dict(fetcher.retrieve_iam_role_credentials())

    def key(self, credentials: dict[str, str]) -> Any:
        """Return the result of a cached lookup, as the object store makes it."""
        return self.harness.run(self.lookup(credentials["access_key"], credentials["token"]))


def iam(harness: OrchestrationHarness, action: str, **parameters: Any) -> Any:
    return harness.run(harness.iam(PROJECTS["demo"], "someone", action, parameters))


@pytest.fixture
def network(identity: OrchestrationHarness) -> str:
    """Start the EC2 metadata service, and return the ID of a network of the project."""
    harness, prefix = identity, "/network/v2.0"
    assert harness.authority is not None
    InstanceMetadata(harness.ec2d, IdentityAPI(harness.authority)).register(harness.service)
    network_id = harness.call("POST", "/networks", {"network": {}}, prefix=prefix).body["network"][
        "id"
    ]
    subnet = {"network_id": network_id, "ip_version": 4, "cidr": "10.9.0.0/24"}
    assert harness.call("POST", "/subnets", {"subnet": subnet}, prefix=prefix).status == 201
    return str(network_id)


@pytest.fixture
def guest(harness: OrchestrationHarness, network: str) -> Guest:
    """Return a guest without a profile, in a project with the profile and role `web`."""
    iam(harness, "CreateRole", RoleName="web", AssumeRolePolicyDocument=TRUST)
    iam(harness, "CreateInstanceProfile", InstanceProfileName="web")
    iam(harness, "AddRoleToInstanceProfile", InstanceProfileName="web", RoleName="web")
    return Guest(harness, harness.boot(networks=[{"uuid": network}])["id"])


def associate(guest: Guest) -> str:
    reply = ec2_client(guest.harness, ADMIN).associate_iam_instance_profile(
        InstanceId=guest.id, IamInstanceProfile=WEB
    )
    return str(reply["IamInstanceProfileAssociation"]["AssociationId"])


def test_keys_are_cached_renewed_and_revoked(guest: Guest, ec2: Any) -> None:
    harness, old_id = guest.harness, guest.call("GET", "/latest/meta-data/instance-id").text
    assert guest.credentials() == {}
    association = associate(guest)
    first = guest.credentials()
    key = guest.key(first)
    assert (key.role, key.secret, key.parent.user_id) == ("web", first["secret_key"], PRINCIPAL)
    assert guest.credentials()["access_key"] == first["access_key"]
    assert guest.call("GET", "/latest/meta-data/instance-id").text == old_id != guest.id
    harness.env.advance(SESSION_S - 600)
    assert guest.credentials()["access_key"] != first["access_key"]
    assert guest.key(first) is not None

    ec2.disassociate_iam_instance_profile(AssociationId=association)
    assert (guest.key(first), guest.credentials()) == (None, {})
    associate(guest)
    second = guest.credentials()
    assert (guest.key(first), guest.key(second).role) == (None, "web")
    harness.call("DELETE", f"/servers/{guest.uuid}")
    harness.run_until_idle()
    assert guest.key(second) is None
    assert ec2.describe_iam_instance_profile_associations()["IamInstanceProfileAssociations"] == []


def test_keys_need_a_passed_role_a_trust_policy_and_a_private_network(
    guest: Guest, ec2: Any
) -> None:
    harness, request = guest.harness, {"InstanceId": guest.id, "IamInstanceProfile": WEB}
    assert error_code(ec2.associate_iam_instance_profile, **request) == "UnauthorizedOperation"
    template = {"LaunchTemplateName": "web", "LaunchTemplateData": {"IamInstanceProfile": WEB}}
    assert error_code(ec2.create_launch_template, **template) == "UnauthorizedOperation"
    associate(guest)
    assert error_code(ec2.associate_iam_instance_profile, **request) == "IncorrectState"
    with pytest.raises(Refused, match="remove roles from instance profile"):
        iam(harness, "DeleteRole", RoleName="web")
    credentials = guest.credentials()
    assert guest.key(credentials) is not None

    on_shared = Guest(harness, harness.boot(networks=[{"uuid": NETWORK}])["id"])
    associate(on_shared)
    assert json.loads(on_shared.call("GET", KEYS + "web").text)["Code"] == "UntrustedNetwork"

    for principal in ({"Service": "emr-serverless.amazonaws.com"}, {"AWS": "*"}):
        trust = document_of(Action="sts:AssumeRole", Principal=principal)
        iam(harness, "UpdateAssumeRolePolicy", RoleName="web", PolicyDocument=trust)
        assert (guest.key(credentials), guest.credentials()) == (None, {})


def test_tokens_and_metadata_options(guest: Guest, ec2: Any, network: str) -> None:
    path, token_path = "/latest/meta-data/placement/region", "/latest/api/token"
    other = Guest(guest.harness, guest.harness.boot(networks=[{"uuid": network}])["id"])
    modify = ec2.modify_instance_metadata_options
    assert guest.call("GET", path).text == "RegionOne"
    modify(InstanceId=guest.id, HttpTokens="required", HttpPutResponseHopLimit=2)
    assert guest.call("GET", path).status_code == 401
    for ttl in ("", "0", "21601", "x"):
        assert guest.call("PUT", token_path, {TTL_HEADER: ttl}).status_code == 400
    proxied = {TTL_HEADER: "60", "X-Forwarded-For": "192.0.2.1"}
    assert guest.call("PUT", token_path, proxied).status_code == 403
    issued = guest.call("PUT", token_path, {TTL_HEADER: "60"})
    token = {TOKEN_HEADER: issued.text}
    assert issued.hop_limit == 2
    document = guest.call("GET", "/latest/dynamic/instance-identity/document", token).text
    assert json.loads(document)["instanceId"] == guest.id
    assert other.call("GET", path, token).status_code == 401
    guest.harness.env.advance(61)
    assert guest.call("GET", path, token).status_code == 401
    modify(InstanceId=guest.id, HttpEndpoint="disabled")
    assert guest.call("PUT", token_path, {TTL_HEADER: "60"}).status_code == 403
    assert guest.call("GET", "/openstack/latest/meta_data.json").status_code == 200
    unsupported = {"InstanceId": guest.id, "InstanceMetadataTags": "enabled"}
    assert error_code(modify, **unsupported) == "InvalidParameterValue"


def test_only_an_administrators_stack_gives_a_role_to_an_instance(
    harness: OrchestrationHarness, network: str
) -> None:
    listed = harness.call("GET", f"/subnets?network_id={network}", prefix="/network/v2.0")
    subnet = listed.body["subnets"][0]["id"]
    flavor = harness.call("GET", "/flavors").body["flavors"][0]["id"]

    def instance(profile: Any) -> dict[str, Any]:
        fields = {"ImageId": IMAGE, "InstanceType": flavor, "SubnetId": subnet}
        return resource("AWS::EC2::Instance", IamInstanceProfile=profile, **fields)

    def template(*managed: str) -> dict[str, Any]:
        roles, document = [{"get_resource": "role"}], json.loads(document_of(Action="sqs:*"))
        return template_of(
            {"server": {"get_resource": "server"}},
            role=resource(
                "AWS::IAM::Role", AssumeRolePolicyDocument=TRUST, ManagedPolicyArns=[*managed]
            ),
            policy=resource(
                "AWS::IAM::Policy", PolicyName="p", PolicyDocument=document, Roles=roles
            ),
            profile=resource("AWS::IAM::InstanceProfile", InstanceProfileName="web", Roles=roles),
            server=instance({"get_resource": "profile"}),
        )

    unknown = harness.stack("POST", "/validate", {"template": template(READ_ONLY + "2")})
    assert "ReadOnlyAccess2 is not supported" in str(unknown.body)
    assert harness.create(template(READ_ONLY), who=ADMIN)["stack_status"] == "CREATE_COMPLETE"
    guest = Guest(harness, harness.outputs()["server"])
    credentials = guest.credentials()
    assert guest.call("GET", "/latest/meta-data/instance-id").text == guest.id
    assert len(guest.key(credentials).policies[0]) == 2
    assert harness.change(template(), who=ADMIN)["stack_status"] == "UPDATE_COMPLETE"
    assert len(guest.key(credentials).policies[0]) == 1
    renamed = template()
    renamed["resources"]["renamed"] = renamed["resources"].pop("policy")
    assert harness.change(renamed, who=ADMIN)["stack_status"] == "UPDATE_COMPLETE"
    assert len(guest.key(credentials).policies[0]) == 1
    by_member = harness.create(template_of(server=instance("web")), "two")
    assert "iam:PassRole" in by_member["stack_status_reason"]
    assert harness.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert iam(harness, "ListRoles")["Roles"] == []

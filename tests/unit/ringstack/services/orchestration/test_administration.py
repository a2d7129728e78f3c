"""Tests for administrator-only resource types.

These include users, flavors, provider networks and volume types.
"""

from __future__ import annotations

from typing import Any

from tests.support.services.compute_harness import PROJECTS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    resource,
    template_of,
)

DEMO_PROJECT, ADMIN = PROJECTS["demo"], "demo:admin"
IDENTITY_RESOURCES = {
    "team": resource("OS::Keystone::Project", name="team", description="of two"),
    "staff": resource("OS::Keystone::Group", name="staff"),
    "ada": resource(
        "OS::Keystone::User",
        name="ada",
        password="secret-of-ada",
        default_project={"get_resource": "team"},
        groups=["staff"],
        roles=[{"role": "member", "project": {"get_resource": "team"}}],
    )
    | {"depends_on": "staff"},
    "more": resource(
        "OS::Keystone::GroupRoleAssignment",
        group={"get_resource": "staff"},
        roles=[{"role": "reader", "domain": "default"}],
    ),
}


def test_project_user_and_group_are_created_updated_and_deleted(
    identity: OrchestrationHarness,
) -> None:
    harness = identity
    stack = harness.create(template_of(**IDENTITY_RESOURCES), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    ada = call_service(harness, "GET", "/identity/v3/users?name=ada")["users"][0]
    team = call_service(harness, "GET", "/identity/v3/projects?name=team")["projects"][0]
    staff = call_service(harness, "GET", "/identity/v3/groups?name=staff")["groups"][0]
    assert ada["default_project_id"] == team["id"]

    def role_names(holder: dict[str, str], noun: str) -> list[str]:
        path = f"/identity/v3/role_assignments?{noun}.id={holder['id']}&include_names"
        return [
            assignment["role"]["name"]
            for assignment in call_service(harness, "GET", path)["role_assignments"]
        ]

    def members() -> list[str]:
        return [
            user["name"]
            for user in call_service(harness, "GET", f"/identity/v3/groups/{staff['id']}/users")[
                "users"
            ]
        ]

    assert (role_names(ada, "user"), role_names(staff, "group"), members()) == (
        ["member"],
        ["reader"],
        ["ada"],
    )
    changed = {**IDENTITY_RESOURCES["ada"]["properties"], "groups": [], "email": "ada@example.org"}
    changed["roles"] = [{"role": "reader", "project": {"get_resource": "team"}}]
    reduced = {**IDENTITY_RESOURCES, "ada": resource("OS::Keystone::User", **changed)}
    del reduced["more"]
    stack = harness.change(template_of(**reduced), who=ADMIN)
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    assert (
        call_service(harness, "GET", f"/identity/v3/users/{ada['id']}")["user"]["email"]
        == "ada@example.org"
    )
    assert (role_names(ada, "user"), role_names(staff, "group"), members()) == (["reader"], [], [])
    assert harness.delete(who=ADMIN) == "DELETE_COMPLETE"
    for path in (f"users/{ada['id']}", f"projects/{team['id']}", f"groups/{staff['id']}"):
        assert call_service(harness, "GET", f"/identity/v3/{path}") == 404


def test_member_cannot_create_users(identity: OrchestrationHarness) -> None:
    """A member can neither use their own stack nor update an administrator's."""
    harness = identity
    user = {"ada": resource("OS::Keystone::User", name="ada", password="secret-of-ada")}
    stack = harness.create(template_of(**user))
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "only an administrator" in stack["stack_status_reason"]
    assert call_service(harness, "GET", "/identity/v3/users?name=ada")["users"] == []

    harness.create(template_of(**user), name="two", who=ADMIN)
    mallory = {"ada": resource("OS::Keystone::User", name="ada", password="secret-of-mallory")}
    stack = harness.change(template_of(**mallory), name="two", who="demo")
    assert stack["stack_status"] == "UPDATE_FAILED"
    assert "only an administrator" in stack["stack_status_reason"]
    assert harness.delete("two", who="demo") == "DELETE_FAILED"
    assert len(call_service(harness, "GET", "/identity/v3/users?name=ada")["users"]) == 1
    assert harness.delete("two", who=ADMIN) == "DELETE_COMPLETE"


def test_demoted_administrator_loses_rights(identity: OrchestrationHarness) -> None:
    """The current roles apply, not those at stack creation."""
    harness = identity
    harness.create(template_of(team=IDENTITY_RESOURCES["team"]), who=ADMIN)
    harness.demoted = {harness.row()["user_id"]}
    assert harness.delete(who=ADMIN) == "DELETE_FAILED"
    harness.demoted.clear()
    assert harness.delete(who=ADMIN) == "DELETE_COMPLETE"


def test_flavors_provider_networks_and_volume_types_are_managed(
    identity: OrchestrationHarness,
) -> None:
    harness = identity
    definitions = {
        "small": resource("OS::Nova::Flavor", ram=64, vcpus=1, extra_specs={"hw:a": "1"}),
        "hidden": resource("OS::Nova::Flavor", ram=64, vcpus=1, is_public=False),
        "out": resource(
            "OS::Neutron::ProviderNet", name="out", network_type="vxlan", router_external=True
        ),
        "kind": resource("OS::Cinder::VolumeType", name="safe", metadata={"a": "1", "b": "2"}),
        "seal": resource(
            "OS::Cinder::EncryptedVolumeType",
            volume_type={"get_resource": "kind"},
            provider="luks",
            key_size=512,
        ),
    }
    stack = harness.create(template_of(**definitions), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    physical_ids = {name: row["physical_resource_id"] for name, row in harness.resources().items()}
    hidden = call_service(
        harness, "GET", f"/compute/v2.1/flavors/{physical_ids['hidden']}/os-flavor-access"
    )
    assert [access["tenant_id"] for access in hidden["flavor_access"]] == [DEMO_PROJECT]
    assert call_service(harness, "GET", f"/network/v2.0/networks/{physical_ids['out']}")["network"][
        "router:external"
    ]
    definitions["small"] = resource("OS::Nova::Flavor", ram=64, vcpus=1, extra_specs={"hw:b": "2"})
    definitions["kind"] = resource("OS::Cinder::VolumeType", name="safe", metadata={"b": "3"})
    definitions["seal"]["properties"]["key_size"] = 256
    stack = harness.change(template_of(**definitions), who=ADMIN)
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    specs = call_service(
        harness, "GET", f"/compute/v2.1/flavors/{physical_ids['small']}/os-extra_specs"
    )
    assert specs == {"extra_specs": {"hw:b": "2"}}
    type_path = f"/volume/v3/types/{physical_ids['kind']}"
    assert call_service(harness, "GET", type_path)["volume_type"]["extra_specs"] == {"b": "3"}
    assert call_service(harness, "GET", f"{type_path}/encryption")["key_size"] == 256
    assert harness.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert call_service(harness, "GET", type_path) == 404


def test_admin_stack_can_change_admin_only_properties(
    harness: OrchestrationHarness,
) -> None:
    """The examples are a port's MAC address and a shared network."""
    net = {"get_resource": "net"}

    def template(mac: str) -> dict[str, Any]:
        return template_of(
            net=resource("OS::Neutron::Net", shared=True),
            port=resource("OS::Neutron::Port", network=net, mac_address=mac),
        )

    macs = ("fa:16:3e:00:00:01", "fa:16:3e:00:00:02")
    assert harness.create(template(macs[0]))["stack_status"] == "CREATE_FAILED"
    assert harness.create(template(macs[0]), "two", ADMIN)["stack_status"] == "CREATE_COMPLETE"
    assert harness.change(template(macs[1]), "two", ADMIN)["stack_status"] == "UPDATE_COMPLETE"
    port = harness.resources("two")["port"]["physical_resource_id"]
    assert (
        call_service(harness, "GET", f"/network/v2.0/ports/{port}")["port"]["mac_address"]
        == macs[1]
    )


def test_shared_and_external_networks_require_an_administrator(
    identity: OrchestrationHarness,
) -> None:
    """The rule also applies to fields passed through `value_specs`."""
    harness = identity

    def template(**properties: Any) -> dict[str, Any]:
        return template_of(out=resource("OS::Neutron::Net", **properties))

    external = template(value_specs={"router:external": "True"})
    stack = harness.create(external, who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    stack = harness.change(
        template(value_specs={"router:external": "True"}, shared=True), who=ADMIN
    )
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    for name, member_template in (("two", external), ("three", template(shared=True))):
        assert (
            "only an administrator" in harness.create(member_template, name)["stack_status_reason"]
        )


def test_quota_resources_set_project_quotas(identity: OrchestrationHarness) -> None:
    """Nova, Cinder and Neutron quotas return to their defaults when removed."""
    harness = identity
    paths = {
        "Nova": "/compute/v2.1/os-quota-sets/{}",
        "Cinder": "/volume/v3/os-quota-sets/{}",
        "Neutron": "/network/v2.0/quotas/{}",
    }

    def template(**limits: int) -> dict[str, Any]:
        team = {"get_resource": "team"}
        quotas = {
            name: resource(f"OS::{name}::Quota", project=team, **{limit: maximum})
            for (limit, maximum), name in zip(limits.items(), paths, strict=True)
        }
        return template_of(team=IDENTITY_RESOURCES["team"], **quotas)

    def current_limits(team: str, *limits: str) -> list[int]:
        responses = [call_service(harness, "GET", path.format(team)) for path in paths.values()]
        return [
            next(iter(response.values()))[limit]
            for response, limit in zip(responses, limits, strict=True)
        ]

    stack = harness.create(template(cores=3, volumes=4, router=5), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    team = harness.resources()["team"]["physical_resource_id"]
    assert current_limits(team, "cores", "volumes", "router") == [3, 4, 5]
    harness.change(template(ram=512, volumes=6, router=7), who=ADMIN)
    assert current_limits(team, "ram", "volumes", "router") == [512, 6, 7]
    defaults = current_limits(DEMO_PROJECT, "cores", "volumes", "router")
    assert current_limits(team, "cores", "volumes", "router") == [defaults[0], 6, 7]
    assert harness.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert current_limits(team, "cores", "volumes", "router") == defaults


def test_regions_services_and_endpoints_are_managed(identity: OrchestrationHarness) -> None:
    """An endpoint references its service and its region, whose ID is its name."""
    harness = identity

    def template(url: str) -> dict[str, Any]:
        references = {"service": {"get_resource": "tea"}, "region": {"get_resource": "oslo"}}
        return template_of(
            {"region": {"get_resource": "oslo"}},
            north=resource("OS::Keystone::Region", id="north"),
            oslo=resource(
                "OS::Keystone::Region", id="oslo", parent_region={"get_resource": "north"}
            ),
            tea=resource("OS::Keystone::Service", name="tea", type="tea"),
            inner=resource("OS::Keystone::Endpoint", **references, url=url, interface="internal"),
        )

    stack = harness.create(template("http://tea.test"), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert harness.outputs() == {"region": "oslo"}
    stack = harness.change(template("http://tea.test/v2"), who=ADMIN)
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    (endpoint,) = call_service(harness, "GET", "/identity/v3/endpoints?region_id=oslo")["endpoints"]
    assert (endpoint["url"], endpoint["interface"]) == ("http://tea.test/v2", "internal")
    assert harness.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert call_service(harness, "GET", "/identity/v3/regions/north") == 404


def test_aggregate_follows_template_hosts_and_metadata(identity: OrchestrationHarness) -> None:
    """Hosts and metadata that the template drops are removed."""
    harness = identity

    def template(*hosts: str, **metadata: Any) -> dict[str, Any]:
        properties = {"name": "fast", "hosts": list(hosts), "metadata": metadata}
        return template_of(fast=resource("OS::Nova::HostAggregate", **properties))

    def hosts_and_metadata() -> tuple[list[str], dict[str, str]]:
        (aggregate,) = call_service(harness, "GET", "/compute/v2.1/os-aggregates")["aggregates"]
        return aggregate["hosts"], aggregate["metadata"]

    stack = harness.create(template("host1", ssd=True), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert hosts_and_metadata() == (["host1"], {"ssd": "True"})
    harness.change(template("host2", nvme="yes"), who=ADMIN)
    assert hosts_and_metadata() == (["host2"], {"nvme": "yes"})
    assert harness.delete(who=ADMIN) == "DELETE_COMPLETE"

"""What only administrators make stands in their stacks, and in nobody else's: users, flavors, provider networks, types of volumes."""

from __future__ import annotations

from typing import Any

from tests.support.compute_harness import PROJECTS
from tests.support.orchestration_harness import OrchestrationHarness, ask, resource, template_of

HOME, ADMIN = PROJECTS["demo"], "demo:admin"
PEOPLE = {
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


def test_a_team_is_made_changed_and_removed(identity: OrchestrationHarness) -> None:
    """A project, a user with a role in it, a group: all gone with their stack."""
    site = identity
    stack = site.make(template_of(**PEOPLE), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    ada = ask(site, "GET", "/identity/v3/users?name=ada")["users"][0]
    team = ask(site, "GET", "/identity/v3/projects?name=team")["projects"][0]
    staff = ask(site, "GET", "/identity/v3/groups?name=staff")["groups"][0]
    assert ada["default_project_id"] == team["id"]

    def held(holder: dict[str, str], noun: str) -> list[str]:
        path = f"/identity/v3/role_assignments?{noun}.id={holder['id']}&include_names"
        return [one["role"]["name"] for one in ask(site, "GET", path)["role_assignments"]]

    def members() -> list[str]:
        return [
            one["name"]
            for one in ask(site, "GET", f"/identity/v3/groups/{staff['id']}/users")["users"]
        ]

    assert (held(ada, "user"), held(staff, "group"), members()) == (["member"], ["reader"], ["ada"])
    changed = {**PEOPLE["ada"]["properties"], "groups": [], "email": "ada@example.org"}
    changed["roles"] = [{"role": "reader", "project": {"get_resource": "team"}}]
    less = {**PEOPLE, "ada": resource("OS::Keystone::User", **changed)}
    del less["more"]
    stack = site.change(template_of(**less), who=ADMIN)
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    assert ask(site, "GET", f"/identity/v3/users/{ada['id']}")["user"]["email"] == "ada@example.org"
    assert (held(ada, "user"), held(staff, "group"), members()) == (["reader"], [], [])
    assert site.delete(who=ADMIN) == "DELETE_COMPLETE"
    for path in (f"users/{ada['id']}", f"projects/{team['id']}", f"groups/{staff['id']}"):
        assert ask(site, "GET", f"/identity/v3/{path}") == 404


def test_who_administers_nothing_makes_nobody(identity: OrchestrationHarness) -> None:
    """Not with a stack of his own, nor by changing an administrator's."""
    site = identity
    user = {"ada": resource("OS::Keystone::User", name="ada", password="secret-of-ada")}
    stack = site.make(template_of(**user))
    assert stack["stack_status"] == "CREATE_FAILED"
    assert "only an administrator" in stack["stack_status_reason"]
    assert ask(site, "GET", "/identity/v3/users?name=ada")["users"] == []

    site.make(template_of(**user), name="two", who=ADMIN)
    mallory = {"ada": resource("OS::Keystone::User", name="ada", password="secret-of-mallory")}
    stack = site.change(template_of(**mallory), name="two", who="demo")
    assert stack["stack_status"] == "UPDATE_FAILED"
    assert "only an administrator" in stack["stack_status_reason"]
    assert site.delete("two", who="demo") == "DELETE_FAILED"
    assert len(ask(site, "GET", "/identity/v3/users?name=ada")["users"]) == 1
    assert site.delete("two", who=ADMIN) == "DELETE_COMPLETE"


def test_an_administrator_who_is_none_any_more_has_no_say(identity: OrchestrationHarness) -> None:
    """Rights are those of now, not of when the stack was made."""
    site = identity
    site.make(template_of(team=PEOPLE["team"]), who=ADMIN)
    site.demoted = {site.row()["user_id"]}
    assert site.delete(who=ADMIN) == "DELETE_FAILED"
    site.demoted.clear()
    assert site.delete(who=ADMIN) == "DELETE_COMPLETE"


def test_hardware_networks_and_types(identity: OrchestrationHarness) -> None:
    """A flavor, an external network, a type of volumes that are encrypted."""
    site = identity
    made = {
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
    stack = site.make(template_of(**made), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    held = {name: one["physical_resource_id"] for name, one in site.resources().items()}
    hidden = ask(site, "GET", f"/compute/v2.1/flavors/{held['hidden']}/os-flavor-access")
    assert [one["tenant_id"] for one in hidden["flavor_access"]] == [HOME]
    assert ask(site, "GET", f"/network/v2.0/networks/{held['out']}")["network"]["router:external"]
    made["small"] = resource("OS::Nova::Flavor", ram=64, vcpus=1, extra_specs={"hw:b": "2"})
    made["kind"] = resource("OS::Cinder::VolumeType", name="safe", metadata={"b": "3"})
    made["seal"]["properties"]["key_size"] = 256
    stack = site.change(template_of(**made), who=ADMIN)
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    specs = ask(site, "GET", f"/compute/v2.1/flavors/{held['small']}/os-extra_specs")
    assert specs == {"extra_specs": {"hw:b": "2"}}
    kind = f"/volume/v3/types/{held['kind']}"
    assert ask(site, "GET", kind)["volume_type"]["extra_specs"] == {"b": "3"}
    assert ask(site, "GET", f"{kind}/encryption")["key_size"] == 256
    assert site.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert ask(site, "GET", kind) == 404


def test_what_members_may_not_change_is_changed_in_an_administrators_stack(
    site: OrchestrationHarness,
) -> None:
    """As with the address of a port's card, and a network for all."""
    net = {"get_resource": "net"}

    def template(mac: str) -> dict[str, Any]:
        return template_of(
            net=resource("OS::Neutron::Net", shared=True),
            port=resource("OS::Neutron::Port", network=net, mac_address=mac),
        )

    macs = ("fa:16:3e:00:00:01", "fa:16:3e:00:00:02")
    assert site.make(template(macs[0]))["stack_status"] == "CREATE_FAILED"
    assert site.make(template(macs[0]), "two", ADMIN)["stack_status"] == "CREATE_COMPLETE"
    assert site.change(template(macs[1]), "two", ADMIN)["stack_status"] == "UPDATE_COMPLETE"
    port = site.resources("two")["port"]["physical_resource_id"]
    assert ask(site, "GET", f"/network/v2.0/ports/{port}")["port"]["mac_address"] == macs[1]


def test_a_network_that_others_see_is_an_administrators(identity: OrchestrationHarness) -> None:
    """Also by further words for that API; nobody else has such a network."""
    site = identity

    def template(**given: Any) -> dict[str, Any]:
        return template_of(out=resource("OS::Neutron::Net", **given))

    outside = template(value_specs={"router:external": "True"})
    stack = site.make(outside, who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    stack = site.change(template(value_specs={"router:external": "True"}, shared=True), who=ADMIN)
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    for name, given in (("two", outside), ("three", template(shared=True))):
        assert "only an administrator" in site.make(given, name)["stack_status_reason"]


def test_a_project_has_what_its_quotas_say(identity: OrchestrationHarness) -> None:
    """In three services; without them it has as much as everybody."""
    site = identity
    paths = {
        "Nova": "/compute/v2.1/os-quota-sets/{}",
        "Cinder": "/volume/v3/os-quota-sets/{}",
        "Neutron": "/network/v2.0/quotas/{}",
    }

    def template(**limits: int) -> dict[str, Any]:
        team = {"get_resource": "team"}
        found = {
            name: resource(f"OS::{name}::Quota", project=team, **{limit: most})
            for (limit, most), name in zip(limits.items(), paths, strict=True)
        }
        return template_of(team=PEOPLE["team"], **found)

    def held(team: str, *limits: str) -> list[int]:
        every = [ask(site, "GET", path.format(team)) for path in paths.values()]
        return [next(iter(one.values()))[limit] for one, limit in zip(every, limits, strict=True)]

    stack = site.make(template(cores=3, volumes=4, router=5), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    team = site.resources()["team"]["physical_resource_id"]
    assert held(team, "cores", "volumes", "router") == [3, 4, 5]
    site.change(template(ram=512, volumes=6, router=7), who=ADMIN)
    assert held(team, "ram", "volumes", "router") == [512, 6, 7]
    usual = held(HOME, "cores", "volumes", "router")
    assert held(team, "cores", "volumes", "router") == [usual[0], 6, 7]
    assert site.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert held(team, "cores", "volumes", "router") == usual


def test_the_catalog_and_regions_are_in_stacks(identity: OrchestrationHarness) -> None:
    """Endpoints find their service and their region, whose id is its name."""
    site = identity

    def template(url: str) -> dict[str, Any]:
        place = {"service": {"get_resource": "tea"}, "region": {"get_resource": "oslo"}}
        return template_of(
            {"region": {"get_resource": "oslo"}},
            north=resource("OS::Keystone::Region", id="north"),
            oslo=resource(
                "OS::Keystone::Region", id="oslo", parent_region={"get_resource": "north"}
            ),
            tea=resource("OS::Keystone::Service", name="tea", type="tea"),
            inner=resource("OS::Keystone::Endpoint", **place, url=url, interface="internal"),
        )

    stack = site.make(template("http://tea.test"), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert site.told() == {"region": "oslo"}
    stack = site.change(template("http://tea.test/v2"), who=ADMIN)
    assert stack["stack_status"] == "UPDATE_COMPLETE", stack["stack_status_reason"]
    (found,) = ask(site, "GET", "/identity/v3/endpoints?region_id=oslo")["endpoints"]
    assert (found["url"], found["interface"]) == ("http://tea.test/v2", "internal")
    assert site.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert ask(site, "GET", "/identity/v3/regions/north") == 404


def test_an_aggregate_has_the_hosts_of_its_template(identity: OrchestrationHarness) -> None:
    """And its metadata; what its template does not say any more is taken back."""
    site = identity

    def template(*hosts: str, **metadata: Any) -> dict[str, Any]:
        given = {"name": "fast", "hosts": list(hosts), "metadata": metadata}
        return template_of(fast=resource("OS::Nova::HostAggregate", **given))

    def held() -> tuple[list[str], dict[str, str]]:
        (found,) = ask(site, "GET", "/compute/v2.1/os-aggregates")["aggregates"]
        return found["hosts"], found["metadata"]

    stack = site.make(template("host1", ssd=True), who=ADMIN)
    assert stack["stack_status"] == "CREATE_COMPLETE", stack["stack_status_reason"]
    assert held() == (["host1"], {"ssd": "True"})
    site.change(template("host2", nvme="yes"), who=ADMIN)
    assert held() == (["host2"], {"nvme": "yes"})
    assert site.delete(who=ADMIN) == "DELETE_COMPLETE"

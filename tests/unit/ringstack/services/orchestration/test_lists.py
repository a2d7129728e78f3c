"""Tests for stack listings (paging, filters, all projects) and for purging."""

from __future__ import annotations

from typing import Any

from core.sql import rows
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.purge import RETENTION_US, purge_deleted
from tests.support.databases import recorded_statements
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    template_of,
)


def list_stack_names(harness: OrchestrationHarness, query: str, who: str = "demo") -> list[str]:
    """Return the stack names that a list request yields."""
    reply = harness.stack("GET", f"/stacks?{query}", who=who)
    assert reply.status == 200, reply
    return [stack["stack_name"] for stack in reply.body["stacks"]]


def test_stack_list_is_paged_and_filtered(harness: OrchestrationHarness) -> None:
    """The newest stack comes first, and filters also apply to the count."""
    for name, tags in (("a", "x"), ("b", "x,y"), ("c", "y")):
        harness.env.advance(1)
        template = {
            **template_of(one=heat_test_resource(fail=name == "c")),
            "description": f"of {name}",
        }
        harness.create(template, name, tags=tags)
    assert list_stack_names(harness, "") == ["c", "b", "a"]
    assert list_stack_names(harness, "sort_keys=name&sort_dir=asc&limit=2") == ["a", "b"]
    marker = harness.row("c")["id"]
    assert list_stack_names(harness, f"marker={marker}&limit=1") == ["b"]
    assert list_stack_names(harness, "tags=x,y") == ["b"]
    assert list_stack_names(harness, "not_tags=x") == ["c"]
    assert (
        list_stack_names(harness, "status=FAILED")
        == list_stack_names(harness, "status=CREATE_FAILED")
        == ["c"]
    )
    body = harness.stack("GET", "/stacks?tags_any=x&limit=1&with_count=1").body
    assert (body["count"], body["stacks"][0]["description"]) == (2, "of b")
    assert harness.stack("GET", "/stacks?marker=nobody").status == 400


def test_listings_do_not_read_templates(harness: OrchestrationHarness) -> None:
    """There may be hundreds of multi-megabyte templates, and one thread serves all."""
    definitions = {"a": {"Type": "OS::Heat::None"}}
    exported = {"Value": "a", "Export": {"Name": "word"}}
    harness.create({"Resources": definitions, "Outputs": {"out": exported}})
    used = {"Value": {"Fn::ImportValue": "word"}}
    harness.create(
        {"Description": "It is told", "Resources": definitions, "Outputs": {"out": used}}, "two"
    )
    with recorded_statements() as recorded:
        assert len(harness.aws("ListStacks")["StackSummaries"]) >= 2
        assert [export["Name"] for export in harness.aws("ListExports")["Exports"]] == ["word"]
        assert harness.aws("ListImports", ExportName="word")["Imports"] == ["two"]
        listed = harness.stack("GET", "/stacks").body["stacks"]
        assert {stack["description"] for stack in listed} == {"", "It is told"}
    statements = [sql for sql, _ in recorded]
    assert statements
    assert not [statement for statement in statements if ".definition" in statement]
    assert harness.aws("DeleteStack", StackName="one")["Error"]["Code"] == "ValidationError"
    harness.delete("two")  # The importing stack must be deleted first.


def test_an_administrator_sees_the_stacks_of_all_projects(harness: OrchestrationHarness) -> None:
    """Deleting one needs no role in its project, as it uses the stack owner's rights."""
    harness.create(template_of(one=heat_test_resource()))
    assert harness.stack("GET", "/stacks?global_tenant=1", who="other").status == 403
    assert list_stack_names(harness, "", who="admin") == []
    assert list_stack_names(harness, "global_tenant=1", who="admin") == ["one"]
    row = harness.row()
    (listed,) = harness.stack("GET", "/stacks?global_tenant=1", who="admin").body["stacks"]
    assert listed["project"] == row["project_id"]
    redirect = harness.stack("GET", f"/stacks/{row['id']}", who="admin")
    path = dict(redirect.headers)["location"].partition("/orchestration")[2]
    assert row["project_id"] in path
    response = harness.call("GET", path, who="admin", prefix="/orchestration")
    assert response.body["stack"]["id"] == row["id"]
    assert harness.call("GET", path, who="other", prefix="/orchestration").status == 403
    assert harness.call("DELETE", path, who="admin", prefix="/orchestration").status == 204
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"
    assert harness.row()["user_id"] == row["user_id"]


def test_administrator_deletes_stack_whose_owner_has_left(harness: OrchestrationHarness) -> None:
    """This is the situation after a project has been deleted."""
    harness.create(template_of(one=heat_test_resource()))
    row = harness.row()
    harness.users_without_roles.add(row["user_id"])
    path = f"/v1/{row['project_id']}/stacks/one/{row['id']}"
    assert harness.call("DELETE", path, who="admin", prefix="/orchestration").status == 204
    assert harness.wait_for_stack()["stack_status"] == "DELETE_COMPLETE"


def test_deleted_stacks_are_purged_eventually(harness: OrchestrationHarness) -> None:
    """Their events are purged too. A project's latest ones are kept for a month."""
    for name in ("a", "b", "c"):
        harness.create(template_of(one=heat_test_resource()), name)
        if name != "c":
            harness.delete(name)
        harness.env.advance(1)

    async def purge_and_list(**options: Any) -> list[str]:
        async with harness.database.write() as db:
            await purge_deleted(db, **options)
            remaining = await rows.fetch_all(
                db, stacks.TABLE.select().order_by(stacks.TABLE.c.name)
            )
            events = {row["stack_id"] for row in await rows.fetch_all(db, stacks.EVENTS.select())}
        assert events == {row["id"] for row in remaining}
        return [row["name"] for row in remaining]

    now_us = harness.env.wall_us()
    assert harness.run(purge_and_list(now_us=now_us)) == ["a", "b", "c"]
    assert harness.run(purge_and_list(now_us=now_us, retained_max=1)) == ["b", "c"]
    assert harness.run(purge_and_list(now_us=now_us + 2 * RETENTION_US)) == ["c"]


def test_large_deleted_stack_keeps_only_name_and_events(harness: OrchestrationHarness) -> None:
    environment = {"parameter_defaults": {"much": "x" * 300_000}}
    harness.create(template_of(one=heat_test_resource()), environment=environment)
    path = harness.path()
    harness.delete()
    assert harness.stack("GET", path).body["stack"]["stack_status"] == "DELETE_COMPLETE"
    for part in ("template", "environment", "events", "resources", "outputs", "export"):
        reply = harness.stack("GET", f"{path}/{part}")
        assert (reply.status, len(str(reply.body)) < 10_000) == (200, True), part


def test_deleted_stack_is_kept_without_its_files(harness: OrchestrationHarness) -> None:
    """Files may be megabytes and a thousand stacks are kept. The template stays."""
    harness.create(template_of(one=heat_test_resource(value={"get_file": "a"})), files={"a": "b"})
    harness.change(template_of(one=heat_test_resource(value={"get_file": "a"})), files={"a": "c"})
    assert harness.delete() == "DELETE_COMPLETE"
    row = harness.row()
    assert (row["definition"]["files"], row["previous_definition"]) == ({}, None)
    assert "one" in harness.stack("GET", f"{harness.path()}/template").body["resources"]


def test_stacks_are_sorted_by_api_field_names(
    harness: OrchestrationHarness,
) -> None:
    for name in "ab":
        harness.env.advance(1)
        harness.create(template_of(one=heat_test_resource()), name)
    for name in "ba":
        harness.env.advance(1)
        harness.change(template_of(one=heat_test_resource(fail=name == "a")), name)
    for key in ("updated_time", "stack_status"):
        assert list_stack_names(harness, f"sort_keys={key}&sort_dir=asc") == ["b", "a"]


def test_resources_and_events_are_filtered(harness: OrchestrationHarness) -> None:
    """Repeated values of one field are alternatives, and filters precede the limit."""
    harness.create(
        template_of(
            a=heat_test_resource(), b=heat_test_resource("a"), c=heat_test_resource("b", fail=True)
        )
    )

    def matching(collection: str, query: str) -> list[str]:
        reply = harness.stack("GET", f"{harness.path()}/{collection}?{query}")
        return sorted(item["resource_name"] for item in reply.body[collection])

    assert matching("resources", "name=a&name=c") == ["a", "c"]
    physical_id = harness.resources()["b"]["physical_resource_id"]
    assert matching("resources", f"physical_resource_id={physical_id}") == ["b"]
    assert harness.stack("GET", f"{harness.path()}/resources?colour=red").status == 400
    assert matching("events", "resource_status=FAILED") == ["c", "one"]
    assert matching("events", "resource_status=FAILED&resource_type=OS::Heat::Stack") == ["one"]
    assert matching("events", "resource_name=b&resource_action=CREATE&limit=1") == ["b"]
    assert matching("events", "resource_action=DELETE") == []


def test_deleted_stack_is_readable_by_id(harness: OrchestrationHarness) -> None:
    """`openstack stack list --deleted` shows the ID. Only its own project can read it."""
    stack_id = harness.create(template_of(one=heat_test_resource()))["id"]
    harness.delete()
    for more in ("", "/events"):
        assert harness.stack("GET", f"/stacks/{stack_id}{more}").status == 302
        assert harness.stack("GET", f"/stacks/{stack_id}{more}", who="other").status == 404
        assert harness.stack("GET", f"/stacks/one{more}").status == 404
    assert harness.stack("DELETE", f"/stacks/{stack_id}").status == 404


def test_resource_types_are_filtered_by_pattern(harness: OrchestrationHarness) -> None:
    def matching(query: str) -> Any:
        return harness.stack("GET", f"/resource_types?{query}").body.get("resource_types")

    assert matching("name=OS::Nova.*Pair") == matching("name=nova::key") == ["OS::Nova::KeyPair"]
    assert matching("support_status=SUPPORTED") == matching("")
    assert matching("support_status=DEPRECATED") == []
    assert harness.stack("GET", "/resource_types?name=(").status == 400


def test_every_template_version_is_listed_with_its_functions(
    harness: OrchestrationHarness,
) -> None:
    listed = harness.stack("GET", "/template_versions").body["template_versions"]
    assert [version["type"] for version in listed] == ["hot"] * 11 + ["cfn"] * 2
    for version in listed:
        body = harness.stack("GET", f"/template_versions/{version['version']}/functions").body
        names = {each["functions"] for each in body["template_functions"]}
        assert ("get_param" if version["type"] == "hot" else "Fn::Sub") in names

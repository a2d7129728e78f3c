"""Lists of stacks: in pages, by tags and states, of one project or all; and what is forgotten."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from core.sql import rows
from stackd.db import stacks
from stackd.purge import KEPT_US, forget
from tests.support.orchestration_harness import OrchestrationHarness, for_test, template_of


def names(site: OrchestrationHarness, query: str, who: str = "demo") -> list[str]:
    """Names of the stacks in a list."""
    reply = site.stack("GET", f"/stacks?{query}", who=who)
    assert reply.status == 200, reply
    return [one["stack_name"] for one in reply.body["stacks"]]


def test_pages_and_filters(site: OrchestrationHarness) -> None:
    """The newest first; what is asked of tags and states holds for the count, too."""
    for name, tags in (("a", "x"), ("b", "x,y"), ("c", "y")):
        site.env.advance(1)
        template = {**template_of(one=for_test(fail=name == "c")), "description": f"of {name}"}
        site.make(template, name, tags=tags)
    assert names(site, "") == ["c", "b", "a"]
    assert names(site, "sort_keys=name&sort_dir=asc&limit=2") == ["a", "b"]
    marker = site.row("c")["id"]
    assert names(site, f"marker={marker}&limit=1") == ["b"]
    assert names(site, "tags=x,y") == ["b"]
    assert names(site, "not_tags=x") == ["c"]
    assert names(site, "status=FAILED") == names(site, "status=CREATE_FAILED") == ["c"]
    shown = site.stack("GET", "/stacks?tags_any=x&limit=1&with_count=1").body
    assert (shown["count"], shown["stacks"][0]["description"]) == (2, "of b")
    assert site.stack("GET", "/stacks?marker=nobody").status == 400


def test_lists_read_no_templates(site: OrchestrationHarness) -> None:
    """There may be hundreds, of megabytes each, and one thread answers everybody."""
    made = {"a": {"Type": "OS::Heat::None"}}
    exported = {"Value": "a", "Export": {"Name": "word"}}
    site.make({"Resources": made, "Outputs": {"out": exported}})
    used = {"Value": {"Fn::ImportValue": "word"}}
    site.make({"Description": "It is told", "Resources": made, "Outputs": {"out": used}}, "two")
    statements: list[str] = []

    def note(*told: Any) -> None:
        statements.append(told[2])

    engine = site.database.engine.sync_engine
    sa.event.listen(engine, "before_cursor_execute", note)
    try:
        assert len(site.aws("ListStacks")["StackSummaries"]) >= 2
        assert [one["Name"] for one in site.aws("ListExports")["Exports"]] == ["word"]
        assert site.aws("ListImports", ExportName="word")["Imports"] == ["two"]
        listed = site.stack("GET", "/stacks").body["stacks"]
        assert {one["description"] for one in listed} == {"", "It is told"}
    finally:
        sa.event.remove(engine, "before_cursor_execute", note)
    assert statements
    assert not [one for one in statements if "wanted" in one]
    assert site.aws("DeleteStack", StackName="one")["Error"]["Code"] == "ValidationError"
    site.delete("two")  # first who uses it


def test_an_administrator_sees_the_stacks_of_all_projects(site: OrchestrationHarness) -> None:
    """And deletes one without having a role there: it goes with the rights of who keeps it."""
    site.make(template_of(one=for_test()))
    assert site.stack("GET", "/stacks?global_tenant=1", who="other").status == 403
    assert names(site, "", who="admin") == []
    assert names(site, "global_tenant=1", who="admin") == ["one"]
    row = site.row()
    (listed,) = site.stack("GET", "/stacks?global_tenant=1", who="admin").body["stacks"]
    assert listed["project"] == row["project_id"]
    led = site.stack("GET", f"/stacks/{row['id']}", who="admin")
    path = dict(led.headers)["location"].partition("/orchestration")[2]
    assert row["project_id"] in path
    shown = site.call("GET", path, who="admin", prefix="/orchestration")
    assert shown.body["stack"]["id"] == row["id"]
    assert site.call("GET", path, who="other", prefix="/orchestration").status == 403
    assert site.call("DELETE", path, who="admin", prefix="/orchestration").status == 204
    assert site.made()["stack_status"] == "DELETE_COMPLETE"
    assert site.row()["user_id"] == row["user_id"]


def test_an_administrator_removes_what_nobody_keeps_any_more(site: OrchestrationHarness) -> None:
    """As after a project has been deleted."""
    site.make(template_of(one=for_test()))
    row = site.row()
    site.left.add(row["user_id"])
    path = f"/v1/{row['project_id']}/stacks/one/{row['id']}"
    assert site.call("DELETE", path, who="admin", prefix="/orchestration").status == 204
    assert site.made()["stack_status"] == "DELETE_COMPLETE"


def test_deleted_stacks_are_forgotten_in_time(site: OrchestrationHarness) -> None:
    """With their events; the last ones of a project stay for a month."""
    for name in ("a", "b", "c"):
        site.make(template_of(one=for_test()), name)
        if name != "c":
            site.delete(name)
        site.env.advance(1)

    async def after(**options: Any) -> list[str]:
        async with site.database.write() as db:
            await forget(db, **options)
            left = await rows.fetch_all(db, stacks.TABLE.select().order_by(stacks.TABLE.c.name))
            events = {row["stack_id"] for row in await rows.fetch_all(db, stacks.EVENTS.select())}
        assert events == {row["id"] for row in left}
        return [row["name"] for row in left]

    now_us = site.env.wall_us()
    assert site.run(after(now_us=now_us)) == ["a", "b", "c"]
    assert site.run(after(now_us=now_us, kept_max=1)) == ["b", "c"]
    assert site.run(after(now_us=now_us + 2 * KEPT_US)) == ["c"]


def test_a_large_stack_is_remembered_by_its_name_and_events(site: OrchestrationHarness) -> None:
    environment = {"parameter_defaults": {"much": "x" * 300_000}}
    site.make(template_of(one=for_test()), environment=environment)
    path = site.path()
    site.delete()
    assert site.stack("GET", path).body["stack"]["stack_status"] == "DELETE_COMPLETE"
    for part in ("template", "environment", "events", "resources", "outputs", "export"):
        reply = site.stack("GET", f"{path}/{part}")
        assert (reply.status, len(str(reply.body)) < 10_000) == (200, True), part


def test_a_deleted_stack_is_remembered_without_its_files(site: OrchestrationHarness) -> None:
    """They may be megabytes, and a thousand deleted stacks are remembered; its template can still be read."""
    site.make(template_of(one=for_test(value={"get_file": "a"})), files={"a": "b"})
    site.change(template_of(one=for_test(value={"get_file": "a"})), files={"a": "c"})
    assert site.delete() == "DELETE_COMPLETE"
    row = site.row()
    assert (row["wanted"]["files"], row["former"]) == ({}, None)
    assert "one" in site.stack("GET", f"{site.path()}/template").body["resources"]


def test_stacks_are_sorted_by_the_names_that_they_are_shown_with(
    site: OrchestrationHarness,
) -> None:
    for name in "ab":
        site.env.advance(1)
        site.make(template_of(one=for_test()), name)
    for name in "ba":
        site.env.advance(1)
        site.change(template_of(one=for_test(fail=name == "a")), name)
    for key in ("updated_time", "stack_status"):
        assert names(site, f"sort_keys={key}&sort_dir=asc") == ["b", "a"]


def test_resources_and_events_are_filtered(site: OrchestrationHarness) -> None:
    """Of several values for one field any will do; the filter comes before the limit."""
    site.make(template_of(a=for_test(), b=for_test("a"), c=for_test("b", fail=True)))

    def found(what: str, query: str) -> list[str]:
        reply = site.stack("GET", f"{site.path()}/{what}?{query}")
        return sorted(one["resource_name"] for one in reply.body[what])

    assert found("resources", "name=a&name=c") == ["a", "c"]
    made = site.resources()["b"]["physical_resource_id"]
    assert found("resources", f"physical_resource_id={made}") == ["b"]
    assert site.stack("GET", f"{site.path()}/resources?colour=red").status == 400
    assert found("events", "resource_status=FAILED") == ["c", "one"]
    assert found("events", "resource_status=FAILED&resource_type=OS::Heat::Stack") == ["one"]
    assert found("events", "resource_name=b&resource_action=CREATE&limit=1") == ["b"]
    assert found("events", "resource_action=DELETE") == []


def test_a_stack_that_has_gone_is_looked_at_by_its_id(site: OrchestrationHarness) -> None:
    """As `openstack stack list --deleted` tells it; by its own project alone."""
    made = site.make(template_of(one=for_test()))["id"]
    site.delete()
    for more in ("", "/events"):
        assert site.stack("GET", f"/stacks/{made}{more}").status == 302
        assert site.stack("GET", f"/stacks/{made}{more}", who="other").status == 404
        assert site.stack("GET", f"/stacks/one{more}").status == 404
    assert site.stack("DELETE", f"/stacks/{made}").status == 404


def test_types_are_found_by_a_pattern(site: OrchestrationHarness) -> None:
    def found(query: str) -> Any:
        return site.stack("GET", f"/resource_types?{query}").body.get("resource_types")

    assert found("name=OS::Nova.*Pair") == found("name=nova::key") == ["OS::Nova::KeyPair"]
    assert found("support_status=SUPPORTED") == found("")
    assert found("support_status=DEPRECATED") == []
    assert site.stack("GET", "/resource_types?name=(").status == 400


def test_every_version_that_is_read_is_listed_with_its_functions(
    site: OrchestrationHarness,
) -> None:
    listed = site.stack("GET", "/template_versions").body["template_versions"]
    assert [one["type"] for one in listed] == ["hot"] * 11 + ["cfn"] * 2
    for one in listed:
        told = site.stack("GET", f"/template_versions/{one['version']}/functions").body
        names = {each["functions"] for each in told["template_functions"]}
        assert ("get_param" if one["type"] == "hot" else "Fn::Sub") in names

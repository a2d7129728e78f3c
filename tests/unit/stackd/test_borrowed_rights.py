"""Nobody has an administrator's stack do what he could not do himself, nor an administrator's hand on a stack of his own."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from core.api.context import RequestContext
from core.auth.service_token import on_behalf
from tests.support.compute_harness import PROJECTS
from tests.support.orchestration_harness import ADMIN as ADMINS
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    ask,
    for_test,
    resource,
    store_template,
    template_of,
)

HOME, ADMIN = PROJECTS["demo"], "demo:admin"
MALLORY = resource("OS::Keystone::User", name="mallory", password="secret-of-mallory")
FIRM = "only an administrator"


def sleeping() -> dict[str, Any]:
    """A template with a user who is made when `wakes` says so."""
    condition = {"equals": [{"get_param": "wakes"}, "yes"]}
    return template_of(ghost={**MALLORY, "condition": condition}) | {
        "parameters": {"wakes": {"type": "string", "default": "no"}}
    }


def is_there(site: OrchestrationHarness) -> bool:
    """Whether the user was made."""
    return bool(ask(site, "GET", "/identity/v3/users?name=mallory")["users"])


def as_one(
    site: OrchestrationHarness, user_id: str, method: str, path: str, body: Any = None, *roles: str
) -> int:
    """What a member's request comes to, who may have more roles."""
    identity = msgspec.structs.replace(on_behalf(HOME, user_id), roles=("member", "reader", *roles))
    context = RequestContext(site.stackd.policy, identity)
    asked = site.service.apps.ask(context, method, f"/orchestration/v1/{HOME}{path}", body)
    return int(site.run(asked)[0])


def test_who_changes_a_part_does_not_stand_for_the_rest(identity: OrchestrationHarness) -> None:
    """An administrator's new value in a member's template; a template that is all his has his rights."""
    site = identity
    site.make(sleeping())
    asked: dict[str, Any] = {"parameters": {"wakes": "yes"}}
    assert site.stack("PATCH", site.path(), asked, who=ADMIN).status == 202
    assert FIRM in site.made()["stack_status_reason"]
    assert not is_there(site)
    site.change(sleeping(), who=ADMIN, **asked)
    assert is_there(site)
    site.stack("PATCH", site.path(), {"parameters": {"wakes": "no"}}, who=ADMIN)
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    assert not is_there(site)


@pytest.mark.parametrize("by", ["change set", "previous template", "previous value", "object"])
def test_nor_by_cloudformations_door(identity: OrchestrationHarness, by: str) -> None:
    """Who executes a change set has not written it; an object may be anybody's in its project."""
    site, wakes = identity, {"ParameterKey": "wakes", "ParameterValue": "yes"}
    given: dict[str, Any] = {"TemplateBody": json.dumps(sleeping()), "Parameters": [wakes]}
    site.make(sleeping(), parameters={"wakes": "no"})
    if by == "change set":
        site.aws("CreateChangeSet", StackName="one", ChangeSetName="c", **given)
        site.aws("ExecuteChangeSet", ADMIN, StackName="one", ChangeSetName="c")
    elif by == "previous template":
        site.aws(
            "UpdateStack", ADMIN, StackName="one", UsePreviousTemplate=True, Parameters=[wakes]
        )
    elif by == "previous value":
        site.change(
            template_of(one=for_test()) | {"parameters": sleeping()["parameters"]},
            parameters={"wakes": "yes"},
        )
        given["Parameters"] = [{"ParameterKey": "wakes", "UsePreviousValue": True}]
        site.aws("UpdateStack", ADMIN, StackName="one", **given)
    else:
        store_template(site, "demo", json.dumps(sleeping()).encode(), "t")
        url = "http://cloud.test:8080/demo-box/t"
        site.aws("UpdateStack", ADMIN, StackName="one", TemplateURL=url, Parameters=[wakes])
        for path in ("/demo-box/t", "/demo-box"):
            site.run(site.objects.ask(HOME, "DELETE", path))
    assert FIRM in site.made()["stack_status_reason"]
    assert not is_there(site)


def test_an_administrators_change_set_has_his_rights(identity: OrchestrationHarness) -> None:
    """Also when another administrator executes it."""
    site = identity
    given = {"StackName": "one", "ChangeSetName": "c"}
    body = json.dumps(template_of(ghost=MALLORY))
    site.aws("CreateChangeSet", ADMIN, **given, ChangeSetType="CREATE", TemplateBody=body)
    site.aws("ExecuteChangeSet", ADMIN, **given)
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert is_there(site)


def test_what_was_taken_up_for_a_member_is_not_removed_for_him(site: OrchestrationHarness) -> None:
    """He sees a network of another project; an administrator who deletes his stack does not delete that."""
    theirs = {"network": {"name": "theirs", "shared": True}}
    place: dict[str, Any] = {"who": "other:admin", "prefix": "/network"}
    made = site.call("POST", "/v2.0/networks", theirs, **place).body["network"]["id"]
    held = {"net": {"type": "OS::Neutron::Net", "resource_id": made, "resource_data": {}}}
    template = template_of(net=resource("OS::Neutron::Net", name="theirs"))
    data = {"template": template, "resources": held}
    site.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": json.dumps(data)})
    assert site.made()["stack_status"] == "ADOPT_COMPLETE"
    assert site.delete(who=ADMIN) == "DELETE_FAILED"
    assert site.call("GET", f"/v2.0/networks/{made}", **place).status == 200
    site.call("DELETE", f"/v2.0/networks/{made}", **place)


def test_a_snapshot_is_as_its_template_was_given(identity: OrchestrationHarness) -> None:
    """An administrator who restores a member's has not written it."""
    site = identity
    for who, status in ((None, "RESTORE_FAILED"), (ADMIN, "RESTORE_COMPLETE")):
        site.make(template_of(one=for_test()))
        site.change(sleeping(), who=who or "demo", parameters={"wakes": "yes"})
        for is_bad in (True, False):  # its user says that the user is well
            asked = {"mark_unhealthy": is_bad}
            site.stack("PATCH", f"{site.path()}/resources/ghost", asked, who=who or "demo")
        path = f"{site.path()}/snapshots"
        taken = site.stack("POST", path, {}).body["id"]
        site.finish()
        site.change(template_of(one=for_test()), who=ADMIN)
        assert not is_there(site)
        assert site.stack("POST", f"{path}/{taken}/restore", who=ADMIN).status == 202
        assert site.made()["stack_status"] == status
        assert is_there(site) == (who is not None)
        site.delete(who=ADMIN)


def test_going_back_is_done_for_who_asks_and_who_gave_it(identity: OrchestrationHarness) -> None:
    """Neither for an administrator who is none any more, nor for a member who breaks an administrator's change off."""
    site = identity
    first, second = ADMINS + "d", ADMINS + "2"
    for way, gone, is_back in (("fails", "", True), ("fails", first, False), ("cancel", "", False)):
        site.make(template_of(ghost=MALLORY), who=ADMIN)
        ghost = site.resources()["ghost"]["physical_resource_id"]
        ask(site, "DELETE", f"/identity/v3/users/{ghost}")
        mark = f"{site.path()}/resources/ghost", {"mark_unhealthy": True}
        assert site.stack("PATCH", *mark).status == 403  # another would take its place
        assert site.stack("PATCH", *mark, who=ADMIN).status == 200
        site.demoted = {gone}
        body: dict[str, Any] = {
            "template": template_of(one=for_test(fail=way == "fails", wait_secs=60))
        }
        body |= {"disable_rollback": False}
        assert as_one(site, second, "PUT", site.path(), body, "admin") == 202
        site.look()
        if way == "cancel":
            asked = {"cancel_update": None}
            assert site.stack("POST", f"{site.path()}/actions", asked).status == 200
        status = site.made()["stack_status"]
        assert status == ("ROLLBACK_COMPLETE" if is_back else "ROLLBACK_FAILED"), way
        assert is_there(site) == is_back
        site.demoted.clear()
        site.delete(who=ADMIN)


def test_a_credential_without_the_role_deletes_as_a_member(identity: OrchestrationHarness) -> None:
    """Although its user administers the project."""
    site = identity
    site.make(template_of(ghost=MALLORY), who=ADMIN)
    assert as_one(site, site.row()["user_id"], "DELETE", site.path()) == 204
    assert site.made()["stack_status"] == "DELETE_FAILED"
    assert is_there(site)


def test_a_template_in_a_stores_object_is_anybodys(identity: OrchestrationHarness) -> None:
    """Also of a stack within an administrator's."""
    site = identity
    store_template(site, "demo", json.dumps(template_of(ghost=MALLORY)).encode(), "t")
    given = {"TemplateURL": "http://cloud.test:8080/demo-box/t"}
    site.make(template_of(inner=resource("AWS::CloudFormation::Stack", **given)), who=ADMIN)
    for path in ("/demo-box/t", "/demo-box"):
        site.run(site.objects.ask(HOME, "DELETE", path))
    assert FIRM in site.seen_stack()["stack_status_reason"]
    assert not is_there(site)


def test_a_member_does_not_say_when_an_administrators_resource_goes(
    identity: OrchestrationHarness,
) -> None:
    """It stays when its stack is deleted, as the administrator's template has it."""
    site = identity
    site.make(template_of(ghost={**MALLORY, "deletion_policy": "Retain"}), who=ADMIN)
    ghost = site.resources()["ghost"]["physical_resource_id"]
    changed = site.change(template_of(ghost={**MALLORY, "deletion_policy": "Delete"}))
    assert changed["stack_status"] == "UPDATE_COMPLETE"
    assert site.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert is_there(site)
    ask(site, "DELETE", f"/identity/v3/users/{ghost}")


def test_what_a_member_may_not_look_at_is_not_broken(identity: OrchestrationHarness) -> None:
    """He has an administrator's stack checked, and deleted, as his own: the next administrator's change replaces nothing."""
    site = identity
    template = template_of(ghost=MALLORY)
    site.make(template, who=ADMIN)
    ghost = site.resources()["ghost"]["physical_resource_id"]
    for is_deleted in (False, True):
        site.change(template)
        if is_deleted:
            assert site.delete() == "DELETE_FAILED"
        site.stack("POST", f"{site.path()}/actions", {"check": None})
        assert site.made()["stack_status"] == "CHECK_COMPLETE"
        site.change(template, who=ADMIN)
        assert site.resources()["ghost"]["physical_resource_id"] == ghost


def test_an_administrators_hidden_values_are_told_to_no_member(site: OrchestrationHarness) -> None:
    """Not by a template of his own, in one step or two, nor by what he takes along; his other changes keep them."""
    secret, hidden = "sekrit-word", {"word": {"type": "string", "hidden": True}}
    word = {"get_param": "word"}
    template = template_of(one=for_test(value=word)) | {"parameters": hidden}
    telling = template_of({"told": {"get_param": "word"}}, one=for_test()) | {"parameters": hidden}
    site.make(template, who=ADMIN, parameters={"word": secret})
    taken = site.stack("POST", f"{site.path()}/snapshots", {}, who=ADMIN).body["id"]
    site.finish()
    reused = {"ParameterKey": "word", "UsePreviousValue": True}
    for _ in range(2):
        path = site.path()
        assert site.stack("PATCH", path, {"template": telling}).status == 400
        aws = site.aws(
            "UpdateStack", StackName="one", TemplateBody=json.dumps(telling), Parameters=[reused]
        )
        assert "Error" in aws
        for method, part, body in (
            ("PATCH", "/preview", {}),
            ("GET", "/export", None),
            ("GET", f"/snapshots/{taken}", None),
        ):
            reply = site.stack(method, path + part, body)
            assert reply.status == 200
            assert secret not in str(reply.body), part
        assert site.stack("PATCH", path, {"tags": "a"}).status == 202
        assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    site.stack("POST", f"{site.path()}/snapshots/{taken}/restore")
    site.finish()
    assert site.stack("PATCH", site.path(), {"template": telling}).status == 400
    assert secret in str(site.stack("GET", f"{site.path()}/export", who=ADMIN).body)
    assert secret not in str(site.stack("DELETE", f"{site.path()}/abandon").body)


def test_what_a_member_exports_is_his(identity: OrchestrationHarness) -> None:
    """He may say what an administrator's stack finds under a name, but not whom that makes."""
    site = identity
    name = {"Value": "mallory", "Export": {"Name": "who"}}
    one = {"Type": "OS::Heat::TestResource"}
    given = {"name": {"Fn::ImportValue": "who"}, "password": "secret-of-mallory"}
    ghost = {"Resources": {"Ghost": {"Type": "OS::Keystone::User", "Properties": given}}}
    for who, status in (("demo", "CREATE_FAILED"), (ADMIN, "CREATE_COMPLETE")):
        site.make({"Resources": {"One": one}, "Outputs": {"Who": name}}, "first", who)
        assert site.make(ghost, "two", ADMIN)["stack_status"] == status
        assert is_there(site) == (who == ADMIN)
        for stack in ("two", "first"):
            assert site.delete(stack, who=ADMIN) == "DELETE_COMPLETE"


def test_nor_those_in_a_stack_that_was_within_his(site: OrchestrationHarness) -> None:
    """It is a stack of its own by then, and its template hides nothing."""
    secret, given = "sekrit-word", {"given": {"type": "string"}}
    inner = template_of(one=for_test()) | {"parameters": given}
    telling = template_of({"told": {"get_param": "given"}}) | {"parameters": given}
    held = {"type": "inner.yaml", "properties": {"given": {"get_param": "word"}}}
    template = template_of(inner={**held, "deletion_policy": "Retain"})
    template["parameters"] = {"word": {"type": "string", "hidden": True}}
    files = {"inner.yaml": json.dumps(inner)}
    site.make(template, who=ADMIN, files=files, parameters={"word": secret})
    (name,) = (
        one["stack_name"]
        for one in site.stack("GET", "/stacks?show_nested=1").body["stacks"]
        if one["parent"]
    )
    assert secret not in str(site.stack("GET", f"{site.path(name)}/export").body)
    assert site.delete() == "DELETE_COMPLETE"
    for body in ({"tags": "a"}, {"template": telling}):
        assert site.stack("PATCH", site.path(name), body).status == 202
        site.made(name)
    assert site.told(name) == {"told": "******"}


def test_nor_those_of_a_change_set_that_he_executes(site: OrchestrationHarness) -> None:
    """The values in it are the administrator's who made it."""
    hidden = {"parameters": {"word": {"type": "string", "hidden": True}}}
    template = template_of(one=for_test()) | hidden
    telling = template_of({"told": {"get_param": "word"}}, one=for_test()) | hidden
    about = {"StackName": "one", "ChangeSetName": "c"}
    word = {"ParameterKey": "word", "ParameterValue": "sekrit-word"}
    given = {"TemplateBody": json.dumps(template), "Parameters": [word]}
    site.aws("CreateChangeSet", ADMIN, **about, ChangeSetType="CREATE", **given)
    site.aws("ExecuteChangeSet", **about)
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert site.stack("PATCH", site.path(), {"template": telling}).status == 400

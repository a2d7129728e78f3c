"""Tests that a member cannot gain an administrator's rights through a stack.

The member neither edits an administrator's stack nor has an administrator act on the member's stack
to that effect.
"""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from core.api.context import RequestContext
from core.auth.service_token import on_behalf
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.orchestration_harness import ADMIN as ADMINS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    call_service,
    heat_test_resource,
    resource,
    store_template,
    template_of,
)

DEMO_PROJECT, ADMIN = PROJECTS["demo"], "demo:admin"
MALLORY = resource("OS::Keystone::User", name="mallory", password="secret-of-mallory")
ADMIN_ONLY_ERROR = "only an administrator"


def dormant_user_template() -> dict[str, Any]:
    """Return a template that creates a user only if the parameter `wakes` is "yes"."""
    condition = {"equals": [{"get_param": "wakes"}, "yes"]}
    return template_of(ghost={**MALLORY, "condition": condition}) | {
        "parameters": {"wakes": {"type": "string", "default": "no"}}
    }


def mallory_exists(harness: OrchestrationHarness) -> bool:
    """Return True if the user "mallory" exists."""
    return bool(call_service(harness, "GET", "/identity/v3/users?name=mallory")["users"])


def request_as_user(
    harness: OrchestrationHarness,
    user_id: str,
    method: str,
    path: str,
    body: Any = None,
    *roles: str,
) -> int:
    """Send a request as a member with extra `roles`, and return the status."""
    identity = msgspec.structs.replace(
        on_behalf(DEMO_PROJECT, user_id), roles=("member", "reader", *roles)
    )
    context = RequestContext(harness.stackd.policy, identity)
    request = harness.service.apps.request(
        context, method, f"/orchestration/v1/{DEMO_PROJECT}{path}", body
    )
    return int(harness.run(request)[0])


def test_admin_partial_update_does_not_elevate_member_template(
    identity: OrchestrationHarness,
) -> None:
    """Only a template supplied entirely by an administrator has those rights."""
    harness = identity
    harness.create(dormant_user_template())
    body: dict[str, Any] = {"parameters": {"wakes": "yes"}}
    assert harness.stack("PATCH", harness.path(), body, who=ADMIN).status == 202
    assert ADMIN_ONLY_ERROR in harness.wait_for_stack()["stack_status_reason"]
    assert not mallory_exists(harness)
    harness.change(dormant_user_template(), who=ADMIN, **body)
    assert mallory_exists(harness)
    harness.stack("PATCH", harness.path(), {"parameters": {"wakes": "no"}}, who=ADMIN)
    assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    assert not mallory_exists(harness)


@pytest.mark.parametrize("by", ["change set", "previous template", "previous value", "object"])
def test_cloudformation_api_does_not_elevate_member_input(
    identity: OrchestrationHarness, by: str
) -> None:
    """Executing a change set is not authorship, and any member can write an object."""
    harness, wakes = identity, {"ParameterKey": "wakes", "ParameterValue": "yes"}
    arguments: dict[str, Any] = {
        "TemplateBody": json.dumps(dormant_user_template()),
        "Parameters": [wakes],
    }
    harness.create(dormant_user_template(), parameters={"wakes": "no"})
    if by == "change set":
        harness.aws("CreateChangeSet", StackName="one", ChangeSetName="c", **arguments)
        harness.aws("ExecuteChangeSet", ADMIN, StackName="one", ChangeSetName="c")
    elif by == "previous template":
        harness.aws(
            "UpdateStack", ADMIN, StackName="one", UsePreviousTemplate=True, Parameters=[wakes]
        )
    elif by == "previous value":
        harness.change(
            template_of(one=heat_test_resource())
            | {"parameters": dormant_user_template()["parameters"]},
            parameters={"wakes": "yes"},
        )
        arguments["Parameters"] = [{"ParameterKey": "wakes", "UsePreviousValue": True}]
        harness.aws("UpdateStack", ADMIN, StackName="one", **arguments)
    else:
        store_template(harness, "demo", json.dumps(dormant_user_template()).encode(), "t")
        url = "http://cloud.test:8080/demo-box/t"
        harness.aws("UpdateStack", ADMIN, StackName="one", TemplateURL=url, Parameters=[wakes])
        for path in ("/demo-box/t", "/demo-box"):
            harness.run(harness.objects.call_as_member(DEMO_PROJECT, "DELETE", path))
    assert ADMIN_ONLY_ERROR in harness.wait_for_stack()["stack_status_reason"]
    assert not mallory_exists(harness)


def test_admin_change_set_has_admin_rights(identity: OrchestrationHarness) -> None:
    harness = identity
    arguments = {"StackName": "one", "ChangeSetName": "c"}
    body = json.dumps(template_of(ghost=MALLORY))
    harness.aws("CreateChangeSet", ADMIN, **arguments, ChangeSetType="CREATE", TemplateBody=body)
    harness.aws("ExecuteChangeSet", ADMIN, **arguments)
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    assert mallory_exists(harness)


def test_admin_delete_spares_foreign_resource_adopted_by_member(
    harness: OrchestrationHarness,
) -> None:
    """The member adopts another project's shared network, which must survive."""
    network_body = {"network": {"name": "theirs", "shared": True}}
    as_other_admin: dict[str, Any] = {"who": "other:admin", "prefix": "/network"}
    network_id = harness.call("POST", "/v2.0/networks", network_body, **as_other_admin).body[
        "network"
    ]["id"]
    adopted = {"net": {"type": "OS::Neutron::Net", "resource_id": network_id, "resource_data": {}}}
    template = template_of(net=resource("OS::Neutron::Net", name="theirs"))
    data = {"template": template, "resources": adopted}
    harness.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": json.dumps(data)})
    assert harness.wait_for_stack()["stack_status"] == "ADOPT_COMPLETE"
    assert harness.delete(who=ADMIN) == "DELETE_FAILED"
    assert harness.call("GET", f"/v2.0/networks/{network_id}", **as_other_admin).status == 200
    harness.call("DELETE", f"/v2.0/networks/{network_id}", **as_other_admin)


def test_snapshot_keeps_the_rights_of_its_template_author(identity: OrchestrationHarness) -> None:
    """An administrator restoring a member's snapshot does not become its author."""
    harness = identity
    for author, status in ((None, "RESTORE_FAILED"), (ADMIN, "RESTORE_COMPLETE")):
        harness.create(template_of(one=heat_test_resource()))
        harness.change(dormant_user_template(), who=author or "demo", parameters={"wakes": "yes"})
        for is_unhealthy in (True, False):  # The stack's user marks the resource as healthy again.
            body = {"mark_unhealthy": is_unhealthy}
            harness.stack("PATCH", f"{harness.path()}/resources/ghost", body, who=author or "demo")
        path = f"{harness.path()}/snapshots"
        snapshot_id = harness.stack("POST", path, {}).body["id"]
        harness.finish()
        harness.change(template_of(one=heat_test_resource()), who=ADMIN)
        assert not mallory_exists(harness)
        assert harness.stack("POST", f"{path}/{snapshot_id}/restore", who=ADMIN).status == 202
        assert harness.wait_for_stack()["stack_status"] == status
        assert mallory_exists(harness) == (author is not None)
        harness.delete(who=ADMIN)


def test_rollback_needs_admin_author_and_admin_requester(identity: OrchestrationHarness) -> None:
    """It has no admin rights if the author was demoted or a member cancelled the update."""
    harness = identity
    first, second = ADMINS + "d", ADMINS + "2"
    for trigger, demoted, rolls_back in (
        ("fails", "", True),
        ("fails", first, False),
        ("cancel", "", False),
    ):
        harness.create(template_of(ghost=MALLORY), who=ADMIN)
        ghost = harness.resources()["ghost"]["physical_resource_id"]
        call_service(harness, "DELETE", f"/identity/v3/users/{ghost}")
        mark = f"{harness.path()}/resources/ghost", {"mark_unhealthy": True}
        # Marking it would cause a replacement.
        assert harness.stack("PATCH", *mark).status == 403
        assert harness.stack("PATCH", *mark, who=ADMIN).status == 200
        harness.demoted = {demoted}
        body: dict[str, Any] = {
            "template": template_of(one=heat_test_resource(fail=trigger == "fails", wait_secs=60))
        }
        body |= {"disable_rollback": False}
        assert request_as_user(harness, second, "PUT", harness.path(), body, "admin") == 202
        harness.reconcile()
        if trigger == "cancel":
            cancel_body = {"cancel_update": None}
            assert harness.stack("POST", f"{harness.path()}/actions", cancel_body).status == 200
        status = harness.wait_for_stack()["stack_status"]
        assert status == ("ROLLBACK_COMPLETE" if rolls_back else "ROLLBACK_FAILED"), trigger
        assert mallory_exists(harness) == rolls_back
        harness.demoted.clear()
        harness.delete(who=ADMIN)


def test_credential_without_admin_role_deletes_as_a_member(identity: OrchestrationHarness) -> None:
    """The credential's user is an administrator of the project."""
    harness = identity
    harness.create(template_of(ghost=MALLORY), who=ADMIN)
    assert request_as_user(harness, harness.row()["user_id"], "DELETE", harness.path()) == 204
    assert harness.wait_for_stack()["stack_status"] == "DELETE_FAILED"
    assert mallory_exists(harness)


def test_template_from_object_store_has_no_admin_rights(identity: OrchestrationHarness) -> None:
    """This also holds for a nested stack of an administrator's stack."""
    harness = identity
    store_template(harness, "demo", json.dumps(template_of(ghost=MALLORY)).encode(), "t")
    properties = {"TemplateURL": "http://cloud.test:8080/demo-box/t"}
    harness.create(
        template_of(inner=resource("AWS::CloudFormation::Stack", **properties)), who=ADMIN
    )
    for path in ("/demo-box/t", "/demo-box"):
        harness.run(harness.objects.call_as_member(DEMO_PROJECT, "DELETE", path))
    assert ADMIN_ONLY_ERROR in harness.show_stack()["stack_status_reason"]
    assert not mallory_exists(harness)


def test_member_cannot_change_deletion_policy_of_admin_resource(
    identity: OrchestrationHarness,
) -> None:
    """The resource is retained, as the administrator's template specified."""
    harness = identity
    harness.create(template_of(ghost={**MALLORY, "deletion_policy": "Retain"}), who=ADMIN)
    ghost = harness.resources()["ghost"]["physical_resource_id"]
    changed = harness.change(template_of(ghost={**MALLORY, "deletion_policy": "Delete"}))
    assert changed["stack_status"] == "UPDATE_COMPLETE"
    assert harness.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert mallory_exists(harness)
    call_service(harness, "DELETE", f"/identity/v3/users/{ghost}")


def test_member_check_or_delete_does_not_break_admin_resource(
    identity: OrchestrationHarness,
) -> None:
    """After a member's check or delete, the administrator's update replaces nothing."""
    harness = identity
    template = template_of(ghost=MALLORY)
    harness.create(template, who=ADMIN)
    ghost = harness.resources()["ghost"]["physical_resource_id"]
    for is_deleted in (False, True):
        harness.change(template)
        if is_deleted:
            assert harness.delete() == "DELETE_FAILED"
        harness.stack("POST", f"{harness.path()}/actions", {"check": None})
        assert harness.wait_for_stack()["stack_status"] == "CHECK_COMPLETE"
        harness.change(template, who=ADMIN)
        assert harness.resources()["ghost"]["physical_resource_id"] == ghost


def test_admin_hidden_values_are_not_revealed_to_members(harness: OrchestrationHarness) -> None:
    """No new template, export or abandon reveals them, and other updates keep them."""
    secret, hidden = "sekrit-word", {"word": {"type": "string", "hidden": True}}
    word = {"get_param": "word"}
    template = template_of(one=heat_test_resource(value=word)) | {"parameters": hidden}
    revealing = template_of({"told": {"get_param": "word"}}, one=heat_test_resource()) | {
        "parameters": hidden
    }
    harness.create(template, who=ADMIN, parameters={"word": secret})
    snapshot_id = harness.stack("POST", f"{harness.path()}/snapshots", {}, who=ADMIN).body["id"]
    harness.finish()
    reused = {"ParameterKey": "word", "UsePreviousValue": True}
    for _ in range(2):
        path = harness.path()
        assert harness.stack("PATCH", path, {"template": revealing}).status == 400
        aws = harness.aws(
            "UpdateStack", StackName="one", TemplateBody=json.dumps(revealing), Parameters=[reused]
        )
        assert "Error" in aws
        for method, part, body in (
            ("PATCH", "/preview", {}),
            ("GET", "/export", None),
            ("GET", f"/snapshots/{snapshot_id}", None),
        ):
            reply = harness.stack(method, path + part, body)
            assert reply.status == 200
            assert secret not in str(reply.body), part
        assert harness.stack("PATCH", path, {"tags": "a"}).status == 202
        assert harness.wait_for_stack()["stack_status"] == "UPDATE_COMPLETE"
    harness.stack("POST", f"{harness.path()}/snapshots/{snapshot_id}/restore")
    harness.finish()
    assert harness.stack("PATCH", harness.path(), {"template": revealing}).status == 400
    assert secret in str(harness.stack("GET", f"{harness.path()}/export", who=ADMIN).body)
    assert secret not in str(harness.stack("DELETE", f"{harness.path()}/abandon").body)


def test_member_export_does_not_get_admin_rights(identity: OrchestrationHarness) -> None:
    """A member may set an imported value but must not thereby create a user."""
    harness = identity
    name = {"Value": "mallory", "Export": {"Name": "who"}}
    placeholder = {"Type": "OS::Heat::TestResource"}
    properties = {"name": {"Fn::ImportValue": "who"}, "password": "secret-of-mallory"}
    ghost = {"Resources": {"Ghost": {"Type": "OS::Keystone::User", "Properties": properties}}}
    for exporter, status in (("demo", "CREATE_FAILED"), (ADMIN, "CREATE_COMPLETE")):
        harness.create(
            {"Resources": {"One": placeholder}, "Outputs": {"Who": name}}, "first", exporter
        )
        assert harness.create(ghost, "two", ADMIN)["stack_status"] == status
        assert mallory_exists(harness) == (exporter == ADMIN)
        for stack in ("two", "first"):
            assert harness.delete(stack, who=ADMIN) == "DELETE_COMPLETE"


def test_hidden_values_stay_masked_in_retained_nested_stack(harness: OrchestrationHarness) -> None:
    """The stack is now independent, and its own template hides nothing."""
    secret, parameters = "sekrit-word", {"given": {"type": "string"}}
    inner = template_of(one=heat_test_resource()) | {"parameters": parameters}
    revealing = template_of({"told": {"get_param": "given"}}) | {"parameters": parameters}
    definition = {"type": "inner.yaml", "properties": {"given": {"get_param": "word"}}}
    template = template_of(inner={**definition, "deletion_policy": "Retain"})
    template["parameters"] = {"word": {"type": "string", "hidden": True}}
    files = {"inner.yaml": json.dumps(inner)}
    harness.create(template, who=ADMIN, files=files, parameters={"word": secret})
    (name,) = (
        stack["stack_name"]
        for stack in harness.stack("GET", "/stacks?show_nested=1").body["stacks"]
        if stack["parent"]
    )
    assert secret not in str(harness.stack("GET", f"{harness.path(name)}/export").body)
    assert harness.delete() == "DELETE_COMPLETE"
    for body in ({"tags": "a"}, {"template": revealing}):
        assert harness.stack("PATCH", harness.path(name), body).status == 202
        harness.wait_for_stack(name)
    assert harness.outputs(name) == {"told": "******"}


def test_hidden_values_stay_masked_after_member_executes_change_set(
    harness: OrchestrationHarness,
) -> None:
    """The values belong to the administrator that created the change set."""
    hidden = {"parameters": {"word": {"type": "string", "hidden": True}}}
    template = template_of(one=heat_test_resource()) | hidden
    revealing = template_of({"told": {"get_param": "word"}}, one=heat_test_resource()) | hidden
    change_set = {"StackName": "one", "ChangeSetName": "c"}
    word = {"ParameterKey": "word", "ParameterValue": "sekrit-word"}
    arguments = {"TemplateBody": json.dumps(template), "Parameters": [word]}
    harness.aws("CreateChangeSet", ADMIN, **change_set, ChangeSetType="CREATE", **arguments)
    harness.aws("ExecuteChangeSet", **change_set)
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    assert harness.stack("PATCH", harness.path(), {"template": revealing}).status == 400

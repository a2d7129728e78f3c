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
from tests.support.compute_harness import PROJECTS
from tests.support.orchestration_harness import ADMIN as ADMINS
from tests.support.orchestration_harness import (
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


def mallory_exists(site: OrchestrationHarness) -> bool:
    """Return True if the user "mallory" exists."""
    return bool(call_service(site, "GET", "/identity/v3/users?name=mallory")["users"])


def request_as_user(
    site: OrchestrationHarness, user_id: str, method: str, path: str, body: Any = None, *roles: str
) -> int:
    """Send a request as a member with extra `roles`, and return the status."""
    identity = msgspec.structs.replace(
        on_behalf(DEMO_PROJECT, user_id), roles=("member", "reader", *roles)
    )
    context = RequestContext(site.stackd.policy, identity)
    request = site.service.apps.request(
        context, method, f"/orchestration/v1/{DEMO_PROJECT}{path}", body
    )
    return int(site.run(request)[0])


def test_admin_partial_update_does_not_elevate_member_template(
    identity: OrchestrationHarness,
) -> None:
    """Only a template supplied entirely by an administrator has those rights."""
    site = identity
    site.make(dormant_user_template())
    body: dict[str, Any] = {"parameters": {"wakes": "yes"}}
    assert site.stack("PATCH", site.path(), body, who=ADMIN).status == 202
    assert ADMIN_ONLY_ERROR in site.made()["stack_status_reason"]
    assert not mallory_exists(site)
    site.change(dormant_user_template(), who=ADMIN, **body)
    assert mallory_exists(site)
    site.stack("PATCH", site.path(), {"parameters": {"wakes": "no"}}, who=ADMIN)
    assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    assert not mallory_exists(site)


@pytest.mark.parametrize("by", ["change set", "previous template", "previous value", "object"])
def test_cloudformation_api_does_not_elevate_member_input(
    identity: OrchestrationHarness, by: str
) -> None:
    """Executing a change set is not authorship, and any member can write an object."""
    site, wakes = identity, {"ParameterKey": "wakes", "ParameterValue": "yes"}
    arguments: dict[str, Any] = {
        "TemplateBody": json.dumps(dormant_user_template()),
        "Parameters": [wakes],
    }
    site.make(dormant_user_template(), parameters={"wakes": "no"})
    if by == "change set":
        site.aws("CreateChangeSet", StackName="one", ChangeSetName="c", **arguments)
        site.aws("ExecuteChangeSet", ADMIN, StackName="one", ChangeSetName="c")
    elif by == "previous template":
        site.aws(
            "UpdateStack", ADMIN, StackName="one", UsePreviousTemplate=True, Parameters=[wakes]
        )
    elif by == "previous value":
        site.change(
            template_of(one=heat_test_resource())
            | {"parameters": dormant_user_template()["parameters"]},
            parameters={"wakes": "yes"},
        )
        arguments["Parameters"] = [{"ParameterKey": "wakes", "UsePreviousValue": True}]
        site.aws("UpdateStack", ADMIN, StackName="one", **arguments)
    else:
        store_template(site, "demo", json.dumps(dormant_user_template()).encode(), "t")
        url = "http://cloud.test:8080/demo-box/t"
        site.aws("UpdateStack", ADMIN, StackName="one", TemplateURL=url, Parameters=[wakes])
        for path in ("/demo-box/t", "/demo-box"):
            site.run(site.objects.call_as_member(DEMO_PROJECT, "DELETE", path))
    assert ADMIN_ONLY_ERROR in site.made()["stack_status_reason"]
    assert not mallory_exists(site)


def test_admin_change_set_has_admin_rights(identity: OrchestrationHarness) -> None:
    site = identity
    arguments = {"StackName": "one", "ChangeSetName": "c"}
    body = json.dumps(template_of(ghost=MALLORY))
    site.aws("CreateChangeSet", ADMIN, **arguments, ChangeSetType="CREATE", TemplateBody=body)
    site.aws("ExecuteChangeSet", ADMIN, **arguments)
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert mallory_exists(site)


def test_admin_delete_spares_foreign_resource_adopted_by_member(site: OrchestrationHarness) -> None:
    """The member adopts another project's shared network, which must survive."""
    network_body = {"network": {"name": "theirs", "shared": True}}
    as_other_admin: dict[str, Any] = {"who": "other:admin", "prefix": "/network"}
    network_id = site.call("POST", "/v2.0/networks", network_body, **as_other_admin).body[
        "network"
    ]["id"]
    adopted = {"net": {"type": "OS::Neutron::Net", "resource_id": network_id, "resource_data": {}}}
    template = template_of(net=resource("OS::Neutron::Net", name="theirs"))
    data = {"template": template, "resources": adopted}
    site.stack("POST", "/stacks", {"stack_name": "one", "adopt_stack_data": json.dumps(data)})
    assert site.made()["stack_status"] == "ADOPT_COMPLETE"
    assert site.delete(who=ADMIN) == "DELETE_FAILED"
    assert site.call("GET", f"/v2.0/networks/{network_id}", **as_other_admin).status == 200
    site.call("DELETE", f"/v2.0/networks/{network_id}", **as_other_admin)


def test_snapshot_keeps_the_rights_of_its_template_author(identity: OrchestrationHarness) -> None:
    """An administrator restoring a member's snapshot does not become its author."""
    site = identity
    for author, status in ((None, "RESTORE_FAILED"), (ADMIN, "RESTORE_COMPLETE")):
        site.make(template_of(one=heat_test_resource()))
        site.change(dormant_user_template(), who=author or "demo", parameters={"wakes": "yes"})
        for is_unhealthy in (True, False):  # The stack's user marks the resource as healthy again.
            body = {"mark_unhealthy": is_unhealthy}
            site.stack("PATCH", f"{site.path()}/resources/ghost", body, who=author or "demo")
        path = f"{site.path()}/snapshots"
        snapshot_id = site.stack("POST", path, {}).body["id"]
        site.finish()
        site.change(template_of(one=heat_test_resource()), who=ADMIN)
        assert not mallory_exists(site)
        assert site.stack("POST", f"{path}/{snapshot_id}/restore", who=ADMIN).status == 202
        assert site.made()["stack_status"] == status
        assert mallory_exists(site) == (author is not None)
        site.delete(who=ADMIN)


def test_rollback_needs_admin_author_and_admin_requester(identity: OrchestrationHarness) -> None:
    """It has no admin rights if the author was demoted or a member cancelled the update."""
    site = identity
    first, second = ADMINS + "d", ADMINS + "2"
    for trigger, demoted, rolls_back in (
        ("fails", "", True),
        ("fails", first, False),
        ("cancel", "", False),
    ):
        site.make(template_of(ghost=MALLORY), who=ADMIN)
        ghost = site.resources()["ghost"]["physical_resource_id"]
        call_service(site, "DELETE", f"/identity/v3/users/{ghost}")
        mark = f"{site.path()}/resources/ghost", {"mark_unhealthy": True}
        # Marking it would cause a replacement.
        assert site.stack("PATCH", *mark).status == 403
        assert site.stack("PATCH", *mark, who=ADMIN).status == 200
        site.demoted = {demoted}
        body: dict[str, Any] = {
            "template": template_of(one=heat_test_resource(fail=trigger == "fails", wait_secs=60))
        }
        body |= {"disable_rollback": False}
        assert request_as_user(site, second, "PUT", site.path(), body, "admin") == 202
        site.look()
        if trigger == "cancel":
            cancel_body = {"cancel_update": None}
            assert site.stack("POST", f"{site.path()}/actions", cancel_body).status == 200
        status = site.made()["stack_status"]
        assert status == ("ROLLBACK_COMPLETE" if rolls_back else "ROLLBACK_FAILED"), trigger
        assert mallory_exists(site) == rolls_back
        site.demoted.clear()
        site.delete(who=ADMIN)


def test_credential_without_admin_role_deletes_as_a_member(identity: OrchestrationHarness) -> None:
    """The credential's user is an administrator of the project."""
    site = identity
    site.make(template_of(ghost=MALLORY), who=ADMIN)
    assert request_as_user(site, site.row()["user_id"], "DELETE", site.path()) == 204
    assert site.made()["stack_status"] == "DELETE_FAILED"
    assert mallory_exists(site)


def test_template_from_object_store_has_no_admin_rights(identity: OrchestrationHarness) -> None:
    """This also holds for a nested stack of an administrator's stack."""
    site = identity
    store_template(site, "demo", json.dumps(template_of(ghost=MALLORY)).encode(), "t")
    properties = {"TemplateURL": "http://cloud.test:8080/demo-box/t"}
    site.make(template_of(inner=resource("AWS::CloudFormation::Stack", **properties)), who=ADMIN)
    for path in ("/demo-box/t", "/demo-box"):
        site.run(site.objects.call_as_member(DEMO_PROJECT, "DELETE", path))
    assert ADMIN_ONLY_ERROR in site.show_stack()["stack_status_reason"]
    assert not mallory_exists(site)


def test_member_cannot_change_deletion_policy_of_admin_resource(
    identity: OrchestrationHarness,
) -> None:
    """The resource is retained, as the administrator's template specified."""
    site = identity
    site.make(template_of(ghost={**MALLORY, "deletion_policy": "Retain"}), who=ADMIN)
    ghost = site.resources()["ghost"]["physical_resource_id"]
    changed = site.change(template_of(ghost={**MALLORY, "deletion_policy": "Delete"}))
    assert changed["stack_status"] == "UPDATE_COMPLETE"
    assert site.delete(who=ADMIN) == "DELETE_COMPLETE"
    assert mallory_exists(site)
    call_service(site, "DELETE", f"/identity/v3/users/{ghost}")


def test_member_check_or_delete_does_not_break_admin_resource(
    identity: OrchestrationHarness,
) -> None:
    """After a member's check or delete, the administrator's update replaces nothing."""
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


def test_admin_hidden_values_are_not_revealed_to_members(site: OrchestrationHarness) -> None:
    """No new template, export or abandon reveals them, and other updates keep them."""
    secret, hidden = "sekrit-word", {"word": {"type": "string", "hidden": True}}
    word = {"get_param": "word"}
    template = template_of(one=heat_test_resource(value=word)) | {"parameters": hidden}
    revealing = template_of({"told": {"get_param": "word"}}, one=heat_test_resource()) | {
        "parameters": hidden
    }
    site.make(template, who=ADMIN, parameters={"word": secret})
    snapshot_id = site.stack("POST", f"{site.path()}/snapshots", {}, who=ADMIN).body["id"]
    site.finish()
    reused = {"ParameterKey": "word", "UsePreviousValue": True}
    for _ in range(2):
        path = site.path()
        assert site.stack("PATCH", path, {"template": revealing}).status == 400
        aws = site.aws(
            "UpdateStack", StackName="one", TemplateBody=json.dumps(revealing), Parameters=[reused]
        )
        assert "Error" in aws
        for method, part, body in (
            ("PATCH", "/preview", {}),
            ("GET", "/export", None),
            ("GET", f"/snapshots/{snapshot_id}", None),
        ):
            reply = site.stack(method, path + part, body)
            assert reply.status == 200
            assert secret not in str(reply.body), part
        assert site.stack("PATCH", path, {"tags": "a"}).status == 202
        assert site.made()["stack_status"] == "UPDATE_COMPLETE"
    site.stack("POST", f"{site.path()}/snapshots/{snapshot_id}/restore")
    site.finish()
    assert site.stack("PATCH", site.path(), {"template": revealing}).status == 400
    assert secret in str(site.stack("GET", f"{site.path()}/export", who=ADMIN).body)
    assert secret not in str(site.stack("DELETE", f"{site.path()}/abandon").body)


def test_member_export_does_not_get_admin_rights(identity: OrchestrationHarness) -> None:
    """A member may set an imported value but must not thereby create a user."""
    site = identity
    name = {"Value": "mallory", "Export": {"Name": "who"}}
    placeholder = {"Type": "OS::Heat::TestResource"}
    properties = {"name": {"Fn::ImportValue": "who"}, "password": "secret-of-mallory"}
    ghost = {"Resources": {"Ghost": {"Type": "OS::Keystone::User", "Properties": properties}}}
    for exporter, status in (("demo", "CREATE_FAILED"), (ADMIN, "CREATE_COMPLETE")):
        site.make({"Resources": {"One": placeholder}, "Outputs": {"Who": name}}, "first", exporter)
        assert site.make(ghost, "two", ADMIN)["stack_status"] == status
        assert mallory_exists(site) == (exporter == ADMIN)
        for stack in ("two", "first"):
            assert site.delete(stack, who=ADMIN) == "DELETE_COMPLETE"


def test_hidden_values_stay_masked_in_retained_nested_stack(site: OrchestrationHarness) -> None:
    """The stack is now independent, and its own template hides nothing."""
    secret, parameters = "sekrit-word", {"given": {"type": "string"}}
    inner = template_of(one=heat_test_resource()) | {"parameters": parameters}
    revealing = template_of({"told": {"get_param": "given"}}) | {"parameters": parameters}
    definition = {"type": "inner.yaml", "properties": {"given": {"get_param": "word"}}}
    template = template_of(inner={**definition, "deletion_policy": "Retain"})
    template["parameters"] = {"word": {"type": "string", "hidden": True}}
    files = {"inner.yaml": json.dumps(inner)}
    site.make(template, who=ADMIN, files=files, parameters={"word": secret})
    (name,) = (
        stack["stack_name"]
        for stack in site.stack("GET", "/stacks?show_nested=1").body["stacks"]
        if stack["parent"]
    )
    assert secret not in str(site.stack("GET", f"{site.path(name)}/export").body)
    assert site.delete() == "DELETE_COMPLETE"
    for body in ({"tags": "a"}, {"template": revealing}):
        assert site.stack("PATCH", site.path(name), body).status == 202
        site.made(name)
    assert site.told(name) == {"told": "******"}


def test_hidden_values_stay_masked_after_member_executes_change_set(
    site: OrchestrationHarness,
) -> None:
    """The values belong to the administrator that created the change set."""
    hidden = {"parameters": {"word": {"type": "string", "hidden": True}}}
    template = template_of(one=heat_test_resource()) | hidden
    revealing = template_of({"told": {"get_param": "word"}}, one=heat_test_resource()) | hidden
    change_set = {"StackName": "one", "ChangeSetName": "c"}
    word = {"ParameterKey": "word", "ParameterValue": "sekrit-word"}
    arguments = {"TemplateBody": json.dumps(template), "Parameters": [word]}
    site.aws("CreateChangeSet", ADMIN, **change_set, ChangeSetType="CREATE", **arguments)
    site.aws("ExecuteChangeSet", **change_set)
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert site.stack("PATCH", site.path(), {"template": revealing}).status == 400

"""The actions on instance profile associations and instance metadata options."""

from __future__ import annotations

import msgspec

from authd.accounts import members
from authd.read_model import MemberRow
from core.api.app import SIGNER
from core.api.call import ApiRequest
from core.api.signed_query import CONTEXT
from core.aws.caller import IamAttributes, caller_of
from core.aws.condition_values import principal_context
from core.aws.identity_policy import may_assume
from core.aws.policy import parse_trust
from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.mapping import instance_settings, records, resources
from ringstack.services.ec2.mapping.ids import INSTANCE, Kind
from ringstack.services.ec2.rules import PASS_ROLE

ASSOCIATION = Kind("association", "iip-assoc", "InvalidAssociationID")
RESULT = "IamInstanceProfileAssociation"


async def may_pass_role(
    call: ApiRequest, account_number: str, role: MemberRow, rule: str = PASS_ROLE
) -> bool:
    """Return True if the caller manages the project's roles, or may assume this one.

    Delegated and temporary credentials never qualify, because the instance would outlive them.
    `rule` is the rule of the request's policy that allows passing any role.
    """
    identity, signer = call.identity, call.request.context.get(SIGNER)
    if identity.trust_id or identity.application_credential_id or (signer and signer.ends_us):
        return False
    if call.is_allowed(rule):
        return True
    if not role["trust"]:
        return False
    principal = caller_of(identity, IamAttributes(number=account_number)).principal
    trust = parse_trust(role["trust"], msgspec.json.encode(role["trusted"]).decode())
    arn = f"arn:aws:iam::{account_number}:role/{members.full_name(role)}"
    context = {**call.request.context.get(CONTEXT, {}), **principal_context(principal)}
    return may_assume(principal, arn, principal.account, trust, context)


def _render(server_id: str, record: JsonObject, state: str = "associated") -> JsonObject:
    return {
        "AssociationId": ASSOCIATION.ec2_id(record["association"]["Uuid"]),
        "InstanceId": INSTANCE.ec2_id(server_id),
        "IamInstanceProfile": instance_settings.profile_of(record),
        "State": state,
    }


async def _associations(
    request: Ec2Request, requested_ids: list[str]
) -> list[tuple[str, JsonObject]]:
    """Return the server ID and record of the associations with these IDs, or else of all."""
    by_id = {
        ASSOCIATION.ec2_id(record["association"]["Uuid"]): (server_id, record)
        for server_id, record in (await records.by_uuid(request.cloud, INSTANCE)).items()
        if "association" in record
    }
    if missing := [each for each in requested_ids if each not in by_id]:
        text = f"An invalid association-id of '{missing[0][:80]}' was given."
        raise NotFound("InvalidAssociationID.NotFound", text)
    return [by_id[each] for each in dict.fromkeys(requested_ids or by_id)]


async def associate(request: Ec2Request) -> JsonObject:
    """Give a profile to an instance that has none."""
    server_id = (await request.fetch(INSTANCE, "InstanceId"))["id"]
    if "association" in await records.get(request.cloud, INSTANCE, server_id):
        text = f"There is an existing association for instance {INSTANCE.ec2_id(server_id)}"
        raise Refused("IncorrectState", text)
    await resources.check_changeable(request.cloud, server_id)
    profile = request.required("IamInstanceProfile")
    record = await instance_settings.set_profile(request.cloud, server_id, profile)
    return {RESULT: _render(server_id, record)}


async def replace(request: Ec2Request) -> JsonObject:
    """Replace an instance's profile. The association gets a new ID."""
    [(server_id, _)] = await _associations(request, [request.required("AssociationId")])
    await resources.check_changeable(request.cloud, server_id)
    profile = request.required("IamInstanceProfile")
    record = await instance_settings.set_profile(request.cloud, server_id, profile)
    return {RESULT: _render(server_id, record)}


async def disassociate(request: Ec2Request) -> JsonObject:
    """Remove an instance's profile."""
    [(server_id, record)] = await _associations(request, [request.required("AssociationId")])
    await resources.check_changeable(request.cloud, server_id)
    await instance_settings.set_profile(request.cloud, server_id, None)
    return {RESULT: _render(server_id, record, "disassociating")}


async def describe(request: Ec2Request) -> JsonObject:
    """List the associations."""
    associations = await _associations(request, request.parameters.get("AssociationIds", []))
    filters = {"instance-id": "InstanceId", "state": "State"}
    items = [_render(*each) for each in associations]
    return request.describe(f"{RESULT}s", items, "AssociationId", filters)


async def modify_metadata_options(request: Ec2Request) -> JsonObject:
    """Change the options that the request names."""
    server_id = (await request.fetch(INSTANCE, "InstanceId"))["id"]
    await resources.check_changeable(request.cloud, server_id)
    changes = {k: v for k, v in request.parameters.items() if k in instance_settings.OPTIONS}
    options = await instance_settings.set_options(request.cloud, server_id, changes)
    return {"InstanceId": INSTANCE.ec2_id(server_id), "InstanceMetadataOptions": options}


ACTIONS = {
    "AssociateIamInstanceProfile": Action(associate, "InstanceId IamInstanceProfile"),
    "ReplaceIamInstanceProfileAssociation": Action(replace, "AssociationId IamInstanceProfile"),
    "DisassociateIamInstanceProfile": Action(disassociate, "AssociationId"),
    "DescribeIamInstanceProfileAssociations": Action(describe, f"AssociationIds {LISTING}"),
    "ModifyInstanceMetadataOptions": Action(
        modify_metadata_options, f"InstanceId {' '.join(instance_settings.OPTIONS)}"
    ),
}

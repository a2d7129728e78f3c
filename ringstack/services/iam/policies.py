"""IAM actions for managed policies, their versions and attachments.

This module also handles inline policies.
"""

from __future__ import annotations

import re
from functools import partial

import sqlalchemy as sa

from authd.accounts import policies
from authd.accounts.members import GROUP, ROLE, USER
from authd.read_model import PolicyRow, PolicyVersionRow
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.timestamps import format_seconds
from ringstack.services.iam.entities import DESCRIPTION_CHARS_MAX, get_entity
from ringstack.services.iam.names import BUILT_IN, NAME, PATH, PATH_PREFIX, arn_of, policy_arn
from ringstack.services.iam.operation import (
    Operation,
    list_operation,
    read_operation,
    write_operation,
)
from ringstack.services.iam.request import (
    IamRequest,
    Result,
    check_combined_policies,
    invalid,
    merge_tags,
    render_document,
    render_tags,
)

TABLE = policies.TABLE
SCOPES = re.compile("All|AWS|Local")
VERSION = re.compile(r"v[1-9][0-9]{0,8}")


def _no_such_policy(text: str) -> Refused:
    return Refused("NoSuchEntity", f"Policy {text[:300]} does not exist or is not attachable.")


async def _get_policy(request: IamRequest) -> PolicyRow:
    """Return the policy with the ARN given in the request.

    A built-in policy has an empty `project_id`.

    Raises:
        Refused: The policy does not exist (NoSuchEntity).
    """
    text = request.long_text("PolicyArn", 2048)
    parsed_arn = arn_of(text)
    if parsed_arn is None or parsed_arn.kind != "policy":
        raise invalid(f"ARN {text[:300]} is not valid.")
    if (
        parsed_arn.account == BUILT_IN
        and parsed_arn.path == "/"
        and parsed_arn.name in policies.BUILT_IN
    ):
        return policies.built_in_row(parsed_arn.name)
    if parsed_arn.account != request.account_number:
        raise _no_such_policy(text)
    row = await policies.get(request.db, request.project_id, parsed_arn.name)
    if (row["path"], row["name"]) != (parsed_arn.path, parsed_arn.name):
        raise _no_such_policy(text)
    return row


async def _get_mutable_policy(request: IamRequest) -> PolicyRow:
    """Return the request's policy, rejecting AWS managed ones with AccessDenied."""
    row = await _get_policy(request)
    if not row["project_id"]:
        raise Refused("AccessDenied", "AWS managed policies cannot be modified.")
    return row


def _render_policy(
    request: IamRequest, row: PolicyRow, count: int, *, detailed: bool = False
) -> JsonObject:
    """Render a policy that has `count` attachments.

    If `detailed` is true, include its description and tags.
    """
    rendered: JsonObject = {
        "PolicyName": row["name"],
        "PolicyId": row["id"],
        "Arn": policy_arn(request.account_number, row),
        "Path": row["path"],
        "DefaultVersionId": f"v{row['default_version']}",
        "AttachmentCount": count,
        "PermissionsBoundaryUsageCount": 0,
        "IsAttachable": True,
        "CreateDate": format_seconds(row["created_us"]),
        "UpdateDate": format_seconds(row["updated_us"]),
    }
    if detailed and row["project_id"]:
        rendered["Description"] = row["description"] or None
        rendered["Tags"] = render_tags(row["tags"]) or None
    return rendered


def _render_version(
    row: PolicyRow, version: PolicyVersionRow, *, detailed: bool = False
) -> JsonObject:
    rendered = {
        "VersionId": f"v{version['number']}",
        "IsDefaultVersion": version["number"] == row["default_version"],
        "CreateDate": format_seconds(version["created_us"]),
    }
    return {**rendered, "Document": render_document(version["document"])} if detailed else rendered


async def create(request: IamRequest) -> Result:
    """Handle CreatePolicy."""
    row: policies.NewPolicy = {
        "project_id": request.project_id,
        "name": request.text("PolicyName", NAME),
        "path": request.text("Path", PATH, "/"),
        "description": request.long_text("Description", DESCRIPTION_CHARS_MAX),
        "tags": merge_tags({}, request.tags()),
    }
    policy_row = await policies.create(request.db, request.identity_service, row, request.policy())
    return {"Policy": _render_policy(request, policy_row, 0, detailed=True)}


async def show(iam_request: IamRequest) -> Result:
    """Handle GetPolicy."""
    row = await _get_policy(iam_request)
    counts = await policies.attachment_counts(iam_request.db, iam_request.project_id)
    return {"Policy": _render_policy(iam_request, row, counts.get(row["id"], 0), detailed=True)}


async def list_all(request: IamRequest) -> Result:
    """Handle ListPolicies."""
    page, prefix = request.page(), request.text("PathPrefix", PATH_PREFIX, "/")
    scope = request.text("Scope", SCOPES, "All")
    policy_rows: list[PolicyRow] = []
    if scope != "AWS":
        query = sa.select(TABLE).where(TABLE.c.project_id == request.project_id)
        matching = query.where(sa.func.substr(TABLE.c.path, 1, len(prefix)) == prefix)
        policy_rows += await rows.fetch_all(request.db, matching)
    if scope != "Local" and prefix == "/":
        policy_rows += [policies.built_in_row(name) for name in policies.BUILT_IN]
    counts = await policies.attachment_counts(request.db, request.project_id)
    if request.flag("OnlyAttached"):
        policy_rows = [row for row in policy_rows if row["id"] in counts]
    page_rows, pagination = page.select(policy_rows, lambda item: item["lookup"])
    return {
        "Policies": [_render_policy(request, row, counts.get(row["id"], 0)) for row in page_rows],
        **pagination,
    }


async def delete(request: IamRequest) -> Result:
    """Handle DeletePolicy."""
    await policies.delete(request.db, await _get_mutable_policy(request))
    return None


async def tag(request: IamRequest) -> Result:
    """Handle TagPolicy."""
    row = await _get_mutable_policy(request)
    await rows.update(
        request.db, TABLE, row["id"], {"tags": merge_tags(row["tags"], request.tags())}
    )
    return None


async def untag(request: IamRequest) -> Result:
    """Handle UntagPolicy."""
    row, keys = await _get_mutable_policy(request), request.tag_keys()
    remaining_tags = {key: value for key, value in row["tags"].items() if key not in keys}
    await rows.update(request.db, TABLE, row["id"], {"tags": remaining_tags})
    return None


async def list_tags(request: IamRequest) -> Result:
    """Handle ListPolicyTags."""
    row = await _get_policy(request)
    page_tags, pagination = request.page().select(
        render_tags(row["tags"]), lambda item: item["Key"]
    )
    return {"Tags": page_tags, **pagination}


# -- versions ------------------------------------------------------------------------------------


async def create_version(request: IamRequest) -> Result:
    """Handle CreatePolicyVersion."""
    row, is_default = await _get_mutable_policy(request), request.flag("SetAsDefault")
    version = await policies.add_version(
        request.db, request.identity_service, row, request.policy(), is_default=is_default
    )
    if is_default:
        row = {**row, "default_version": version["number"]}
    return {"PolicyVersion": _render_version(row, version)}


async def _versions(request: IamRequest, row: PolicyRow) -> list[PolicyVersionRow]:
    if row["project_id"]:
        return await policies.list_versions(request.db, row)
    document = policies.BUILT_IN[row["name"]]
    return [{"policy_id": row["id"], "number": 1, "created_us": 0, "document": document}]


async def _version(request: IamRequest, row: PolicyRow) -> PolicyVersionRow:
    """Return the version that the request names, or raise Refused (NoSuchEntity)."""
    name = request.text("VersionId", VERSION)
    for version in await _versions(request, row):
        if f"v{version['number']}" == name:
            return version
    raise Refused("NoSuchEntity", f"Policy {row['name']} version {name} does not exist.")


async def show_version(request: IamRequest) -> Result:
    """Handle GetPolicyVersion."""
    row = await _get_policy(request)
    version = await _version(request, row)
    return {"PolicyVersion": _render_version(row, version, detailed=True)}


async def list_versions(request: IamRequest) -> Result:
    """Handle ListPolicyVersions, newest first. The list is short, so it is not paginated."""
    row = await _get_policy(request)
    rendered = [_render_version(row, version) for version in await _versions(request, row)]
    return {"Versions": rendered, "IsTruncated": False}


async def set_default(request: IamRequest) -> Result:
    """Handle SetDefaultPolicyVersion."""
    row = await _get_mutable_policy(request)
    version = await _version(request, row)
    await policies.set_default(request.db, request.identity_service, row, version["number"])
    return None


async def delete_version(request: IamRequest) -> Result:
    """Handle DeletePolicyVersion."""
    row = await _get_mutable_policy(request)
    await policies.delete_version(request.db, row, (await _version(request, row))["number"])
    return None


# -- attachments and inline policies --------------------------------------------------------------


async def attach(request: IamRequest, kind: str) -> Result:
    """Handle AttachUserPolicy, AttachGroupPolicy and AttachRolePolicy."""
    entity, row = await get_entity(request, kind), await _get_policy(request)
    await policies.attach(request.db, request.identity_service, entity, row["id"])
    await check_combined_policies(request, entity)
    return None


async def detach(request: IamRequest, kind: str) -> Result:
    """Handle DetachUserPolicy, DetachGroupPolicy and DetachRolePolicy."""
    entity, row = await get_entity(request, kind), await _get_policy(request)
    await policies.detach(request.db, request.identity_service, entity, row["id"])
    return None


async def list_attached(request: IamRequest, kind: str) -> Result:
    """Handle ListAttachedUserPolicies and its group and role equivalents."""
    entity, prefix = await get_entity(request, kind), request.text("PathPrefix", PATH_PREFIX, "/")
    policy_rows = [
        row
        for row in await policies.list_attached(request.db, entity)
        if row["path"].startswith(prefix)
    ]
    page_rows, pagination = request.page().select(policy_rows, lambda item: item["name"])
    rendered = [
        {"PolicyName": row["name"], "PolicyArn": policy_arn(request.account_number, row)}
        for row in page_rows
    ]
    return {"AttachedPolicies": rendered, **pagination}


async def list_entities(request: IamRequest) -> Result:
    """Handle ListEntitiesForPolicy."""
    row = await _get_policy(request)
    entity_filter = request.text(
        "EntityFilter", re.compile("User|Role|Group|LocalManagedPolicy|AWSManagedPolicy"), "User"
    )
    entity_rows = await policies.list_attached_entities(request.db, request.project_id, row["id"])
    if "EntityFilter" in request.parameters:
        entity_rows = [entity for entity in entity_rows if entity["kind"] == entity_filter.lower()]
    page_rows, pagination = request.page().select(entity_rows, lambda item: item["id"])
    rendered: JsonObject = {}
    for kind in (GROUP, USER, ROLE):
        noun = kind.capitalize()
        rendered[f"Policy{noun}s"] = [
            {f"{noun}Name": entity["name"], f"{noun}Id": entity["id"]}
            for entity in page_rows
            if entity["kind"] == kind
        ]
    return {**rendered, **pagination}


async def put(request: IamRequest, kind: str) -> Result:
    """Handle PutUserPolicy, PutGroupPolicy and PutRolePolicy."""
    entity, name = await get_entity(request, kind), request.text("PolicyName", NAME)
    await policies.put_inline(request.db, request.identity_service, entity, name, request.policy())
    await check_combined_policies(request, entity)
    return None


async def show_inline(request: IamRequest, kind: str) -> Result:
    """Handle GetUserPolicy, GetGroupPolicy and GetRolePolicy."""
    entity, name = await get_entity(request, kind), request.text("PolicyName", NAME)
    row = await policies.get_inline(request.db, entity, name)
    return {
        f"{kind.capitalize()}Name": entity["name"],
        "PolicyName": row["name"],
        "PolicyDocument": render_document(row["document"]),
    }


async def list_inline(request: IamRequest, kind: str) -> Result:
    """Handle ListUserPolicies, ListGroupPolicies and ListRolePolicies."""
    policy_rows = await policies.list_inline(request.db, await get_entity(request, kind))
    page_rows, pagination = request.page().select(policy_rows, lambda item: item["name"])
    return {"PolicyNames": [row["name"] for row in page_rows], **pagination}


async def delete_inline(request: IamRequest, kind: str) -> Result:
    """Handle DeleteUserPolicy, DeleteGroupPolicy and DeleteRolePolicy."""
    entity, name = await get_entity(request, kind), request.text("PolicyName", NAME)
    await policies.delete_inline(request.db, request.identity_service, entity, name)
    return None


def operations() -> dict[str, Operation]:
    """Return this module's operations by action name."""
    version_parameters = ("PolicyArn", "VersionId")
    table = {
        "CreatePolicy": write_operation(
            create, "PolicyName", "Path", "PolicyDocument", "Description", "Tags"
        ),
        "GetPolicy": read_operation(show, "PolicyArn"),
        "ListPolicies": list_operation(list_all, "Scope", "OnlyAttached", "PathPrefix"),
        "DeletePolicy": write_operation(delete, "PolicyArn"),
        "TagPolicy": write_operation(tag, "PolicyArn", "Tags"),
        "UntagPolicy": write_operation(untag, "PolicyArn", "TagKeys"),
        "ListPolicyTags": list_operation(list_tags, "PolicyArn"),
        "CreatePolicyVersion": write_operation(
            create_version, "PolicyArn", "PolicyDocument", "SetAsDefault"
        ),
        "GetPolicyVersion": read_operation(show_version, *version_parameters),
        "ListPolicyVersions": list_operation(list_versions, "PolicyArn"),
        "SetDefaultPolicyVersion": write_operation(set_default, *version_parameters),
        "DeletePolicyVersion": write_operation(delete_version, *version_parameters),
        "ListEntitiesForPolicy": list_operation(list_entities, "PolicyArn", "EntityFilter"),
    }
    for kind in (USER, GROUP, ROLE):
        noun = kind.capitalize()
        name = f"{noun}Name"
        inline_parameters = (name, "PolicyName")
        table |= {
            f"Attach{noun}Policy": write_operation(partial(attach, kind=kind), name, "PolicyArn"),
            f"Detach{noun}Policy": write_operation(partial(detach, kind=kind), name, "PolicyArn"),
            f"ListAttached{noun}Policies": list_operation(
                partial(list_attached, kind=kind), name, "PathPrefix"
            ),
            f"Put{noun}Policy": write_operation(
                partial(put, kind=kind), *inline_parameters, "PolicyDocument"
            ),
            f"Get{noun}Policy": read_operation(partial(show_inline, kind=kind), *inline_parameters),
            f"List{noun}Policies": list_operation(partial(list_inline, kind=kind), name),
            f"Delete{noun}Policy": write_operation(
                partial(delete_inline, kind=kind), *inline_parameters
            ),
        }
    return table

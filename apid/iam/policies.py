"""Policies: those with names of their own and their versions, those inside of somebody, and who has which."""

from __future__ import annotations

import re
from functools import partial
from typing import Any

import sqlalchemy as sa

from apid.iam.entities import DESCRIPTION_CHARS_MAX, get_entity
from apid.iam.names import BUILT_IN, NAME, PATH, PATH_PREFIX, arn_of, policy_arn
from apid.iam.operation import Operation, changing, listing, reading
from apid.iam.request import (
    IamRequest,
    Result,
    check_together,
    format_time,
    invalid,
    merged,
    render_document,
    render_tags,
)
from authd.accounts import policies
from authd.accounts.members import GROUP, ROLE, USER
from core.errors import Refused
from core.sql import rows
from core.sql.rows import Row

TABLE = policies.TABLE
SCOPES = re.compile("All|AWS|Local")
VERSION = re.compile(r"v[1-9][0-9]{0,8}")


def _absent(text: str) -> Refused:
    return Refused("NoSuchEntity", f"Policy {text[:300]} does not exist or is not attachable.")


def _built_in(name: str) -> Row:
    return {"id": name, "name": name}


async def _wanted(asked: IamRequest) -> Row:
    """The policy whose ARN a request gives; of a built-in one only `id` and `name`. Raises NoSuchEntity."""
    text = asked.long_text("PolicyArn", 2048)
    found = arn_of(text)
    if found is None or found.kind != "policy":
        raise invalid(f"ARN {text[:300]} is not valid.")
    if found.account == BUILT_IN and found.path == "/" and found.name in policies.BUILT_IN:
        return _built_in(found.name)
    if found.account != asked.number:
        raise _absent(text)
    row = await policies.get(asked.db, asked.project_id, found.name)
    if (row["path"], row["name"]) != (found.path, found.name):
        raise _absent(text)
    return row


async def _own(asked: IamRequest) -> Row:
    """The same, when it may be changed. Raises AccessDenied for Amazon's."""
    row = await _wanted(asked)
    if "path" not in row:
        raise Refused("AccessDenied", "Amazon's own policies cannot be changed.")
    return row


def _shown(asked: IamRequest, row: Row, count: int, *, whole: bool = False) -> dict[str, Any]:
    """A policy that so many have. `whole`: with description and tags."""
    is_own = "path" in row
    found = {
        "PolicyName": row["name"],
        "PolicyId": row["id"],
        "Arn": policy_arn(asked.number, row),
        "Path": row["path"] if is_own else "/",
        "DefaultVersionId": f"v{row['default_version'] if is_own else 1}",
        "AttachmentCount": count,
        "PermissionsBoundaryUsageCount": 0,
        "IsAttachable": True,
        "CreateDate": format_time(row["created_us"] if is_own else 0),
        "UpdateDate": format_time(row["updated_us"] if is_own else 0),
    }
    if whole and is_own:
        found["Description"] = row["description"] or None
        found["Tags"] = render_tags(row["tags"]) or None
    return found


def _shown_version(row: Row, version: Row, *, whole: bool = False) -> dict[str, Any]:
    found = {
        "VersionId": f"v{version['number']}",
        "IsDefaultVersion": version["number"] == row["default_version"],
        "CreateDate": format_time(version["created_us"]),
    }
    return {**found, "Document": render_document(version["document"])} if whole else found


async def create(asked: IamRequest) -> Result:
    """CreatePolicy."""
    row: Row = {
        "project_id": asked.project_id,
        "name": asked.text("PolicyName", NAME),
        "path": asked.text("Path", PATH, "/"),
        "description": asked.long_text("Description", DESCRIPTION_CHARS_MAX),
        "tags": merged({}, asked.tags()),
    }
    made = await policies.create(asked.db, asked.authority, row, asked.policy())
    return {"Policy": _shown(asked, made, 0, whole=True)}


async def show(asked: IamRequest) -> Result:
    """GetPolicy."""
    row = await _wanted(asked)
    counts = await policies.attachment_counts(asked.db, asked.project_id)
    return {"Policy": _shown(asked, row, counts.get(row["id"], 0), whole=True)}


async def list_all(asked: IamRequest) -> Result:
    """ListPolicies."""
    page, prefix = asked.page(), asked.text("PathPrefix", PATH_PREFIX, "/")
    scope = asked.text("Scope", SCOPES, "All")
    found: list[Row] = []
    if scope != "AWS":
        own = sa.select(TABLE).where(TABLE.c.project_id == asked.project_id)
        fitting = own.where(sa.func.substr(TABLE.c.path, 1, len(prefix)) == prefix)
        found += await rows.fetch_all(asked.db, fitting)
    if scope != "Local" and prefix == "/":
        found += [{**_built_in(name), "lookup": name.lower()} for name in policies.BUILT_IN]
    counts = await policies.attachment_counts(asked.db, asked.project_id)
    if asked.flag("OnlyAttached"):
        found = [row for row in found if row["id"] in counts]
    several, more = page.of(found, "lookup")
    return {"Policies": [_shown(asked, row, counts.get(row["id"], 0)) for row in several], **more}


async def delete(asked: IamRequest) -> Result:
    """DeletePolicy."""
    await policies.delete(asked.db, await _own(asked))
    return None


async def tag(asked: IamRequest) -> Result:
    """TagPolicy."""
    row = await _own(asked)
    await rows.update(asked.db, TABLE, row["id"], {"tags": merged(row["tags"], asked.tags())})
    return None


async def untag(asked: IamRequest) -> Result:
    """UntagPolicy."""
    row, keys = await _own(asked), asked.tag_keys()
    left = {key: value for key, value in row["tags"].items() if key not in keys}
    await rows.update(asked.db, TABLE, row["id"], {"tags": left})
    return None


async def list_tags(asked: IamRequest) -> Result:
    """ListPolicyTags."""
    row = await _wanted(asked)
    several, more = asked.page().of(render_tags(row.get("tags", {})), "Key")
    return {"Tags": several, **more}


# -- versions ------------------------------------------------------------------------------------


async def create_version(asked: IamRequest) -> Result:
    """CreatePolicyVersion."""
    row, is_default = await _own(asked), asked.flag("SetAsDefault")
    made = await policies.add_version(
        asked.db, asked.authority, row, asked.policy(), is_default=is_default
    )
    if is_default:
        row = {**row, "default_version": made["number"]}
    return {"PolicyVersion": _shown_version(row, made)}


async def _versions(asked: IamRequest, row: Row) -> list[Row]:
    if "path" in row:
        return await policies.versions(asked.db, row)
    return [{"number": 1, "created_us": 0, "document": policies.BUILT_IN[row["name"]]}]


async def _version(asked: IamRequest, row: Row) -> Row:
    """The version that a request names. Raises NoSuchEntity."""
    name = asked.text("VersionId", VERSION)
    for one in await _versions(asked, row):
        if f"v{one['number']}" == name:
            return one
    raise Refused("NoSuchEntity", f"Policy {row['name']} version {name} does not exist.")


async def show_version(asked: IamRequest) -> Result:
    """GetPolicyVersion."""
    row = await _wanted(asked)
    version = await _version(asked, row)
    return {"PolicyVersion": _shown_version({"default_version": 1, **row}, version, whole=True)}


async def list_versions(asked: IamRequest) -> Result:
    """ListPolicyVersions: newest first, and there are few."""
    row = {"default_version": 1, **await _wanted(asked)}
    found = [_shown_version(row, one) for one in await _versions(asked, row)]
    return {"Versions": found, "IsTruncated": False}


async def set_default(asked: IamRequest) -> Result:
    """SetDefaultPolicyVersion."""
    row = await _own(asked)
    version = await _version(asked, row)
    await policies.set_default(asked.db, asked.authority, row, version["number"])
    return None


async def delete_version(asked: IamRequest) -> Result:
    """DeletePolicyVersion."""
    row = await _own(asked)
    await policies.delete_version(asked.db, row, (await _version(asked, row))["number"])
    return None


# -- who has them --------------------------------------------------------------------------------


async def attach(asked: IamRequest, kind: str) -> Result:
    """AttachUserPolicy, AttachGroupPolicy, AttachRolePolicy."""
    holder, row = await get_entity(asked, kind), await _wanted(asked)
    await policies.attach(asked.db, asked.authority, holder, row["id"])
    await check_together(asked, holder)
    return None


async def detach(asked: IamRequest, kind: str) -> Result:
    """DetachUserPolicy, DetachGroupPolicy, DetachRolePolicy."""
    holder, row = await get_entity(asked, kind), await _wanted(asked)
    await policies.detach(asked.db, asked.authority, holder, row["id"])
    return None


async def list_attached(asked: IamRequest, kind: str) -> Result:
    """ListAttachedUserPolicies, ListAttachedGroupPolicies, ListAttachedRolePolicies."""
    holder, prefix = await get_entity(asked, kind), asked.text("PathPrefix", PATH_PREFIX, "/")
    found = [
        row
        for row in await policies.attached(asked.db, holder)
        if row.get("path", "/").startswith(prefix)
    ]
    several, more = asked.page().of(found)
    shown = [
        {"PolicyName": row["name"], "PolicyArn": policy_arn(asked.number, row)} for row in several
    ]
    return {"AttachedPolicies": shown, **more}


async def list_holders(asked: IamRequest) -> Result:
    """ListEntitiesForPolicy."""
    row = await _wanted(asked)
    wanted = asked.text(
        "EntityFilter", re.compile("User|Role|Group|LocalManagedPolicy|AWSManagedPolicy"), "User"
    )
    found = await policies.holders(asked.db, asked.project_id, row["id"])
    if "EntityFilter" in asked.given:
        found = [one for one in found if one["kind"] == wanted.lower()]
    several, more = asked.page().of(found, "id")
    shown: dict[str, Any] = {}
    for kind in (GROUP, USER, ROLE):
        noun = kind.capitalize()
        shown[f"Policy{noun}s"] = [
            {f"{noun}Name": one["name"], f"{noun}Id": one["id"]}
            for one in several
            if one["kind"] == kind
        ]
    return {**shown, **more}


async def put(asked: IamRequest, kind: str) -> Result:
    """PutUserPolicy, PutGroupPolicy, PutRolePolicy."""
    holder, name = await get_entity(asked, kind), asked.text("PolicyName", NAME)
    await policies.put_inline(asked.db, asked.authority, holder, name, asked.policy())
    await check_together(asked, holder)
    return None


async def show_inline(asked: IamRequest, kind: str) -> Result:
    """GetUserPolicy, GetGroupPolicy, GetRolePolicy."""
    holder, name = await get_entity(asked, kind), asked.text("PolicyName", NAME)
    row = await policies.get_inline(asked.db, holder, name)
    return {
        f"{kind.capitalize()}Name": holder["name"],
        "PolicyName": row["name"],
        "PolicyDocument": render_document(row["document"]),
    }


async def list_inline(asked: IamRequest, kind: str) -> Result:
    """ListUserPolicies, ListGroupPolicies, ListRolePolicies."""
    found = await policies.inline(asked.db, await get_entity(asked, kind))
    several, more = asked.page().of(found)
    return {"PolicyNames": [row["name"] for row in several], **more}


async def delete_inline(asked: IamRequest, kind: str) -> Result:
    """DeleteUserPolicy, DeleteGroupPolicy, DeleteRolePolicy."""
    holder, name = await get_entity(asked, kind), asked.text("PolicyName", NAME)
    await policies.delete_inline(asked.db, asked.authority, holder, name)
    return None


def operations() -> dict[str, Operation]:
    """By action."""
    one = ("PolicyArn", "VersionId")
    table = {
        "CreatePolicy": changing(
            create, "PolicyName", "Path", "PolicyDocument", "Description", "Tags"
        ),
        "GetPolicy": reading(show, "PolicyArn"),
        "ListPolicies": listing(list_all, "Scope", "OnlyAttached", "PathPrefix"),
        "DeletePolicy": changing(delete, "PolicyArn"),
        "TagPolicy": changing(tag, "PolicyArn", "Tags"),
        "UntagPolicy": changing(untag, "PolicyArn", "TagKeys"),
        "ListPolicyTags": listing(list_tags, "PolicyArn"),
        "CreatePolicyVersion": changing(
            create_version, "PolicyArn", "PolicyDocument", "SetAsDefault"
        ),
        "GetPolicyVersion": reading(show_version, *one),
        "ListPolicyVersions": listing(list_versions, "PolicyArn"),
        "SetDefaultPolicyVersion": changing(set_default, *one),
        "DeletePolicyVersion": changing(delete_version, *one),
        "ListEntitiesForPolicy": listing(list_holders, "PolicyArn", "EntityFilter"),
    }
    for kind in (USER, GROUP, ROLE):
        noun = kind.capitalize()
        name = f"{noun}Name"
        both = (name, "PolicyName")
        table |= {
            f"Attach{noun}Policy": changing(partial(attach, kind=kind), name, "PolicyArn"),
            f"Detach{noun}Policy": changing(partial(detach, kind=kind), name, "PolicyArn"),
            f"ListAttached{noun}Policies": listing(
                partial(list_attached, kind=kind), name, "PathPrefix"
            ),
            f"Put{noun}Policy": changing(partial(put, kind=kind), *both, "PolicyDocument"),
            f"Get{noun}Policy": reading(partial(show_inline, kind=kind), *both),
            f"List{noun}Policies": listing(partial(list_inline, kind=kind), name),
            f"Delete{noun}Policy": changing(partial(delete_inline, kind=kind), *both),
        }
    return table

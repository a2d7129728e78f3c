"""IAM actions for users, groups and roles, their tags, and group membership."""

from __future__ import annotations

from functools import partial

import sqlalchemy as sa

from authd.accounts import members
from authd.accounts.members import GROUP, PROFILE, ROLE, USER, noun_of
from authd.identity import users
from authd.read_model import MemberRow, membership
from core.errors import Refused
from core.fair_scheduler import pause_if_due
from core.json_types import JsonObject
from core.sql import rows
from core.sql.paging import PageRequest, SortKey, fetch_page
from core.sql.table import Partial
from core.timestamps import format_seconds
from ringstack.services.iam.names import NAME, PATH, PATH_PREFIX, SHORT_NAME, arn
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
    pagination_elements,
    render_document,
    render_tags,
)

TABLE = members.TABLE
NAME_PATTERNS = {USER: SHORT_NAME, GROUP: NAME, ROLE: SHORT_NAME, PROFILE: NAME}
ARN_TYPES = {PROFILE: "instance-profile"}
DESCRIPTION_CHARS_MAX = 1000
SESSION_S, SESSION_MAX_S = 3600, 43_200


async def get_entity(request: IamRequest, kind: str) -> MemberRow:
    """Return the user, group or role that the request names.

    Raises:
        Refused: The entity does not exist (NoSuchEntity).
    """
    name = request.text(f"{noun_of(kind)}Name", NAME_PATTERNS[kind])
    return await members.get(request.db, request.project_id, kind, name)


def render_entity(request: IamRequest, row: MemberRow, *, detailed: bool = False) -> JsonObject:
    """Render a user, group or role for a response. If `detailed` is true, include its tags."""
    kind = noun_of(row["kind"])
    rendered: JsonObject = {
        "Path": row["path"],
        f"{kind}Name": row["name"],
        f"{kind}Id": row["id"],
        "Arn": arn(request.account_number, ARN_TYPES.get(row["kind"], row["kind"]), row),
        "CreateDate": format_seconds(row["created_us"]),
    }
    if row["kind"] == ROLE:
        rendered["AssumeRolePolicyDocument"] = render_document(row["trust"])
        rendered["Description"] = row["description"] or None
        rendered["MaxSessionDuration"] = row["session_max_s"]
    return {**rendered, "Tags": render_tags(row["tags"]) or None} if detailed else rendered


async def create(request: IamRequest, kind: str) -> Result:
    """Handle CreateUser, CreateGroup and CreateRole."""
    row: members.NewMember = {
        "project_id": request.project_id,
        "kind": kind,
        "name": request.text(f"{noun_of(kind)}Name", NAME_PATTERNS[kind]),
        "path": request.text("Path", PATH, "/"),
        "tags": merge_tags({}, request.tags()),
    }
    if kind == ROLE:
        row["trust"], row["trusted"] = await request.trust("AssumeRolePolicyDocument")
        row["description"] = request.long_text("Description", DESCRIPTION_CHARS_MAX)
        row["session_max_s"] = _session_max_s(request)
    entity = await members.create(request.db, request.identity_service, row)
    return {noun_of(kind): render_entity(request, entity, detailed=kind != GROUP)}


def _session_max_s(request: IamRequest) -> int:
    return request.integer("MaxSessionDuration", SESSION_S, SESSION_S, SESSION_MAX_S)


async def show(request: IamRequest, kind: str) -> Result:
    """Return the user, group or role that the request names, with its tags."""
    row = await get_entity(request, kind)
    return {noun_of(kind): render_entity(request, row, detailed=True)}


async def show_user(request: IamRequest) -> Result:
    """Handle GetUser. Without a user name, return the caller."""
    if "UserName" in request.parameters:
        return await show(request, USER)
    identity = request.signer.identity
    if request.signer.role:
        raise invalid("Must specify userName when calling with non-User credentials")
    if request.signer.policies is not None and not request.signer.is_scoped:
        caller_row = await rows.by_id(request.db, TABLE, identity.user_id)
        assert caller_row is not None, "the access key belongs to this user"
        return {"User": render_entity(request, caller_row, detailed=True)}
    user = await users.get(request.db, identity.user_id)
    attributes: members.NewMember = {
        "project_id": request.project_id,
        "kind": USER,
        "name": user["name"],
        "path": "/",
        "tags": {},
    }
    row = members.complete_row(attributes, user["id"], user["created_us"])
    return {"User": render_entity(request, row)}


async def list_all(request: IamRequest, kind: str) -> Result:
    """Handle ListUsers, ListGroups and ListRoles."""
    page, prefix = request.page(), request.text("PathPrefix", PATH_PREFIX, "/")
    query = sa.select(TABLE).where(
        TABLE.c.project_id == request.project_id,
        TABLE.c.kind == kind,
        TABLE.c.lookup > page.after,
        sa.func.substr(TABLE.c.path, 1, len(prefix)) == prefix,
    )
    entity_page = await fetch_page(
        request.db, query, PageRequest([SortKey(TABLE.c.lookup)], page.size)
    )
    rendered = []
    for row in entity_page.rows:
        rendered.append(render_entity(request, row))
        await pause_if_due()  # The encoding of a role's trust policy is slow.
    return {
        f"{noun_of(kind)}s": rendered,
        **pagination_elements(entity_page, lambda item: item["lookup"]),
    }


async def update(request: IamRequest, kind: str) -> Result:
    """Handle UpdateUser and UpdateGroup."""
    row = await get_entity(request, kind)
    changes: Partial[MemberRow] = {}
    new_name = f"New{noun_of(kind)}Name"
    if new_name in request.parameters:
        changes["name"] = request.text(new_name, NAME_PATTERNS[kind])
    if "NewPath" in request.parameters:
        changes["path"] = request.text("NewPath", PATH)
    await members.update(request.db, request.identity_service, row, changes)
    return None


async def update_role(request: IamRequest) -> Result:
    """Handle UpdateRole and UpdateRoleDescription."""
    row = await get_entity(request, ROLE)
    changes: Partial[MemberRow] = {}
    if "Description" in request.parameters:
        changes["description"] = request.long_text("Description", DESCRIPTION_CHARS_MAX)
    if "MaxSessionDuration" in request.parameters:
        changes["session_max_s"] = _session_max_s(request)
    new = await members.update(request.db, request.identity_service, row, changes)
    return (
        {"Role": render_entity(request, new)}
        if request.parameters.get("Action") == "UpdateRoleDescription"
        else {}
    )


async def update_trust(request: IamRequest) -> Result:
    """Handle UpdateAssumeRolePolicy."""
    trust, trusted = await request.trust("PolicyDocument")
    changes: Partial[MemberRow] = {"trust": trust, "trusted": trusted}
    await members.update(
        request.db, request.identity_service, await get_entity(request, ROLE), changes
    )
    return None


async def delete(request: IamRequest, kind: str) -> Result:
    """Handle DeleteUser, DeleteGroup and DeleteRole."""
    await members.delete(request.db, request.identity_service, await get_entity(request, kind))
    return None


# -- tags ----------------------------------------------------------------------------------------


async def tag(request: IamRequest, kind: str) -> Result:
    """Handle TagUser and TagRole."""
    row = await get_entity(request, kind)
    await rows.update(
        request.db, TABLE, row["id"], {"tags": merge_tags(row["tags"], request.tags())}
    )
    return None


async def untag(request: IamRequest, kind: str) -> Result:
    """Handle UntagUser and UntagRole."""
    row, keys = await get_entity(request, kind), request.tag_keys()
    remaining_tags = {key: value for key, value in row["tags"].items() if key not in keys}
    await rows.update(request.db, TABLE, row["id"], {"tags": remaining_tags})
    return None


async def list_tags(request: IamRequest, kind: str) -> Result:
    """Handle ListUserTags and ListRoleTags."""
    row = await get_entity(request, kind)
    page_tags, pagination = request.page().select(
        render_tags(row["tags"]), lambda item: item["Key"]
    )
    return {"Tags": page_tags, **pagination}


# -- groups --------------------------------------------------------------------------------------


async def get_group(request: IamRequest) -> Result:
    """Handle GetGroup, which also lists the group's members."""
    group = await get_entity(request, GROUP)
    ids = sa.select(membership.c.user_id).where(membership.c.group_id == group["id"])
    member_rows = await rows.fetch_all(request.db, sa.select(TABLE).where(TABLE.c.id.in_(ids)))
    page_rows, pagination = request.page().select(member_rows, lambda item: item["lookup"])
    return {
        "Group": render_entity(request, group),
        "Users": [render_entity(request, row) for row in page_rows],
        **pagination,
    }


async def list_groups_for_user(request: IamRequest) -> Result:
    """Handle ListGroupsForUser."""
    user = await get_entity(request, USER)
    ids = sa.select(membership.c.group_id).where(membership.c.user_id == user["id"])
    group_rows = await rows.fetch_all(request.db, sa.select(TABLE).where(TABLE.c.id.in_(ids)))
    page_rows, pagination = request.page().select(group_rows, lambda item: item["lookup"])
    return {"Groups": [render_entity(request, row) for row in page_rows], **pagination}


async def add_user_to_group(request: IamRequest) -> Result:
    """Handle AddUserToGroup."""
    group, user = await get_entity(request, GROUP), await get_entity(request, USER)
    await members.add_to_group(request.db, request.identity_service, group, user)
    await check_combined_policies(request, user)
    return None


async def remove_user_from_group(request: IamRequest) -> Result:
    """Handle RemoveUserFromGroup."""
    group, user = await get_entity(request, GROUP), await get_entity(request, USER)
    await members.remove_from_group(request.db, request.identity_service, group, user)
    return None


# -- unsupported features -------------------------------------------------------------------------


async def list_empty(request: IamRequest, element: str) -> Result:
    """Return an empty list for a feature that is not supported.

    Clients call these list actions before they delete a user.
    """
    if "UserName" in request.parameters:
        await get_entity(request, USER)
    return {element: [], "IsTruncated": False}


async def reject_login_profile(request: IamRequest) -> Result:
    """Reject GetLoginProfile and DeleteLoginProfile, as IAM users have no password."""
    user = await get_entity(request, USER)
    raise Refused("NoSuchEntity", f"Login Profile for User {user['name']} cannot be found.")


def operations() -> dict[str, Operation]:
    """Return this module's operations by action name."""
    table = {
        "GetUser": read_operation(show_user, "UserName"),
        "GetRole": read_operation(partial(show, kind=ROLE), "RoleName"),
        "GetGroup": list_operation(get_group, "GroupName"),
        "ListGroupsForUser": list_operation(list_groups_for_user, "UserName"),
        "AddUserToGroup": write_operation(add_user_to_group, "GroupName", "UserName"),
        "RemoveUserFromGroup": write_operation(remove_user_from_group, "GroupName", "UserName"),
        "UpdateRole": write_operation(update_role, "RoleName", "Description", "MaxSessionDuration"),
        "UpdateRoleDescription": write_operation(update_role, "RoleName", "Description"),
        "UpdateAssumeRolePolicy": write_operation(update_trust, "RoleName", "PolicyDocument"),
        "GetLoginProfile": read_operation(reject_login_profile, "UserName"),
        "DeleteLoginProfile": write_operation(reject_login_profile, "UserName"),
    }
    trust = ("AssumeRolePolicyDocument", "Description", "MaxSessionDuration")
    for kind in (USER, GROUP, ROLE):
        noun = noun_of(kind)
        name = f"{noun}Name"
        extra_parameters = {USER: ("Tags",), GROUP: (), ROLE: ("Tags", *trust)}[kind]
        table[f"Create{noun}"] = write_operation(
            partial(create, kind=kind), name, "Path", *extra_parameters
        )
        table[f"List{noun}s"] = list_operation(partial(list_all, kind=kind), "PathPrefix")
        table[f"Delete{noun}"] = write_operation(partial(delete, kind=kind), name)
        if kind != ROLE:
            parameter_names = (name, f"New{name}", "NewPath")
            table[f"Update{noun}"] = write_operation(partial(update, kind=kind), *parameter_names)
        if kind != GROUP:
            table[f"Tag{noun}"] = write_operation(partial(tag, kind=kind), name, "Tags")
            table[f"Untag{noun}"] = write_operation(partial(untag, kind=kind), name, "TagKeys")
            table[f"List{noun}Tags"] = list_operation(partial(list_tags, kind=kind), name)
    for action, element, *parameters in (
        ("ListAccountAliases", "AccountAliases"),
        ("ListMFADevices", "MFADevices", "UserName"),
        ("ListSSHPublicKeys", "SSHPublicKeys", "UserName"),
        ("ListServiceSpecificCredentials", "ServiceSpecificCredentials", "UserName"),
        ("ListSigningCertificates", "Certificates", "UserName"),
        ("ListVirtualMFADevices", "VirtualMFADevices", "AssignmentStatus"),
    ):
        table[action] = list_operation(partial(list_empty, element=element), *parameters)
    return table

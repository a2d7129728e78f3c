"""Users, groups and roles: to make, show, list, change and remove them, their tags, and who is in which group."""

from __future__ import annotations

from functools import partial
from typing import Any

import sqlalchemy as sa

from apid.iam.names import NAME, PATH, PATH_PREFIX, SHORT_NAME, arn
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
from authd.accounts import members
from authd.accounts.members import GROUP, ROLE, USER
from authd.identity import users
from authd.tables.account import membership
from core.errors import Refused
from core.sql import rows
from core.sql.rows import Row

TABLE = members.TABLE
NAMES = {USER: SHORT_NAME, GROUP: NAME, ROLE: SHORT_NAME}
DESCRIPTION_CHARS_MAX = 1000
SESSION_S, SESSION_MAX_S = 3600, 43_200


async def get_entity(asked: IamRequest, kind: str) -> Row:
    """The user, group or role that a request names. Raises NoSuchEntity."""
    name = asked.text(f"{kind.capitalize()}Name", NAMES[kind])
    return await members.get(asked.db, asked.project_id, kind, name)


def render_entity(asked: IamRequest, row: Row, *, whole: bool = False) -> dict[str, Any]:
    """One of them as answers have it; `whole`: with tags."""
    kind = row["kind"].capitalize()
    found = {
        "Path": row["path"],
        f"{kind}Name": row["name"],
        f"{kind}Id": row["id"],
        "Arn": arn(asked.number, row["kind"], row),
        "CreateDate": format_time(row["created_us"]),
    }
    if row["kind"] == ROLE:
        found["AssumeRolePolicyDocument"] = render_document(row["trust"])
        found["Description"] = row["description"] or None
        found["MaxSessionDuration"] = row["session_max_s"]
    return {**found, "Tags": render_tags(row["tags"]) or None} if whole else found


async def create(asked: IamRequest, kind: str) -> Result:
    """CreateUser, CreateGroup, CreateRole."""
    row: Row = {
        "project_id": asked.project_id,
        "kind": kind,
        "name": asked.text(f"{kind.capitalize()}Name", NAMES[kind]),
        "path": asked.text("Path", PATH, "/"),
        "tags": merged({}, asked.tags()),
    }
    if kind == ROLE:
        row |= await asked.trust("AssumeRolePolicyDocument")
        row["description"] = asked.long_text("Description", DESCRIPTION_CHARS_MAX)
        row["session_max_s"] = _session_max_s(asked)
    made = await members.create(asked.db, asked.authority, row)
    return {kind.capitalize(): render_entity(asked, made, whole=kind != GROUP)}


def _session_max_s(asked: IamRequest) -> int:
    return asked.number_of("MaxSessionDuration", SESSION_S, SESSION_S, SESSION_MAX_S)


async def show(asked: IamRequest, kind: str) -> Result:
    """One of them."""
    return {kind.capitalize(): render_entity(asked, await get_entity(asked, kind), whole=True)}


async def show_user(asked: IamRequest) -> Result:
    """GetUser: without a name it is the caller."""
    if "UserName" in asked.given:
        return await show(asked, USER)
    identity = asked.holder.identity
    if asked.holder.role:
        raise invalid("Must specify userName when calling with non-User credentials")
    if asked.holder.policies is not None:
        own = await rows.by_id(asked.db, TABLE, identity.user_id)
        assert own is not None, "the key is theirs"
        return {"User": render_entity(asked, own, whole=True)}
    person = await users.get(asked.db, identity.user_id)
    row = {**person, "kind": USER, "path": "/", "tags": {}}
    return {"User": render_entity(asked, row)}


async def list_all(asked: IamRequest, kind: str) -> Result:
    """ListUsers, ListGroups, ListRoles."""
    page, prefix = asked.page(), asked.text("PathPrefix", PATH_PREFIX, "/")
    found = sa.select(TABLE).where(
        TABLE.c.project_id == asked.project_id,
        TABLE.c.kind == kind,
        TABLE.c.lookup > page.after,
        sa.func.substr(TABLE.c.path, 1, len(prefix)) == prefix,
    )
    following = found.order_by(TABLE.c.lookup).limit(page.size + 1)
    several, more = page.cut(await rows.fetch_all(asked.db, following), "lookup")
    return {f"{kind.capitalize()}s": [render_entity(asked, row) for row in several], **more}


async def update(asked: IamRequest, kind: str) -> Result:
    """UpdateUser, UpdateGroup."""
    row = await get_entity(asked, kind)
    changes = {}
    new_name = f"New{kind.capitalize()}Name"
    if new_name in asked.given:
        changes["name"] = asked.text(new_name, NAMES[kind])
    if "NewPath" in asked.given:
        changes["path"] = asked.text("NewPath", PATH)
    await members.update(asked.db, asked.authority, row, changes)
    return None


async def update_role(asked: IamRequest) -> Result:
    """UpdateRole, UpdateRoleDescription."""
    row = await get_entity(asked, ROLE)
    changes: Row = {}
    if "Description" in asked.given:
        changes["description"] = asked.long_text("Description", DESCRIPTION_CHARS_MAX)
    if "MaxSessionDuration" in asked.given:
        changes["session_max_s"] = _session_max_s(asked)
    new = await members.update(asked.db, asked.authority, row, changes)
    return (
        {"Role": render_entity(asked, new)}
        if asked.given.get("Action") == "UpdateRoleDescription"
        else {}
    )


async def update_trust(asked: IamRequest) -> Result:
    """UpdateAssumeRolePolicy."""
    changes = await asked.trust("PolicyDocument")
    await members.update(asked.db, asked.authority, await get_entity(asked, ROLE), changes)
    return None


async def delete(asked: IamRequest, kind: str) -> Result:
    """DeleteUser, DeleteGroup, DeleteRole."""
    await members.delete(asked.db, asked.authority, await get_entity(asked, kind))
    return None


# -- tags ----------------------------------------------------------------------------------------


async def tag(asked: IamRequest, kind: str) -> Result:
    """TagUser, TagRole."""
    row = await get_entity(asked, kind)
    await rows.update(asked.db, TABLE, row["id"], {"tags": merged(row["tags"], asked.tags())})
    return None


async def untag(asked: IamRequest, kind: str) -> Result:
    """UntagUser, UntagRole."""
    row, keys = await get_entity(asked, kind), asked.tag_keys()
    left = {key: value for key, value in row["tags"].items() if key not in keys}
    await rows.update(asked.db, TABLE, row["id"], {"tags": left})
    return None


async def list_tags(asked: IamRequest, kind: str) -> Result:
    """ListUserTags, ListRoleTags."""
    row = await get_entity(asked, kind)
    several, more = asked.page().of(render_tags(row["tags"]), "Key")
    return {"Tags": several, **more}


# -- groups --------------------------------------------------------------------------------------


async def get_group(asked: IamRequest) -> Result:
    """GetGroup: with who is in it."""
    group = await get_entity(asked, GROUP)
    ids = sa.select(membership.c.user_id).where(membership.c.group_id == group["id"])
    inside = await rows.fetch_all(asked.db, sa.select(TABLE).where(TABLE.c.id.in_(ids)))
    several, more = asked.page().of(inside, "lookup")
    return {
        "Group": render_entity(asked, group),
        "Users": [render_entity(asked, row) for row in several],
        **more,
    }


async def list_groups_of(asked: IamRequest) -> Result:
    """ListGroupsForUser."""
    user = await get_entity(asked, USER)
    ids = sa.select(membership.c.group_id).where(membership.c.user_id == user["id"])
    found = await rows.fetch_all(asked.db, sa.select(TABLE).where(TABLE.c.id.in_(ids)))
    several, more = asked.page().of(found, "lookup")
    return {"Groups": [render_entity(asked, row) for row in several], **more}


async def join(asked: IamRequest) -> Result:
    """AddUserToGroup."""
    group, user = await get_entity(asked, GROUP), await get_entity(asked, USER)
    await members.join(asked.db, asked.authority, group, user)
    await check_together(asked, user)
    return None


async def leave(asked: IamRequest) -> Result:
    """RemoveUserFromGroup."""
    group, user = await get_entity(asked, GROUP), await get_entity(asked, USER)
    await members.leave(asked.db, asked.authority, group, user)
    return None


# -- what nobody has here ------------------------------------------------------------------------


async def list_nothing(asked: IamRequest, element: str) -> Result:
    """Lists of what users and roles cannot have here: programs look at them before they delete one."""
    for kind in (USER, ROLE):
        if f"{kind.capitalize()}Name" in asked.given:
            await get_entity(asked, kind)
    return {element: [], "IsTruncated": False}


async def no_password(asked: IamRequest) -> Result:
    """GetLoginProfile, DeleteLoginProfile: users have no password."""
    user = await get_entity(asked, USER)
    raise Refused("NoSuchEntity", f"Login Profile for User {user['name']} cannot be found.")


def operations() -> dict[str, Operation]:
    """By action."""
    table = {
        "GetUser": reading(show_user, "UserName"),
        "GetRole": reading(partial(show, kind=ROLE), "RoleName"),
        "GetGroup": listing(get_group, "GroupName"),
        "ListGroupsForUser": listing(list_groups_of, "UserName"),
        "AddUserToGroup": changing(join, "GroupName", "UserName"),
        "RemoveUserFromGroup": changing(leave, "GroupName", "UserName"),
        "UpdateRole": changing(update_role, "RoleName", "Description", "MaxSessionDuration"),
        "UpdateRoleDescription": changing(update_role, "RoleName", "Description"),
        "UpdateAssumeRolePolicy": changing(update_trust, "RoleName", "PolicyDocument"),
        "GetLoginProfile": reading(no_password, "UserName"),
        "DeleteLoginProfile": changing(no_password, "UserName"),
    }
    trust = ("AssumeRolePolicyDocument", "Description", "MaxSessionDuration")
    for kind in (USER, GROUP, ROLE):
        noun = kind.capitalize()
        name = f"{noun}Name"
        more = {USER: ("Tags",), GROUP: (), ROLE: ("Tags", *trust)}[kind]
        table[f"Create{noun}"] = changing(partial(create, kind=kind), name, "Path", *more)
        table[f"List{noun}s"] = listing(partial(list_all, kind=kind), "PathPrefix")
        table[f"Delete{noun}"] = changing(partial(delete, kind=kind), name)
        if kind != ROLE:
            both = (name, f"New{name}", "NewPath")
            table[f"Update{noun}"] = changing(partial(update, kind=kind), *both)
        if kind != GROUP:
            table[f"Tag{noun}"] = changing(partial(tag, kind=kind), name, "Tags")
            table[f"Untag{noun}"] = changing(partial(untag, kind=kind), name, "TagKeys")
            table[f"List{noun}Tags"] = listing(partial(list_tags, kind=kind), name)
    for action, element, *parameters in (
        ("ListAccountAliases", "AccountAliases"),
        ("ListInstanceProfilesForRole", "InstanceProfiles", "RoleName"),
        ("ListMFADevices", "MFADevices", "UserName"),
        ("ListSSHPublicKeys", "SSHPublicKeys", "UserName"),
        ("ListServiceSpecificCredentials", "ServiceSpecificCredentials", "UserName"),
        ("ListSigningCertificates", "Certificates", "UserName"),
        ("ListVirtualMFADevices", "VirtualMFADevices", "AssignmentStatus"),
    ):
        table[action] = listing(partial(list_nothing, element=element), *parameters)
    return table

"""IAM actions for instance profiles. A profile holds at most one role, which instances use."""

from __future__ import annotations

from functools import partial

import sqlalchemy as sa

from authd.accounts import members
from authd.accounts.members import PROFILE, ROLE, TABLE
from authd.read_model import membership
from core.sql import rows
from ringstack.services.iam import entities
from ringstack.services.iam.entities import get_entity, render_entity
from ringstack.services.iam.operation import (
    Handler,
    Operation,
    list_operation,
    read_operation,
    write_operation,
)
from ringstack.services.iam.request import IamRequest, Result

NAME = "InstanceProfileName"


def _with_roles(handler: Handler) -> Handler:
    """Return a handler that adds `Roles` to each profile in the result of `handler`."""

    async def handle(request: IamRequest) -> Result:
        result = await handler(request)
        assert result is not None
        for profile in result.get("InstanceProfiles", [result.get("InstanceProfile")]):
            role = await members.role_of_profile(request.db, profile["InstanceProfileId"])
            profile["Roles"] = [render_entity(request, role)] if role else []
        return result

    return handle


async def list_for_role(request: IamRequest) -> Result:
    """Handle ListInstanceProfilesForRole."""
    role = await get_entity(request, ROLE)
    ids = sa.select(membership.c.group_id).where(membership.c.user_id == role["id"])
    profiles = await rows.fetch_all(request.db, sa.select(TABLE).where(TABLE.c.id.in_(ids)))
    page, pagination = request.page().select(profiles, lambda item: item["lookup"])
    return {"InstanceProfiles": [render_entity(request, row) for row in page], **pagination}


async def add_role(request: IamRequest) -> Result:
    """Handle AddRoleToInstanceProfile."""
    profile, role = await get_entity(request, PROFILE), await get_entity(request, ROLE)
    await members.add_to_profile(request.db, profile, role)
    return None


async def remove_role(request: IamRequest) -> Result:
    """Handle RemoveRoleFromInstanceProfile, which revokes the keys of the profile's instances."""
    profile, role = await get_entity(request, PROFILE), await get_entity(request, ROLE)
    if await members.role_of_profile(request.db, profile["id"]) != role:
        raise members.no_such_entity(ROLE, role["name"])
    await members.remove_from_group(request.db, request.identity_service, profile, role)
    return None


OPERATIONS: dict[str, Operation] = {
    "CreateInstanceProfile": write_operation(
        _with_roles(partial(entities.create, kind=PROFILE)), NAME, "Path", "Tags"
    ),
    "GetInstanceProfile": read_operation(_with_roles(partial(entities.show, kind=PROFILE)), NAME),
    "DeleteInstanceProfile": write_operation(partial(entities.delete, kind=PROFILE), NAME),
    "ListInstanceProfiles": list_operation(
        _with_roles(partial(entities.list_all, kind=PROFILE)), "PathPrefix"
    ),
    "ListInstanceProfilesForRole": list_operation(_with_roles(list_for_role), "RoleName"),
    "AddRoleToInstanceProfile": write_operation(add_role, NAME, "RoleName"),
    "RemoveRoleFromInstanceProfile": write_operation(remove_role, NAME, "RoleName"),
    "TagInstanceProfile": write_operation(partial(entities.tag, kind=PROFILE), NAME, "Tags"),
    "UntagInstanceProfile": write_operation(partial(entities.untag, kind=PROFILE), NAME, "TagKeys"),
    "ListInstanceProfileTags": list_operation(partial(entities.list_tags, kind=PROFILE), NAME),
}

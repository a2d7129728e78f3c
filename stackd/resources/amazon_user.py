"""`AWS::IAM::*`: users of a project's buckets, and their keys. Administrators alone have them in stacks.

They get no policies here: who reads a stack reads its keys.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from stackd.db.stacks import CHECK
from stackd.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
    not_built,
)

NAME_CHARS_MAX = 64


async def _ask(task: ResourceContext, action: str, **given: str) -> Mapping[str, Any]:
    """One action of IAM. Raises NeedsAdmin, NotFound, Refused."""
    await task.check_admins()
    return await task.service.iam(task.stack["project_id"], task.stack["user_id"], action, given)


class IamKind(ResourceType):
    """What IAM has."""

    for_admins = True

    async def adopt(self, task: ResourceContext) -> str:
        """If it is there."""
        await self.live(task)
        return task.id

    async def act(self, task: ResourceContext, action: str) -> None:
        """It is well if it is there."""
        if action == CHECK:
            await self.live(task)


class User(IamKind):
    """AWS::IAM::User: its name stands for it."""

    properties: ClassVar = {
        "UserName": Property(change=REPLACE),
        "Path": Property(default="/", change=IN_PLACE),
        **not_built("Groups", "LoginProfile", "ManagedPolicyArns", "Policies"),
    }
    attributes: ClassVar = {"Arn": "The name that policies use."}

    async def create(self, task: ResourceContext) -> str:
        """Who may do nothing yet."""
        own = task.own_name().encode("ascii", "ignore").decode().replace(" ", "")
        name = task.properties["UserName"] or own[-NAME_CHARS_MAX:]
        await _ask(task, "CreateUser", UserName=name, Path=task.properties["Path"])
        return str(name)

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """See the base."""
        return {"Path": (await _ask(task, "GetUser", UserName=task.id))["User"]["Path"]}

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Its path."""
        del changed
        await _ask(task, "UpdateUser", UserName=task.id, NewPath=task.properties["Path"])

    async def remove(self, task: ResourceContext) -> None:
        """One that somebody has given keys or policies of his own stays."""
        await _ask(task, "DeleteUser", UserName=task.id)

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """See the base."""
        return {"Arn": (await _ask(task, "GetUser", UserName=task.id))["User"]["Arn"]}


class AccessKey(IamKind):
    """AWS::IAM::AccessKey: another `Serial` is another key."""

    properties: ClassVar = {
        "UserName": Property(required=True, change=REPLACE),
        "Serial": Property("integer", change=REPLACE),
        "Status": Property(default="Active", allowed=("Active", "Inactive"), change=IN_PLACE),
    }
    attributes: ClassVar = {"SecretAccessKey": "", "UserName": ""}

    async def create(self, task: ResourceContext) -> str:
        """Its secret is told this once."""
        user = task.properties["UserName"]
        made = (await _ask(task, "CreateAccessKey", UserName=user))["AccessKey"]
        task.data["key"] = made["SecretAccessKey"]
        await self._set(task, made["AccessKeyId"])
        return str(made["AccessKeyId"])

    async def _set(self, task: ResourceContext, key: str) -> None:
        given = {name: task.properties[name] for name in ("UserName", "Status")}
        await _ask(task, "UpdateAccessKey", AccessKeyId=key, **given)

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """See the base."""
        several = await _ask(task, "ListAccessKeys", UserName=task.properties["UserName"])
        for one in several["AccessKeyMetadata"]:
            if one["AccessKeyId"] == task.id:
                return {"Status": one["Status"]}
        raise NotFound("NotFound", f"there is no key {task.id}")

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """It rests, or does not."""
        del changed
        await self._set(task, task.id)

    async def remove(self, task: ResourceContext) -> None:
        """See the base."""
        await _ask(
            task, "DeleteAccessKey", UserName=task.properties["UserName"], AccessKeyId=task.id
        )

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """See the base."""
        return {"SecretAccessKey": task.data.get("key"), "UserName": task.properties["UserName"]}


ACCESS_KEY = "AWS::IAM::AccessKey"
KINDS: dict[str, ResourceType] = {ACCESS_KEY: AccessKey(), "AWS::IAM::User": User()}

"""`AWS::IAM::*` types: S3 users and their access keys, for administrators only.

Policies are not supported here, because every reader of a stack can read its keys.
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
    not_implemented,
)

NAME_CHARS_MAX = 64


async def _call_iam(task: ResourceContext, action: str, **parameters: str) -> Mapping[str, Any]:
    """Call an IAM action. Raises NeedsAdmin, NotFound or Refused."""
    await task.require_admin_rights()
    return await task.service.iam(
        task.stack["project_id"], task.stack["user_id"], action, parameters
    )


class IamResource(ResourceType):
    """Base class for IAM resource types."""

    admin_only = True

    async def adopt(self, task: ResourceContext) -> str:
        """Adopt the resource after verifying that it exists."""
        await self.live_properties(task)
        return task.id

    async def act(self, task: ResourceContext, action: str) -> None:
        """Verify on a check action that the resource exists."""
        if action == CHECK:
            await self.live_properties(task)


class User(IamResource):
    """AWS::IAM::User: an IAM user, whose physical ID is its name."""

    properties: ClassVar = {
        "UserName": Property(change=REPLACE),
        "Path": Property(default="/", change=IN_PLACE),
        **not_implemented("Groups", "LoginProfile", "ManagedPolicyArns", "Policies"),
    }
    attributes: ClassVar = {"Arn": "The name that policies use."}

    async def create(self, task: ResourceContext) -> str:
        """Create a user without any permissions."""
        generated_name = task.generated_name().encode("ascii", "ignore").decode().replace(" ", "")
        name = task.properties["UserName"] or generated_name[-NAME_CHARS_MAX:]
        await _call_iam(task, "CreateUser", UserName=name, Path=task.properties["Path"])
        return str(name)

    async def live_properties(self, task: ResourceContext) -> dict[str, Any]:
        return {"Path": (await _call_iam(task, "GetUser", UserName=task.id))["User"]["Path"]}

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the user's path."""
        del changed
        await _call_iam(task, "UpdateUser", UserName=task.id, NewPath=task.properties["Path"])

    async def remove(self, task: ResourceContext) -> None:
        """Delete the user. This fails if keys or policies were added outside the stack."""
        await _call_iam(task, "DeleteUser", UserName=task.id)

    async def get_attributes(self, task: ResourceContext) -> dict[str, Any]:
        return {"Arn": (await _call_iam(task, "GetUser", UserName=task.id))["User"]["Arn"]}


class AccessKey(IamResource):
    """AWS::IAM::AccessKey: an access key, which is replaced when `Serial` changes."""

    properties: ClassVar = {
        "UserName": Property(required=True, change=REPLACE),
        "Serial": Property("integer", change=REPLACE),
        "Status": Property(default="Active", allowed=("Active", "Inactive"), change=IN_PLACE),
    }
    attributes: ClassVar = {"SecretAccessKey": "", "UserName": ""}

    async def create(self, task: ResourceContext) -> str:
        """Create the key and store its secret, which IAM returns only once."""
        user = task.properties["UserName"]
        access_key = (await _call_iam(task, "CreateAccessKey", UserName=user))["AccessKey"]
        task.data["key"] = access_key["SecretAccessKey"]
        await self._set(task, access_key["AccessKeyId"])
        return str(access_key["AccessKeyId"])

    async def _set(self, task: ResourceContext, key: str) -> None:
        parameters = {name: task.properties[name] for name in ("UserName", "Status")}
        await _call_iam(task, "UpdateAccessKey", AccessKeyId=key, **parameters)

    async def live_properties(self, task: ResourceContext) -> dict[str, Any]:
        response = await _call_iam(task, "ListAccessKeys", UserName=task.properties["UserName"])
        for key_metadata in response["AccessKeyMetadata"]:
            if key_metadata["AccessKeyId"] == task.id:
                return {"Status": key_metadata["Status"]}
        raise NotFound("NotFound", f"there is no key {task.id}")

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Activate or deactivate the key."""
        del changed
        await self._set(task, task.id)

    async def remove(self, task: ResourceContext) -> None:
        await _call_iam(
            task, "DeleteAccessKey", UserName=task.properties["UserName"], AccessKeyId=task.id
        )

    async def get_attributes(self, task: ResourceContext) -> dict[str, Any]:
        return {"SecretAccessKey": task.data.get("key"), "UserName": task.properties["UserName"]}


ACCESS_KEY = "AWS::IAM::AccessKey"
KINDS: dict[str, ResourceType] = {ACCESS_KEY: AccessKey(), "AWS::IAM::User": User()}

"""`AWS::IAM::*` types: S3 users and their access keys, for administrators only.

A template cannot give a user policies. Every reader of a stack can also read its access keys,
and would gain the permissions that a policy grants.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from ringstack.services.orchestration.db.stacks import CHECK
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
    not_implemented,
)

NAME_CHARS_MAX = 64


async def call_iam(context: ResourceContext, action: str, **parameters: Any) -> Mapping[str, Any]:
    """Call an IAM action. Raises NeedsAdmin, NotFound or Refused."""
    await context.require_admin_rights()
    return await context.service.iam(
        context.stack["project_id"], context.stack["user_id"], action, parameters
    )


def generated_iam_name(context: ResourceContext) -> str:
    """Return the name of an IAM entity for which the template gives none."""
    name = context.generated_name().encode("ascii", "ignore").decode().replace(" ", "")
    return name[-NAME_CHARS_MAX:]


class IamResource(ResourceType):
    """Base class for IAM resource types."""

    admin_only = True

    async def adopt(self, context: ResourceContext) -> str:
        """Adopt the resource after verifying that it exists."""
        await self.live_properties(context)
        return context.id

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Verify on a check action that the resource exists."""
        if action == CHECK:
            await self.live_properties(context)


class User(IamResource):
    """AWS::IAM::User: an IAM user, whose physical ID is its name."""

    properties: ClassVar = {
        "UserName": Property(change=REPLACE),
        "Path": Property(default="/", change=IN_PLACE),
        **not_implemented("Groups", "LoginProfile", "ManagedPolicyArns", "Policies"),
    }
    attributes: ClassVar = {"Arn": "The ARN of the user."}

    async def create(self, context: ResourceContext) -> str:
        """Create a user without any permissions."""
        name = context.properties["UserName"] or generated_iam_name(context)
        await call_iam(context, "CreateUser", UserName=name, Path=context.properties["Path"])
        return str(name)

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        return {"Path": (await call_iam(context, "GetUser", UserName=context.id))["User"]["Path"]}

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the user's path."""
        del changed
        await call_iam(
            context, "UpdateUser", UserName=context.id, NewPath=context.properties["Path"]
        )

    async def remove(self, context: ResourceContext) -> None:
        """Delete the user. This fails if keys or policies were added outside the stack."""
        await call_iam(context, "DeleteUser", UserName=context.id)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"Arn": (await call_iam(context, "GetUser", UserName=context.id))["User"]["Arn"]}


class AccessKey(IamResource):
    """AWS::IAM::AccessKey: an access key, which is replaced when `Serial` changes."""

    properties: ClassVar = {
        "UserName": Property(required=True, change=REPLACE),
        "Serial": Property("integer", change=REPLACE),
        "Status": Property(default="Active", allowed=("Active", "Inactive"), change=IN_PLACE),
    }
    attributes: ClassVar = {"SecretAccessKey": "", "UserName": ""}

    async def create(self, context: ResourceContext) -> str:
        """Create the key and store its secret, which IAM returns only once."""
        user = context.properties["UserName"]
        access_key = (await call_iam(context, "CreateAccessKey", UserName=user))["AccessKey"]
        context.data["key"] = access_key["SecretAccessKey"]
        await self._set_status(context, access_key["AccessKeyId"])
        return str(access_key["AccessKeyId"])

    async def _set_status(self, context: ResourceContext, key: str) -> None:
        parameters = {name: context.properties[name] for name in ("UserName", "Status")}
        await call_iam(context, "UpdateAccessKey", AccessKeyId=key, **parameters)

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        response = await call_iam(
            context, "ListAccessKeys", UserName=context.properties["UserName"]
        )
        for key_metadata in response["AccessKeyMetadata"]:
            if key_metadata["AccessKeyId"] == context.id:
                return {"Status": key_metadata["Status"]}
        raise NotFound("NotFound", f"there is no access key {context.id}")

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Activate or deactivate the key."""
        del changed
        await self._set_status(context, context.id)

    async def remove(self, context: ResourceContext) -> None:
        await call_iam(
            context,
            "DeleteAccessKey",
            UserName=context.properties["UserName"],
            AccessKeyId=context.id,
        )

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {
            "SecretAccessKey": context.data.get("key"),
            "UserName": context.properties["UserName"],
        }


ACCESS_KEY = "AWS::IAM::AccessKey"
RESOURCE_TYPES: dict[str, ResourceType] = {ACCESS_KEY: AccessKey(), "AWS::IAM::User": User()}

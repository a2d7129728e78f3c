"""IAM roles, instance profiles and policies, bucket policies, and an instance's use of a profile.

Only an administrator's stack may contain the IAM types or give a profile to an instance.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar

from authd.accounts.policies import BUILT_IN
from core.errors import NotFound, Refused
from ringstack.services.ec2.mapping import instance_settings
from ringstack.services.orchestration.db.stacks import CREATE, FAILED
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws.common import TAGS, tags_of, with_account_number
from ringstack.services.orchestration.resources.aws.mapped import peers
from ringstack.services.orchestration.resources.aws.user import (
    IamResource,
    call_iam,
    generated_iam_name,
)
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    Property,
    ResourceContext,
    ResourceType,
    not_implemented,
)
from ringstack.services.orchestration.tables.resource import ResourceRow

AWS_MANAGED = "arn:aws:iam::aws:policy/"
DOCUMENT = Property(required=True, change=IN_PLACE)  # A map becomes JSON text.
PATH = Property(default="/", change=REPLACE)
ROLES = Property("list", required=True, change=IN_PLACE)
INSTANCE_PROPERTIES = {
    "IamInstanceProfile": Property(change=IN_PLACE),
    "MetadataOptions": Property(
        "map",
        change=IN_PLACE,
        parts={name: Property(allowed=values) for name, values in instance_settings.OPTIONS.items()}
        | {"HttpPutResponseHopLimit": Property("integer", minimum=1, maximum=64)},
    ),
}


async def _profile(context: ResourceContext) -> dict[str, str] | None:
    text = await with_account_number(context, context.properties.get("IamInstanceProfile") or "")
    return {"Arn" if text.startswith("arn:") else "Name": text} if text else None


def _options(context: ResourceContext) -> dict[str, Any]:
    options = context.properties.get("MetadataOptions") or {}
    return {name: options.get(name) or each[0] for name, each in instance_settings.OPTIONS.items()}


async def configure_instance(context: ResourceContext, server_id: str) -> str:
    """Apply `INSTANCE_PROPERTIES` to a new server, and return its ID."""
    profile = await _profile(context)
    await instance_settings.launch(context.cloud, server_id, profile, _options(context))
    return server_id


async def update_instance(context: ResourceContext, changed: Mapping[str, Any]) -> None:
    """Apply the changes of `INSTANCE_PROPERTIES` to a server."""
    if "IamInstanceProfile" in changed:
        await instance_settings.set_profile(context.cloud, context.id, await _profile(context))
    if "MetadataOptions" in changed:
        await instance_settings.set_options(context.cloud, context.id, _options(context))


async def _undo(context: ResourceContext, action: str, **parameters: Any) -> None:
    """Call an IAM action that removes something, which may already be gone."""
    with contextlib.suppress(NotFound):
        await call_iam(context, action, **parameters)


async def _put_policy(context: ResourceContext, role: Any, policy: Mapping[str, Any]) -> None:
    document = await with_account_number(context, policy["PolicyDocument"])
    name = policy["PolicyName"]
    await call_iam(
        context, "PutRolePolicy", RoleName=role, PolicyName=name, PolicyDocument=document
    )


class Role(IamResource):
    """AWS::IAM::Role: a role, whose physical ID is its name."""

    properties: ClassVar = {
        "RoleName": Property(change=REPLACE),
        "Path": PATH,
        "AssumeRolePolicyDocument": DOCUMENT,
        "Description": Property(default="", change=IN_PLACE),
        "MaxSessionDuration": Property("integer", default=3600, change=IN_PLACE),
        "ManagedPolicyArns": Property("list", default=[], change=IN_PLACE),
        "Policies": Property(
            "list",
            default=[],
            change=IN_PLACE,
            parts={"PolicyName": REQUIRED_STRING, "PolicyDocument": REQUIRED_STRING},
        ),
        "Tags": TAGS,
        **not_implemented("PermissionsBoundary"),
    }
    attributes: ClassVar = {"Arn": "The ARN of the role.", "RoleId": "The ID of the role."}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, rejecting AWS managed policies that do not exist here."""
        validated = super().validate_properties(values, location)
        arns = validated["ManagedPolicyArns"]
        for arn in map(str, arns if isinstance(arns, list) else ()):
            if arn.startswith(AWS_MANAGED) and arn.removeprefix(AWS_MANAGED) not in BUILT_IN:
                text = f"{arn[:200]} is not supported; choose from {', '.join(BUILT_IN)}"
                raise TemplateFault(text, f"{location}.ManagedPolicyArns", kind="NotSupported")
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Create the role with its policies and tags."""
        values = context.properties
        name = str(values["RoleName"] or generated_iam_name(context))
        trust = await with_account_number(context, values["AssumeRolePolicyDocument"])
        fields = {"Path": values["Path"], "AssumeRolePolicyDocument": trust}
        await call_iam(context, "CreateRole", RoleName=name, **fields)
        await self._apply(context, name)
        return name

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Replace the policies and tags that the template set. Those added otherwise remain."""
        if "AssumeRolePolicyDocument" in changed:
            trust = await with_account_number(context, changed["AssumeRolePolicyDocument"])
            fields = {"RoleName": context.id, "PolicyDocument": trust}
            await call_iam(context, "UpdateAssumeRolePolicy", **fields)
        await self._clear(context)
        await self._apply(context, context.id)

    async def _apply(self, context: ResourceContext, name: str) -> None:
        values = context.properties
        fields = {key: str(values[key]) for key in ("Description", "MaxSessionDuration")}
        await call_iam(context, "UpdateRole", RoleName=name, **fields)
        tags = [{"Key": key, "Value": str(value)} for key, value in tags_of(values).items()]
        await call_iam(context, "TagRole", RoleName=name, Tags=tags)
        for policy in values["Policies"]:
            await _put_policy(context, name, policy)
        for text in values["ManagedPolicyArns"]:
            arn = await with_account_number(context, str(text))
            await call_iam(context, "AttachRolePolicy", RoleName=name, PolicyArn=arn)

    async def _clear(self, context: ResourceContext) -> None:
        stored, name = context.row["properties"], context.id
        await call_iam(context, "UntagRole", RoleName=name, TagKeys=list(tags_of(stored)))
        for policy in stored["Policies"]:
            await _undo(context, "DeleteRolePolicy", RoleName=name, PolicyName=policy["PolicyName"])
        for text in stored["ManagedPolicyArns"]:
            arn = await with_account_number(context, str(text))
            await _undo(context, "DetachRolePolicy", RoleName=name, PolicyArn=arn)

    async def remove(self, context: ResourceContext) -> None:
        """Delete the role. This fails if policies were added outside the stack."""
        await self._clear(context)
        await call_iam(context, "DeleteRole", RoleName=context.id)

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        role = (await call_iam(context, "GetRole", RoleName=context.id))["Role"]
        return {name: role[name] for name in ("Path", "MaxSessionDuration")}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        role = (await call_iam(context, "GetRole", RoleName=context.id))["Role"]
        return {name: role[name] for name in self.attributes}


class InstanceProfile(IamResource):
    """AWS::IAM::InstanceProfile: an instance profile, whose physical ID is its name."""

    properties: ClassVar = {
        "InstanceProfileName": Property(change=REPLACE),
        "Path": PATH,
        "Roles": ROLES,
    }
    attributes: ClassVar = {"Arn": "The ARN of the instance profile."}

    async def _show(self, context: ResourceContext, name: str) -> Any:
        response = await call_iam(context, "GetInstanceProfile", InstanceProfileName=name)
        return response["InstanceProfile"]

    async def _set_roles(self, context: ResourceContext, name: str, new_roles: list[Any]) -> None:
        for action, roles in (
            ("RemoveRoleFrom", [r["RoleName"] for r in (await self._show(context, name))["Roles"]]),
            ("AddRoleTo", new_roles),
        ):
            for role in roles:
                fields = {"InstanceProfileName": name, "RoleName": role}
                await call_iam(context, f"{action}InstanceProfile", **fields)

    async def create(self, context: ResourceContext) -> str:
        """Create the profile with its role."""
        values = context.properties
        name = str(values["InstanceProfileName"] or generated_iam_name(context))
        fields = {"InstanceProfileName": name, "Path": values["Path"]}
        await call_iam(context, "CreateInstanceProfile", **fields)
        await self._set_roles(context, name, values["Roles"])
        return name

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Replace the profile's role."""
        del changed
        await self._set_roles(context, context.id, context.properties["Roles"])

    async def remove(self, context: ResourceContext) -> None:
        await self._set_roles(context, context.id, [])
        await call_iam(context, "DeleteInstanceProfile", InstanceProfileName=context.id)

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        return {"Roles": [r["RoleName"] for r in (await self._show(context, context.id))["Roles"]]}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"Arn": (await self._show(context, context.id))["Arn"]}


class Policy(IamResource):
    """AWS::IAM::Policy: an inline policy of one or more roles."""

    properties: ClassVar = {
        "PolicyName": Property(required=True, change=IN_PLACE),
        "PolicyDocument": DOCUMENT,
        "Roles": ROLES,
        **not_implemented("Groups", "Users"),
    }

    async def create(self, context: ResourceContext) -> str:
        """Add the policy to each role."""
        for role in context.properties["Roles"]:
            await _put_policy(context, role, context.properties)
        return context.generated_name()

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Replace the policy, in one transaction."""
        del changed
        await self.remove(context)
        await self.create(context)

    async def remove(self, context: ResourceContext) -> None:
        """Delete the policy from its roles, or apply the stack's other policy with its name."""
        stored = context.row["properties"]
        # Only this stack's resources count, because a member can adopt one into another stack.
        others = [row for row in await peers(context) if row["stack_id"] == context.stack["id"]]
        name = stored["PolicyName"]
        for role in stored["Roles"]:
            await _undo(context, "DeleteRolePolicy", RoleName=role, PolicyName=name)
            for other in (row["properties"] for row in others):
                if other["PolicyName"] == name and role in other["Roles"]:
                    await _put_policy(context, role, other)

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Verify that each role has the policy."""
        values = context.properties
        for role in values["Roles"]:
            await call_iam(context, "GetRolePolicy", RoleName=role, PolicyName=values["PolicyName"])
        return {}


class BucketPolicy(ResourceType):
    """AWS::S3::BucketPolicy: the policy of one of the project's buckets."""

    properties: ClassVar = {
        "Bucket": Property(required=True, change=REPLACE),
        "PolicyDocument": DOCUMENT,
    }

    async def _other_owners(self, context: ResourceContext) -> list[ResourceRow]:
        """Return the project's other policy resources for the same bucket."""
        return [
            row
            for row in await peers(context)
            if row["properties"]["Bucket"] == context.properties["Bucket"] and _is_applied(row)
        ]

    async def prepare_create(self, context: ResourceContext) -> None:
        containers, bucket = context.service.containers, context.properties["Bucket"]
        context.data["had_policy"] = await containers.has_policy(context.stack, bucket)

    async def create(self, context: ResourceContext) -> str:
        """Claim the bucket. As in AWS, it may only have the policy of this resource's predecessor.

        Otherwise the deletion of one resource would remove the policy of another.
        """
        owners = {(row["stack_id"], row["name"]) for row in await self._other_owners(context)}
        is_taken = context.data.pop("had_policy") or owners
        if is_taken and owners != {(context.stack["id"], context.row["name"])}:
            text = f"The bucket policy already exists on bucket {context.properties['Bucket']}."
            raise Refused("AlreadyExists", text)
        return context.generated_name()

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Set the policy. The object store cannot be called in the transaction of `create`."""
        values, containers = context.properties, context.service.containers
        document = await with_account_number(context, values["PolicyDocument"])
        if not document:
            raise Refused("MalformedPolicy", "PolicyDocument is empty")
        await containers.configure(context.stack, values["Bucket"], "policy", document)
        return True

    async def remove(self, context: ResourceContext) -> None:
        """Record whether the policy was ever set."""
        context.data["is_applied"] = _is_applied(context.row)

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the policy, unless it was never set or now belongs to a replacement."""
        if context.data.get("is_applied") and not await self._other_owners(context):
            bucket = context.properties["Bucket"]
            with contextlib.suppress(NotFound):
                await context.service.containers.configure(context.stack, bucket, "policy", "")
        return True


def _is_applied(row: ResourceRow) -> bool:
    """Return True if a resource may have set its bucket's policy."""
    return bool(row["data"].get("is_applied", (row["action"], row["status"]) != (CREATE, FAILED)))


RESOURCE_TYPES: dict[str, ResourceType] = {
    "AWS::IAM::InstanceProfile": InstanceProfile(),
    "AWS::IAM::Policy": Policy(),
    "AWS::IAM::Role": Role(),
    "AWS::S3::BucketPolicy": BucketPolicy(),
}

"""`AWS::EC2::LaunchTemplate`, and the instance type that can be launched from one."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any, ClassVar

from core.json_types import JsonObject
from ringstack.services.ec2.mapping import launch_templates, records, resources, tags
from ringstack.services.ec2.mapping.ids import LAUNCH_TEMPLATE
from ringstack.services.orchestration.db.stacks import ROLLBACK
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws.compute import Instance
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    Property,
    ResourceContext,
    ResourceType,
    optional_strings,
)
from ringstack.services.orchestration.template.resolver import UNKNOWN

TYPE = "AWS::EC2::LaunchTemplate"
LAUNCH_DATA = "launch_data"  # Instance data key: the properties that came from the template.
VERSIONED = frozenset({"LaunchTemplateData", "VersionDescription"})
SPECIFICATION = optional_strings("LaunchTemplateId", "LaunchTemplateName", "Version")
_BOOLEAN, _INTEGER, _LIST = Property("boolean"), Property("integer"), Property("list")
_OFF = Property("boolean", allowed=(False,))


def _tag_specifications(*resource_types: str, change: str | None = None) -> Property:
    parts = {
        "ResourceType": Property(required=True, allowed=resource_types),
        "Tags": Property("list", parts={"Key": REQUIRED_STRING, "Value": REQUIRED_STRING}),
    }
    return Property("list", parts=parts, change=change)


_DISK = {
    **optional_strings("SnapshotId", "VolumeType"),
    **dict.fromkeys(("DeleteOnTermination", "Encrypted"), _BOOLEAN),
    **dict.fromkeys(("Iops", "VolumeSize"), _INTEGER),
}
_INTERFACE = {
    **optional_strings("Description", "NetworkInterfaceId", "PrivateIpAddress", "SubnetId"),
    **dict.fromkeys(("AssociatePublicIpAddress", "DeleteOnTermination"), _BOOLEAN),
    "DeviceIndex": _INTEGER,
    "Groups": _LIST,
}
_DATA = {
    **optional_strings("ImageId", "InstanceType", "KeyName", "UserData"),
    **dict.fromkeys(("SecurityGroupIds", "SecurityGroups"), _LIST),
    **dict.fromkeys(("DisableApiTermination", "EbsOptimized"), _OFF),
    "BlockDeviceMappings": Property(
        "list", parts={"DeviceName": REQUIRED_STRING, "Ebs": Property("map", parts=_DISK)}
    ),
    "IamInstanceProfile": Property("map", parts=optional_strings("Arn", "Name")),
    "MetadataOptions": Property(
        "map",
        parts={
            **optional_strings("HttpEndpoint", "HttpProtocolIpv6", "HttpTokens"),
            "HttpPutResponseHopLimit": _INTEGER,
            "InstanceMetadataTags": Property(),
        },
    ),
    "Monitoring": Property("map", parts={"Enabled": _OFF}),
    "NetworkInterfaces": Property("list", parts=_INTERFACE),
    "Placement": Property("map", parts=optional_strings("AvailabilityZone")),
    "TagSpecifications": _tag_specifications("instance"),
}


def _tags(specifications: Any, resource_type: str) -> list[JsonObject]:
    matching = (each for each in specifications or () if each.get("ResourceType") == resource_type)
    return [tag for each in matching for tag in each.get("Tags") or ()]


def _without_nulls(values: Mapping[str, Any]) -> JsonObject:
    return {name: value for name, value in values.items() if value not in (None, "", [])}


class LaunchTemplate(ResourceType):
    """AWS::EC2::LaunchTemplate. A change of its data adds a version."""

    properties: ClassVar = {
        "LaunchTemplateName": Property(change=REPLACE),
        "LaunchTemplateData": Property("map", required=True, parts=_DATA, change=IN_PLACE),
        "VersionDescription": Property(default="", change=IN_PLACE),
        "TagSpecifications": _tag_specifications("launch-template", change=IN_PLACE),
    }
    attributes: ClassVar = dict.fromkeys(
        ("DefaultVersionNumber", "LatestVersionNumber", "LaunchTemplateId"), ""
    )

    def _tag_values(self, context: ResourceContext) -> dict[str, str]:
        listed = _tags(context.properties["TagSpecifications"], "launch-template")
        return {tag["Key"]: tag["Value"] for tag in listed}

    async def _fetch(self, context: ResourceContext) -> JsonObject:
        return await resources.fetch(context.cloud, LAUNCH_TEMPLATE, context.id)

    async def create(self, context: ResourceContext) -> str:
        values = context.properties
        template = await launch_templates.create(
            context.cloud,
            values["LaunchTemplateName"] or re.sub(r"[^\w.-]", "", context.generated_name())[-128:],
            _without_nulls(values["LaunchTemplateData"]),
            values["VersionDescription"],
            self._tag_values(context),
        )
        return str(template["id"])

    async def adopt(self, context: ResourceContext) -> str:
        return str((await self._fetch(context))["id"])

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Verify that the template exists. Raises NotFound."""
        await self._fetch(context)
        return {}

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Add a version, or in a rollback delete the version that the update added.

        Another new version would replace the instances that the rollback has to preserve.
        """
        cloud, template, values = context.cloud, await self._fetch(context), context.properties
        if "TagSpecifications" in changed:
            await tags.set_tags(cloud, LAUNCH_TEMPLATE, template, self._tag_values(context))
        if VERSIONED.isdisjoint(changed):
            return
        added = context.data.pop("added", None)
        if context.stack["action"] == ROLLBACK and added in template["versions"]:
            await launch_templates.delete_version(cloud, template, added)
        data = _without_nulls(values["LaunchTemplateData"])
        latest = template["versions"][launch_templates.version_number(template, "$Latest")]
        if (latest["data"], latest["description"]) != (data, values["VersionDescription"]):
            context.data["added"] = await launch_templates.add_version(
                cloud, template, data, values["VersionDescription"]
            )

    def preview_attributes(
        self, current_attributes: JsonObject, after: Mapping[str, Any], changed: Collection[str]
    ) -> JsonObject:
        del after
        unknown = {} if VERSIONED.isdisjoint(changed) else {"LatestVersionNumber": UNKNOWN}
        return current_attributes | unknown

    async def remove(self, context: ResourceContext) -> None:
        await records.delete(context.cloud, (await self._fetch(context))["id"])

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        template = await self._fetch(context)
        return {
            "DefaultVersionNumber": template["default"],
            "LatestVersionNumber": launch_templates.version_number(template, "$Latest"),
            "LaunchTemplateId": context.id,
        }


def instance_properties(template: JsonObject, version: str | None) -> JsonObject:
    """Convert a version of a launch template to the properties of an instance.

    Raises:
        Refused: The version does not exist, or has a setting that stacks do not support.
    """
    data = launch_templates.data_of(template, version)
    specifications, profile = data.pop("TagSpecifications", ()), data.get("IamInstanceProfile", {})
    if any(each.get("ResourceType") != "instance" for each in specifications):
        text = "a stack supports only the ResourceType instance in a launch template's tags"
        raise TemplateFault(text, kind="NotSupported")
    for name in ("DisableApiTermination", "EbsOptimized", "Monitoring"):  # They can only be off.
        data.pop(name, None)
    converted = {
        "AvailabilityZone": (data.pop("Placement", None) or {}).get("AvailabilityZone"),
        "IamInstanceProfile": profile.get("Arn") or profile.get("Name"),
        "NetworkInterfaces": [
            {"GroupSet" if name == "Groups" else name: value for name, value in interface.items()}
            for interface in data.get("NetworkInterfaces", ())
        ],
        "Tags": _tags(specifications, "instance"),
    }
    return _without_nulls(data | converted)


def merged_properties(launch_data: JsonObject, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return an instance's validated properties, which override those of its launch template."""
    overrides = _without_nulls({**values, "LaunchTemplate": None})
    merged = launch_templates.merge(launch_data, overrides, "GroupSet")
    return Instance().validate_properties(merged, "Properties")


class LaunchedInstance(Instance):
    """AWS::EC2::Instance, whose properties may come from a launch template."""

    properties: ClassVar = {
        **Instance.properties,
        "ImageId": Property(change=REPLACE, refers="image"),
        "LaunchTemplate": Property("map", parts=SPECIFICATION, change=REPLACE),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties. With a launch template, the type has no default."""
        validated = super().validate_properties(values, location)
        if validated["LaunchTemplate"]:
            return validated | ({} if values.get("InstanceType") else {"InstanceType": None})
        if validated["ImageId"] is None:
            raise TemplateFault("Property ImageId not assigned", location)
        return validated

    def _expand(self, context: ResourceContext) -> ResourceContext:
        """Return a context that shares the resource data and has the template's properties too."""
        if (launch_data := context.data.get(LAUNCH_DATA)) is None:
            return context
        row = context.row.copy()
        row["properties"] = merged_properties(launch_data, row["properties"])
        properties = merged_properties(launch_data, context.properties)
        expanded = ResourceContext(context.service, context.stack, row, properties)
        expanded.data = context.data
        return expanded

    async def create(self, context: ResourceContext) -> str:
        if specification := context.properties["LaunchTemplate"]:
            template = await launch_templates.find(context.cloud, specification)
            context.data[LAUNCH_DATA] = instance_properties(template, specification.get("Version"))
        return await super().create(self._expand(context))

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        expanded = self._expand(context)
        if expanded is not context:
            behaviours = self.update_behaviours(expanded.row["properties"], expanded.properties)
            changed = {name: expanded.properties.get(name) for name in {*changed, *behaviours}}
        await super().update(expanded, changed)

    async def release_for_replacement(self, context: ResourceContext) -> bool:
        return await super().release_for_replacement(self._expand(context))


RESOURCE_TYPES: dict[str, ResourceType] = {
    TYPE: LaunchTemplate(),
    "AWS::EC2::Instance": LaunchedInstance(),
}

"""`AWS::AutoScaling::*` types: groups of instances from a launch configuration or template."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping
from typing import Any, ClassVar

from core.errors import NotFound
from ringstack.services.ec2.mapping import launch_templates
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import scaling
from ringstack.services.orchestration.resources.aws import launch as amazon_launch
from ringstack.services.orchestration.resources.aws import target_groups
from ringstack.services.orchestration.resources.aws.common import (
    TAGS,
    find_stack_resource,
    tags_of,
    validate_map,
)
from ringstack.services.orchestration.resources.aws.compute import Instance
from ringstack.services.orchestration.resources.aws.target_groups import ARNS, MEMBER_TYPE
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
    not_implemented,
    replacing,
)
from ringstack.services.orchestration.resources.queue_resource import record_dropped
from ringstack.services.orchestration.resources.update_policy import ROLLING
from ringstack.services.orchestration.template.definition import MEMBERS
from ringstack.services.orchestration.template.environment import Environment
from ringstack.services.orchestration.template.hot import load_document, section
from ringstack.services.orchestration.template.languages import parse_template
from ringstack.services.orchestration.template.resolver import has_unknown
from ringstack.services.orchestration.template.value_checks import as_integer, check_required

LAUNCH_CONFIGURATION = "AWS::AutoScaling::LaunchConfiguration"
INSTANCE, SCALED_RESOURCE = "AWS::EC2::Instance", "OS::Heat::ScaledResource"
LAUNCH_ONLY = frozenset({"LaunchConfigurationName", "LaunchTemplate", "SubnetIds"})
LAUNCH_TEMPLATE = Property("map", parts=amazon_launch.SPECIFICATION, change=IN_PLACE)
GROUP_TAG = "metering.server_group"  # Alarms select the members of a group by this tag.
# In the nested stack of a group, this evaluates to the group's `Ref`.
GROUP_REFERENCE = {"get_param": "OS::stack_id"}
ADJUSTMENTS = {
    "ChangeInCapacity": "change_in_capacity",
    "ExactCapacity": "exact_capacity",
    "PercentChangeInCapacity": "percent_change_in_capacity",
}
LAUNCH_PROPERTIES = (
    *("BlockDeviceMappings", "ImageId", "InstanceType", "KeyName", "NovaSchedulerHints"),
    *("IamInstanceProfile", "MetadataOptions", "UserData"),
)
# Properties that a group passes on to its members.
TARGET_PROPERTIES = {
    ARNS: Property("list", change=IN_PLACE),
    "HealthCheckType": Property(allowed=("EC2", "ELB"), change=IN_PLACE),
    "HealthCheckGracePeriod": Property("integer", minimum=0, change=IN_PLACE),
}


def _target_groups(values: Mapping[str, Any]) -> list[str]:
    return [str(arn) for arn in values.get(ARNS) or ()]


class LaunchConfiguration(ResourceType):
    """AWS::AutoScaling::LaunchConfiguration: settings for a group's instances."""

    properties: ClassVar = {
        **replacing({name: Instance.properties[name] for name in LAUNCH_PROPERTIES}),
        "AssociatePublicIpAddress": Property("boolean", change=REPLACE),
        "SecurityGroups": Property("list", change=REPLACE),
        **not_implemented("InstanceId", "KernelId", "RamDiskId"),
    }

    async def create(self, context: ResourceContext) -> str:
        """Create nothing, and return the stack resource's database ID as its physical ID.

        A scaling group reads this resource's properties when it creates an instance.
        """
        await self.adopt(context)
        return str(context.row["id"])

    async def adopt(self, context: ResourceContext) -> str:
        """Require an administrator for a profile, because any stack's group can use this one."""
        if context.properties.get("IamInstanceProfile"):
            await context.require_admin_rights()
        return context.id


class Member(Instance):
    """Instance of a scaling group. Its index selects one of the group's subnets."""

    properties: ClassVar = {
        "LaunchConfigurationName": Property(change=IN_PLACE),
        "LaunchTemplate": LAUNCH_TEMPLATE,
        "SubnetIds": Property("list", change=IN_PLACE),
        "Tags": TAGS,
        **TARGET_PROPERTIES,
        "RollingUpdate": Property(
            "boolean", change=IN_PLACE, description="Whether the group has a rolling update policy."
        ),
    }
    reapplied_properties = ()

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate only the properties that the group supplies."""
        return ResourceType.validate_properties(self, values, location)

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the update behaviour of each changed property.

        As in CloudFormation and Heat, a new launch configuration or subnet list replaces running
        instances only if the group has a rolling update policy.
        """
        changes = ResourceType.update_behaviours(self, before, after)
        if after.get("RollingUpdate"):
            changes |= dict.fromkeys(changes.keys() & LAUNCH_ONLY, REPLACE)
        return changes

    def ignored_properties(self, after: Mapping[str, Any]) -> Collection[str]:
        """Return the properties whose changes do not affect a running instance (`LAUNCH_ONLY`).

        If the group has a rolling update policy, no property is ignored.
        """
        return () if after.get("RollingUpdate") else LAUNCH_ONLY

    async def create(self, context: ResourceContext) -> str:
        """Create the instance from its launch configuration or launch template."""
        values = context.properties
        for tag in values["Tags"]:
            check_required(section(tag, "Tags"), ("Key", "Value"), "Tags")
        if values["LaunchTemplate"]:
            launch = await self._from_template(context)
        else:
            launch = await self._from_configuration(context)
        if inherited := launch.get("Tags"):
            context.data[amazon_launch.LAUNCH_DATA] = {"Tags": inherited}
        overrides: dict[str, Any] = {"Tags": _member_tags(context)}
        if values["LaunchTemplate"] and values["SubnetIds"]:
            overrides["SubnetId"] = _member_subnet(context)
        context.properties = amazon_launch.merged_properties(launch, overrides)
        return await super().create(context)

    async def _from_template(self, context: ResourceContext) -> dict[str, Any]:
        specification = context.properties["LaunchTemplate"]
        template = await launch_templates.find(context.cloud, specification)
        with contextlib.suppress(NotFound):  # The launch template need not belong to a stack.
            row = await find_stack_resource(context, template["id"], amazon_launch.TYPE)
            context.row = {**context.row, "metadata": row["metadata"]}
        return amazon_launch.instance_properties(template, specification.get("Version"))

    async def _from_configuration(self, context: ResourceContext) -> dict[str, Any]:
        values = context.properties
        configuration = await find_stack_resource(
            context, str(values["LaunchConfigurationName"]), LAUNCH_CONFIGURATION
        )
        context.row = {**context.row, "metadata": configuration["metadata"]}
        launch = configuration["properties"]
        instance_properties: dict[str, Any] = {name: launch.get(name) for name in LAUNCH_PROPERTIES}
        if values["SubnetIds"]:
            interface = {"SubnetId": _member_subnet(context)}
            for name, interface_key in (
                ("AssociatePublicIpAddress", "AssociatePublicIpAddress"),
                ("SecurityGroups", "GroupSet"),
            ):
                if launch[name] is not None:
                    interface[interface_key] = launch[name]
            instance_properties["NetworkInterfaces"] = [interface]
        else:
            instance_properties["SecurityGroups"] = launch["SecurityGroups"]
        return instance_properties

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the instance, and record the target groups that it must leave."""
        record_dropped(context, "targets", _target_groups)
        context.properties = {**context.properties, "Tags": _member_tags(context)}
        await super().update(context, changed)

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the instance is running and is in exactly its target groups."""
        if not await super().check_create_complete(context):
            return False
        for arn in _target_groups(context.properties):
            await target_groups.register(context, arn)
        for arn in context.data.get("dropped_targets", ()):
            await target_groups.deregister(context, arn)
        return True

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Fail a check if the health check type is ELB and a target group reports a failure."""
        values = context.properties
        age_s = (context.service.now_us() - context.row["created_us"]) / 1e6
        is_due = action == stacks.CHECK and age_s >= (values.get("HealthCheckGracePeriod") or 0)
        if is_due and values.get("HealthCheckType") == "ELB":
            for arn in _target_groups(values):
                await target_groups.check_target_health(context, arn)
        await super().start_action(context, action)

    async def remove(self, context: ResourceContext) -> None:
        """Delete the instance. If it is in a target group, `is_deleted` does that later."""
        if _target_groups(context.properties) or context.data.get("dropped_targets"):
            context.data["leaving_us"] = context.service.now_us()
        else:
            await super().remove(context)

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Leave the target groups, wait for their deregistration delay and delete the instance."""
        if "leaving_us" in context.data:
            arns = [*_target_groups(context.properties), *context.data.get("dropped_targets", ())]
            delay_s = max([await target_groups.deregister(context, arn) for arn in arns], default=0)
            if context.service.now_us() < context.data["leaving_us"] + delay_s * 1_000_000:
                return False
            with contextlib.suppress(NotFound):
                async with context.service.database.shared_transaction():
                    await super().remove(context)
        return await super().is_deleted(context)

    async def release_for_replacement(self, context: ResourceContext) -> bool:
        """Return True, because a member holds no ports or addresses from its template."""
        del context
        return True


def _member_subnet(context: ResourceContext) -> Any:
    subnets = context.properties["SubnetIds"]
    return subnets[as_integer(context.row["name"], "name") % len(subnets)]


def _member_tags(context: ResourceContext) -> list[dict[str, Any]]:
    """Return a member's tags. The ID of its nested stack is the `Ref` of its group."""
    inherited = context.data.get(amazon_launch.LAUNCH_DATA, {})
    tags = {GROUP_TAG: context.stack["id"]} | tags_of(inherited) | tags_of(context.properties)
    return [{"Key": key, "Value": value} for key, value in tags.items()]


class BaseInstanceGroup(scaling.AutoScalingGroup):
    """Base class for scaling groups of EC2 instances."""

    attributes: ClassVar = {"InstanceList": "the comma-separated IP addresses of the instances"}

    async def prepare_update(self, context: ResourceContext) -> dict[str, Any]:
        """Build the resource definition for new members, and return it as a resource data entry.

        Raises:
            NotFound: The launch configuration does not exist.
        """
        definition = context.properties["resource"]
        properties = definition["properties"]
        member_type = _mapped_member_type(context)
        if member_type is None:
            rolling = {"RollingUpdate": True} if ROLLING in self.update_policy(context) else {}
            return {scaling.MEMBER_DEFINITION: {**definition, "properties": properties | rolling}}
        for name in filter(properties.get, (ARNS, "LaunchTemplate")):
            text = f"{name} is not supported if the resource registry overrides {member_type}"
            raise TemplateFault(text, kind="NotSupported")
        configuration = await find_stack_resource(
            context, properties["LaunchConfigurationName"], LAUNCH_CONFIGURATION
        )
        declared = _parameters_of(context, member_type)
        launch = dict(configuration["properties"])
        # Earlier releases passed no empty tags, so a member template may lack the parameter.
        if properties["Tags"] or "Tags" in declared:
            launch["Tags"] = self.mapped_member_tags(properties["Tags"])
        if subnets := properties.get("SubnetIds"):
            launch["SubnetId"] = subnets[0]  # Heat also uses only the first subnet.
        member = {
            "type": member_type,
            "properties": {
                name: value
                for name, value in launch.items()
                if value or (value is not None and name in declared)
            },
            "metadata": configuration["metadata"],
        }
        return {scaling.MEMBER_DEFINITION: member}

    def mapped_member_tags(self, tags: list[Any]) -> list[Any]:
        """Return the tags that Heat passes to a member, given those of the group."""
        if any(key.startswith("metering.") for key in tags_of({"Tags": tags})):
            return tags
        return [*tags, {"Key": "metering.groupname", "Value": GROUP_REFERENCE}]

    async def prepare_create(self, context: ResourceContext) -> None:
        """Resolve the member definition, then validate the nested stack."""
        context.data |= await self.prepare_update(context)
        await super().prepare_create(context)

    async def plan_nested_update(self, context: ResourceContext) -> None:
        """Build the definition for new members, and decide which members keep their old one.

        Existing members keep their definition, apart from tags, if the resource registry overrides
        the member type and the group has no rolling update policy.
        """
        context.data |= await self.prepare_update(context)
        context.data[scaling.PINNED] = {}
        definition = context.data[scaling.MEMBER_DEFINITION]
        if definition["type"] != MEMBER_TYPE and ROLLING not in self.update_policy(context):
            members = (await self.nested_stack(context))["definition"]["template"]["resources"]
            context.data[scaling.PINNED] = {
                name: _with_tags_of(definition, member)
                for name, member in members.items()
                if member["type"] == definition["type"]
            }
        await super().plan_nested_update(context)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the group's attributes, including its instances' addresses."""
        group_attributes = await super().get_attributes(context)
        addresses = [member.get("PublicIp", "") for member in group_attributes[MEMBERS].values()]
        return {**group_attributes, "InstanceList": ",".join(addresses)}


def _member_environment(context: ResourceContext) -> Environment:
    environment = stacks.load_definition(context.stack["definition"]).environment
    return Environment(
        resource_registry=environment.for_nested_stack(
            context.row["name"], context.row["resolved_type"]
        )
    )


def _parameters_of(context: ResourceContext, member_type: str) -> Collection[str]:
    """Return the parameter names of the template to which the registry maps a member type."""
    target = _member_environment(context).type_of("0", member_type)
    text = context.stack["definition"]["files"].get(target)
    return () if text is None else parse_template(load_document(text)).parameters


def _mapped_member_type(context: ResourceContext) -> str | None:
    """Return the member type if the resource registry overrides it, otherwise None."""
    nested = _member_environment(context)
    for name in (SCALED_RESOURCE, INSTANCE):
        if nested.type_of("0", name) not in {name, INSTANCE}:
            return name
    return None


def _with_tags_of(definition: Mapping[str, Any], member: Mapping[str, Any]) -> dict[str, Any]:
    properties = {name: value for name, value in member["properties"].items() if name != "Tags"}
    if tags := definition["properties"].get("Tags"):
        properties["Tags"] = tags
    return {"type": member["type"], "properties": properties, "metadata": member["metadata"]}


class Group(BaseInstanceGroup):
    """AWS::AutoScaling::AutoScalingGroup: a scaling group of instances."""

    template_properties: ClassVar = {
        "MinSize": Property("integer", required=True, change=IN_PLACE),
        "MaxSize": Property("integer", required=True, change=IN_PLACE),
        "DesiredCapacity": Property("integer", change=IN_PLACE),
        "LaunchConfigurationName": Property(change=IN_PLACE),
        "LaunchTemplate": LAUNCH_TEMPLATE,
        "AvailabilityZones": Property("list", change=IN_PLACE),
        "VPCZoneIdentifier": Property("list", change=IN_PLACE),
        "Cooldown": Property("integer", default=0, change=IN_PLACE),
        "Tags": TAGS,
        **TARGET_PROPERTIES,
        **not_implemented("InstanceId", "LoadBalancerNames"),
    }
    attributes: ClassVar = {**scaling.AutoScalingGroup.attributes, **BaseInstanceGroup.attributes}

    def mapped_member_tags(self, tags: list[Any]) -> list[Any]:
        group_tag = {"Key": "metering.AutoScalingGroupName", "Value": GROUP_REFERENCE}
        return [*super().mapped_member_tags(tags), group_tag]

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and convert them to a native scaling group's.

        Tags without PropagateAtLaunch, as in Heat templates, are propagated to instances.
        """
        validated = self.validate_against(self.template_properties, values, location)
        tags = validated["Tags"]
        if not has_unknown(tags):
            validated_tags = [
                validate_map(tag, ("Key", "Value", "PropagateAtLaunch"), f"{location}.Tags")
                for tag in tags
            ]
            tags = [
                tag
                for tag in validated_tags
                if str(tag.get("PropagateAtLaunch")).lower() != "false"
            ]
        sources = ("LaunchConfigurationName", "LaunchTemplate")
        source = {name: validated[name] for name in sources if validated[name] is not None}
        if len(source) != 1:
            raise TemplateFault(f"exactly one of {' and '.join(sources)} is required", location)
        member = {
            **source,
            "SubnetIds": validated["VPCZoneIdentifier"],
            "Tags": tags,
            **{name: validated[name] for name in TARGET_PROPERTIES if validated[name]},
        }
        native = {
            "min_size": validated["MinSize"],
            "max_size": validated["MaxSize"],
            "desired_capacity": validated["DesiredCapacity"],
            "cooldown": validated["Cooldown"],
            "resource": {"type": MEMBER_TYPE, "properties": member},
        }
        return super().validate_properties(native, location)


class InstanceGroup(BaseInstanceGroup):
    """OS::Heat::InstanceGroup: a group with a fixed number of instances."""

    template_properties: ClassVar = {
        "AvailabilityZones": Property("list", required=True, change=IN_PLACE),
        "LaunchConfigurationName": Property(required=True, change=IN_PLACE),
        "Size": Property("integer", required=True, change=IN_PLACE),
        "Tags": TAGS,
        **not_implemented("LoadBalancerNames"),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and convert them to a fixed-size scaling group's."""
        validated = self.validate_against(self.template_properties, values, location)
        member = {"LaunchConfigurationName": validated["LaunchConfigurationName"]}
        native = dict.fromkeys(("min_size", "max_size", "desired_capacity"), validated["Size"])
        native["resource"] = {
            "type": MEMBER_TYPE,
            "properties": {**member, "Tags": validated["Tags"]},
        }
        return super().validate_properties(native, location)


class Policy(scaling.ScalingPolicy):
    """AWS::AutoScaling::ScalingPolicy: a policy that resizes a scaling group."""

    template_properties: ClassVar = {
        "AutoScalingGroupName": Property(required=True, change=REPLACE),
        "AdjustmentType": Property(required=True, allowed=tuple(ADJUSTMENTS), change=IN_PLACE),
        "ScalingAdjustment": Property("number", required=True, change=IN_PLACE),
        "MinAdjustmentMagnitude": Property("integer", change=IN_PLACE),
        "MinAdjustmentStep": Property(
            "integer", description="the legacy name of this property", change=IN_PLACE
        ),
        "Cooldown": Property("number", default=0, change=IN_PLACE),
    }
    attributes: ClassVar = {"AlarmUrl": "the URL that triggers the policy"}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties and convert them to a native scaling policy's."""
        validated = self.validate_against(self.template_properties, values, location)
        native = {
            "auto_scaling_group_id": validated["AutoScalingGroupName"],
            "adjustment_type": ADJUSTMENTS.get(
                validated["AdjustmentType"], validated["AdjustmentType"]
            ),
            "scaling_adjustment": validated["ScalingAdjustment"],
            "min_adjustment_step": validated["MinAdjustmentMagnitude"]
            or validated["MinAdjustmentStep"],
            "cooldown": validated["Cooldown"],
        }
        return super().validate_properties(native, location)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the policy's signal URL as `AlarmUrl`."""
        return {"AlarmUrl": self.url(context)}


RESOURCE_TYPES: dict[str, ResourceType] = {
    scaling.AMAZON_GROUP: Group(),
    LAUNCH_CONFIGURATION: LaunchConfiguration(),
    MEMBER_TYPE: Member(),
    "OS::Heat::InstanceGroup": InstanceGroup(),
    "AWS::AutoScaling::ScalingPolicy": Policy(),
}

"""`AWS::AutoScaling::*`: a scaling group of instances that are all made by one launch configuration."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from stackd.functions import has_unknown
from stackd.kinds.amazon import TAGS, made, parts
from stackd.kinds.amazon_compute import Instance
from stackd.kinds.kind import Kind, Property, Task, not_built
from stackd.kinds.scaling import AMAZON_GROUP, AutoScalingGroup, ScalingPolicy
from stackd.wanted import MEMBERS

LAUNCH, MEMBER = "AWS::AutoScaling::LaunchConfiguration", "AWS::AutoScaling::Instance"
ADJUSTMENTS = {
    "ChangeInCapacity": "change_in_capacity",
    "ExactCapacity": "exact_capacity",
    "PercentChangeInCapacity": "percent_change_in_capacity",
}
OF_LAUNCH = (
    *("BlockDeviceMappings", "ImageId", "InstanceType", "KeyName", "NovaSchedulerHints"),
    "UserData",
)


class LaunchConfiguration(Kind):
    """AWS::AutoScaling::LaunchConfiguration."""

    properties: ClassVar = {
        **{name: Instance.properties[name] for name in OF_LAUNCH},
        "AssociatePublicIpAddress": Property("boolean"),
        "SecurityGroups": Property("list"),
        **not_built("InstanceId", "KernelId", "RamDiskId"),
    }

    async def create(self, task: Task) -> str:
        """Its own id: what it says is looked up when an instance begins."""
        return str(task.row["id"])


class Member(Instance):
    """An instance of a group: in one of the group's subnets, by its number."""

    properties: ClassVar = {
        "LaunchConfigurationName": Property(required=True),
        "SubnetIds": Property("list"),
        "Tags": TAGS,
    }

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """As the group gives them."""
        return Kind.checked(self, given, place)

    async def create(self, task: Task) -> str:
        """As its launch configuration says."""
        given = task.properties
        configuration = await made(task, given["LaunchConfigurationName"], LAUNCH)
        task.row = {**task.row, "metadata": configuration["metadata"]}
        launch = configuration["properties"]
        whole: dict[str, Any] = {name: launch[name] for name in OF_LAUNCH}
        whole["Tags"] = [{name: one[name] for name in ("Key", "Value")} for one in given["Tags"]]
        if subnets := given["SubnetIds"]:
            interface = {"SubnetId": subnets[int(task.row["name"]) % len(subnets)]}
            for name, ours in (
                ("AssociatePublicIpAddress", "AssociatePublicIpAddress"),
                ("SecurityGroups", "GroupSet"),
            ):
                if launch[name] is not None:
                    interface[ours] = launch[name]
            whole["NetworkInterfaces"] = [interface]
        else:
            whole["SecurityGroups"] = launch["SecurityGroups"]
        task.properties = Instance().checked(whole, "Properties")
        return await super().create(task)

    async def gives_room(self, task: Task) -> bool:
        """It holds nothing that its template names."""
        del task
        return True


class Instances(AutoScalingGroup):
    """A group of them."""

    attributes: ClassVar = {"InstanceList": "their addresses, with commas between"}

    async def tell(self, task: Task) -> dict[str, Any]:
        """With their addresses."""
        found = await super().tell(task)
        addresses = [one.get("PublicIp", "") for one in found[MEMBERS].values()]
        return {**found, "InstanceList": ",".join(addresses)}


class Group(Instances):
    """AWS::AutoScaling::AutoScalingGroup."""

    words: ClassVar = {
        "MinSize": Property("integer", required=True),
        "MaxSize": Property("integer", required=True),
        "DesiredCapacity": Property("integer"),
        "LaunchConfigurationName": Property(required=True),
        "AvailabilityZones": Property("list"),
        "VPCZoneIdentifier": Property("list"),
        "Cooldown": Property("integer", default=0),
        "Tags": TAGS,
        **not_built("HealthCheckGracePeriod", "HealthCheckType", "InstanceId", "LoadBalancerNames"),
    }
    attributes: ClassVar = {**AutoScalingGroup.attributes, **Instances.attributes}

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """As a scaling group of our own. Heat's tags do not say whether instances get them: they do."""
        found = self.taken(self.words, given, place)
        tags = found["Tags"]
        if not has_unknown(tags):
            every = [
                parts(one, ("Key", "Value", "PropagateAtLaunch"), f"{place}.Tags") for one in tags
            ]
            tags = [one for one in every if str(one.get("PropagateAtLaunch")).lower() != "false"]
        member = {
            "LaunchConfigurationName": found["LaunchConfigurationName"],
            "SubnetIds": found["VPCZoneIdentifier"],
            "Tags": tags,
        }
        native = {
            "min_size": found["MinSize"],
            "max_size": found["MaxSize"],
            "desired_capacity": found["DesiredCapacity"],
            "cooldown": found["Cooldown"],
            "resource": {"type": MEMBER, "properties": member},
        }
        return super().checked(native, place)


class InstanceGroup(Instances):
    """OS::Heat::InstanceGroup: as many instances as its template says."""

    words: ClassVar = {
        "AvailabilityZones": Property("list", required=True),
        "LaunchConfigurationName": Property(required=True),
        "Size": Property("integer", required=True),
        "Tags": TAGS,
        **not_built("LoadBalancerNames"),
    }

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """As a scaling group of our own that never scales."""
        found = self.taken(self.words, given, place)
        member = {"LaunchConfigurationName": found["LaunchConfigurationName"]}
        native = dict.fromkeys(("min_size", "max_size", "desired_capacity"), found["Size"])
        native["resource"] = {"type": MEMBER, "properties": {**member, "Tags": found["Tags"]}}
        return super().checked(native, place)


class Policy(ScalingPolicy):
    """AWS::AutoScaling::ScalingPolicy."""

    words: ClassVar = {
        "AutoScalingGroupName": Property(required=True),
        "AdjustmentType": Property(required=True, allowed=tuple(ADJUSTMENTS)),
        "ScalingAdjustment": Property("number", required=True),
        "MinAdjustmentMagnitude": Property("integer"),
        "MinAdjustmentStep": Property("integer", description="its older name"),
        "Cooldown": Property("number", default=0),
    }
    attributes: ClassVar = {"AlarmUrl": "where to ask for it"}

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """As a policy of our own."""
        found = self.taken(self.words, given, place)
        native = {
            "auto_scaling_group_id": found["AutoScalingGroupName"],
            "adjustment_type": ADJUSTMENTS.get(found["AdjustmentType"], found["AdjustmentType"]),
            "scaling_adjustment": found["ScalingAdjustment"],
            "min_adjustment_step": found["MinAdjustmentMagnitude"] or found["MinAdjustmentStep"],
            "cooldown": found["Cooldown"],
        }
        return super().checked(native, place)

    async def tell(self, task: Task) -> dict[str, Any]:
        """Where it hears."""
        return {"AlarmUrl": self.url(task)}


KINDS: dict[str, Kind] = {
    AMAZON_GROUP: Group(),
    LAUNCH: LaunchConfiguration(),
    MEMBER: Member(),
    "OS::Heat::InstanceGroup": InstanceGroup(),
    "AWS::AutoScaling::ScalingPolicy": Policy(),
}

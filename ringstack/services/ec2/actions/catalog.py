"""The actions that describe the cloud: regions, zones, instance types and account attributes."""

from __future__ import annotations

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.mapping import instance_types, vpcs, zones
from ringstack.services.ec2.mapping.cloud import COMPUTE, NETWORK
from ringstack.services.ec2.mapping.ids import VPC

NO_OPT_IN = "opt-in-not-required"
REGION_FILTERS = {
    "region-name": "RegionName",
    "endpoint": "Endpoint",
    "opt-in-status": "OptInStatus",
}
ZONE_FILTERS = {
    "zone-name": "ZoneName",
    "zone-id": "ZoneId",
    "zone-type": "ZoneType",
    "state": "State",
    "region-name": "RegionName",
    "group-name": "GroupName",
    "opt-in-status": "OptInStatus",
}
TYPE_FILTERS = {
    "instance-type": "InstanceType",
    "current-generation": "CurrentGeneration",
    "free-tier-eligible": "FreeTierEligible",
    "bare-metal": "BareMetal",
    "burstable-performance-supported": "BurstablePerformanceSupported",
    "memory-info.size-in-mib": "MemoryInfo.SizeInMiB",
    "vcpu-info.default-vcpus": "VCpuInfo.DefaultVCpus",
    "processor-info.supported-architecture": "ProcessorInfo.SupportedArchitectures",
    "supported-root-device-type": "SupportedRootDeviceTypes",
    "supported-virtualization-type": "SupportedVirtualizationTypes",
}
OFFERING_FILTERS = {"instance-type": "InstanceType", "location": "Location"}


def _selected(request: Ec2Request, parameter: str, names: list[str]) -> list[str]:
    """Return the names in a list parameter, or all. Raises Refused for an unknown name."""
    requested = request.parameters.get(parameter) or names
    for unknown in set(requested).difference(names):
        raise Refused("InvalidParameterValue", f"Invalid value for {parameter}: [{unknown[:80]}]")
    return [name for name in names if name in requested]


async def describe_regions(request: Ec2Request) -> JsonObject:
    """List the cloud's one region."""
    endpoint = request.call.base.partition("://")[2]
    items = [
        {"RegionName": name, "Endpoint": endpoint, "OptInStatus": NO_OPT_IN}
        for name in _selected(request, "RegionNames", [request.cloud.region])
    ]
    return request.describe("Regions", items, "RegionName", REGION_FILTERS)


async def describe_availability_zones(request: Ec2Request) -> JsonObject:
    """List the zones, and the aliases that `ZoneNames` contains. A zone's ID is its name."""
    names = await zones.zone_names(request.cloud)
    for name in set(request.parameters.get("ZoneNames", ())).difference(names):
        if not await zones.exists(request.cloud, name):
            break
        names.append(name)
    names = _selected(request, "ZoneNames", names)
    common = dict.fromkeys(("RegionName", "GroupName", "NetworkBorderGroup"), request.cloud.region)
    common |= {"State": "available", "ZoneType": "availability-zone", "OptInStatus": NO_OPT_IN}
    items = [
        {"ZoneName": name, "ZoneId": name, "Messages": [], **common}
        for name in _selected(request, "ZoneIds", names)
    ]
    return request.describe("AvailabilityZones", items, "ZoneName", ZONE_FILTERS)


async def _flavors_by_type(request: Ec2Request) -> dict[str, JsonObject]:
    """Return the flavors by name, and by the AWS names that the request mentions."""
    flavors = await instance_types.list_flavors(request.cloud)
    requested = request.parameters.get("InstanceTypes")
    names = [flavor["name"] for flavor in flavors]
    for each in request.parameters.get("Filters", ()):
        names += each.get("Values", ()) if each.get("Name") == "instance-type" else ()
    by_type = {}
    for name in requested or names:
        if flavor := instance_types.matching_flavor(flavors, name):
            by_type[name] = flavor
        elif requested:
            text = f"The following supplied instance types do not exist: [{name[:80]}]"
            raise Refused("InvalidInstanceType", text)
    return {name: flavor for name, flavor in by_type.items() if not {"*", "?"} & set(name)}


async def describe_instance_types(request: Ec2Request) -> JsonObject:
    """List the flavors as instance types."""
    absent = (
        "FreeTierEligible",
        "BareMetal",
        "BurstablePerformanceSupported",
        "HibernationSupported",
    )
    items = [
        {
            "InstanceType": name,
            "CurrentGeneration": True,
            "VCpuInfo": {"DefaultVCpus": flavor["vcpus"]},
            "MemoryInfo": {"SizeInMiB": flavor["ram"]},
            "ProcessorInfo": {"SupportedArchitectures": ["x86_64"]},
            "InstanceStorageSupported": bool(flavor["OS-FLV-EXT-DATA:ephemeral"]),
            "EbsInfo": {"EbsOptimizedSupport": "unsupported"},
            "NetworkInfo": {"EnaSupport": "unsupported", "MaximumNetworkCards": 1},
            "PlacementGroupInfo": {"SupportedStrategies": []},
            "SupportedUsageClasses": ["on-demand"],
            "SupportedRootDeviceTypes": ["ebs"],
            "SupportedVirtualizationTypes": ["hvm"],
            **dict.fromkeys(absent, False),
        }
        for name, flavor in (await _flavors_by_type(request)).items()
    ]
    return request.describe("InstanceTypes", items, "InstanceType", TYPE_FILTERS)


async def describe_instance_type_offerings(request: Ec2Request) -> JsonObject:
    """List every instance type in the region, or in every zone."""
    cloud, location_type = request.cloud, request.parameters.get("LocationType") or "region"
    locations = [cloud.region] if location_type == "region" else await zones.zone_names(cloud)
    items = [
        {
            "InstanceType": name,
            "LocationType": location_type,
            "Location": location,
            "key": f"{name} {location}",
        }
        for name in await _flavors_by_type(request)
        for location in locations
    ]
    result = request.describe("InstanceTypeOfferings", items, "key", OFFERING_FILTERS)
    for item in items:
        del item["key"]
    return result


async def describe_account_attributes(request: Ec2Request) -> JsonObject:
    """Return the default VPC and the project's quotas."""
    cloud = request.cloud
    limits = (await cloud.get(f"{COMPUTE}/limits", "limits"))["absolute"]
    addresses = (await cloud.get(f"{NETWORK}/quotas/{cloud.project_id}", "quota"))["floatingip"]
    default_vpc = await vpcs.default_vpc(cloud)
    values = {
        "supported-platforms": "VPC",
        "default-vpc": VPC.ec2_id(default_vpc) if default_vpc else "none",
        "max-instances": limits["maxTotalInstances"],
        "max-elastic-ips": addresses,
        "vpc-max-elastic-ips": addresses,
    }
    return {
        "AccountAttributes": [
            {"AttributeName": name, "AttributeValues": [{"AttributeValue": str(values[name])}]}
            for name in _selected(request, "AttributeNames", list(values))
        ]
    }


ACTIONS = {
    "DescribeRegions": Action(describe_regions, "RegionNames AllRegions Filters"),
    "DescribeAvailabilityZones": Action(
        describe_availability_zones, "ZoneNames ZoneIds AllAvailabilityZones Filters"
    ),
    "DescribeInstanceTypes": Action(describe_instance_types, f"InstanceTypes {LISTING}"),
    "DescribeInstanceTypeOfferings": Action(
        describe_instance_type_offerings,
        f"LocationType=region|availability-zone|availability-zone-id {LISTING}",
    ),
    "DescribeAccountAttributes": Action(describe_account_attributes, "AttributeNames"),
}

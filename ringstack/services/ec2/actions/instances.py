"""The actions that describe instances and change their state and attributes."""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from functools import partial

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions import instance_view
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.mapping import (
    addresses,
    block_devices,
    instance_types,
    instances,
    interfaces,
    records,
    resources,
)
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import EBS_VOLUME, INSTANCE, INTERFACE
from ringstack.services.ec2.mapping.instances import act, state_member, state_of
from ringstack.services.ec2.protocol.listing import FilterSource

CONSOLE_BYTES_MAX = 64 * 1024
USER_DATA_BYTES_MAX = 16 * 1024
START_ACTIONS = {"paused": "unpause", "suspended": "resume", "shelved_offloaded": "unshelve"}
STATUS_FILTERS = {
    "availability-zone": "AvailabilityZone",
    "instance-state-name": "InstanceState.Name",
    "instance-state-code": "InstanceState.Code",
    "instance-status.status": "InstanceStatus.Status",
    "instance-status.reachability": "InstanceStatus.Details.Status",
    "system-status.status": "SystemStatus.Status",
    "system-status.reachability": "SystemStatus.Details.Status",
}
# The attributes that have one possible value.
FIXED_ATTRIBUTES: JsonObject = {
    "instanceInitiatedShutdownBehavior": {"InstanceInitiatedShutdownBehavior": {"Value": "stop"}},
    "disableApiStop": {"DisableApiStop": {"Value": False}},
    "ebsOptimized": {"EbsOptimized": {"Value": False}},
    "enaSupport": {"EnaSupport": {"Value": False}},
    "enclaveOptions": {"EnclaveOptions": {"Enabled": False}},
    "productCodes": {"ProductCodes": []},
    "kernel": {"KernelId": {}},
    "ramdisk": {"RamdiskId": {}},
    "sriovNetSupport": {"SriovNetSupport": {}},
}


async def _listed(request: Ec2Request) -> list[JsonObject]:
    """Return the servers in `InstanceIds`, or all, including recently deleted ones."""
    cloud = request.cloud
    if instance_ids := request.parameters.get("InstanceIds"):
        servers = [await instances.fetch(cloud, each) for each in dict.fromkeys(instance_ids)]
    else:
        servers = await resources.fetch_all(cloud, INSTANCE) + await instances.list_terminated(
            cloud
        )
    return list({server["id"]: server for server in servers}.values())


async def describe_instances(request: Ec2Request) -> JsonObject:
    """List instances, grouped by the request that launched them."""
    items = await instance_view.describe(request, await _listed(request))
    filters: dict[str, FilterSource] = {**instance_view.FILTERS}
    filters["owner-id"] = lambda _: request.account_number
    result = request.describe("Reservations", items, "InstanceId", filters)
    return result | {"Reservations": instance_view.reservations(request, result["Reservations"])}


async def describe_instance_status(request: Ec2Request) -> JsonObject:
    """List status checks, which pass if the hypervisor reports that the guest runs."""
    items, recorded = [], await records.by_uuid(request.cloud, INSTANCE)
    for server in await _listed(request):
        state = state_of(server)
        check: JsonObject = {"Status": "not-applicable"}
        if state == "running" and server["status"].endswith("REBOOT"):
            detail = {"Name": "reachability", "Status": "initializing"}
            check = {"Status": "initializing", "Details": [detail]}
        elif state == "running":
            is_up = server["OS-EXT-STS:power_state"] == instances.NOVA_RUNNING
            detail = {"Name": "reachability", "Status": "passed" if is_up else "failed"}
            check = {"Status": "ok" if is_up else "impaired", "Details": [detail]}
        elif not request.parameters.get("IncludeAllInstances"):
            continue
        item = {"InstanceId": INSTANCE.ec2_id(server["id"]), "InstanceState": state_member(state)}
        item["AvailabilityZone"] = instances.zone_of(server, recorded.get(server["id"], {}))
        items.append(item | {"InstanceStatus": check, "SystemStatus": check})
    return request.describe("InstanceStatuses", items, "InstanceId", STATUS_FILTERS)


def _require_state(server: JsonObject, *allowed: str) -> None:
    if (state := state_of(server)) not in allowed:
        text = (
            f"The instance '{INSTANCE.ec2_id(server['id'])}' is {state}, and must be {allowed[0]}."
        )
        raise Refused("IncorrectInstanceState", text)


async def _start(cloud: Cloud, server: JsonObject) -> None:
    if state_of(server) in {"pending", "running"}:
        return
    _require_state(server, "stopped")
    vm_state = server["OS-EXT-STS:vm_state"]
    if vm_state == "resized":
        await act(cloud, server, "confirmResize")
    if next_type := (await records.get(cloud, INSTANCE, server["id"])).get("next_type"):
        flavor = await instance_types.flavor_of(cloud, next_type)
        await instances.record_type(cloud, server["id"], next_type, flavor)
        if flavor["name"] != server["flavor"]["original_name"]:
            await act(cloud, server, "resize", {"flavorRef": flavor["id"], "start": True})
            return
    if vm_state == "error":
        await act(cloud, server, "reboot", {"type": "HARD"})
    else:
        await act(cloud, server, START_ACTIONS.get(vm_state, "os-start"))


async def _stop(cloud: Cloud, server: JsonObject) -> None:
    if state_of(server) not in {"stopping", "stopped"}:
        _require_state(server, "running")
        await act(cloud, server, "os-stop")


async def _reboot(cloud: Cloud, server: JsonObject) -> None:
    _require_state(server, "running")
    if not server["status"].endswith("REBOOT"):
        await act(cloud, server, "reboot", {"type": "SOFT"})


async def _terminate(cloud: Cloud, server: JsonObject) -> None:
    if state_of(server) in {"shutting-down", "terminated"}:
        return
    if (await records.get(cloud, INSTANCE, server["id"])).get("protected"):
        text = (
            f"The instance '{INSTANCE.ec2_id(server['id'])}' may not be terminated. Modify its "
            "'disableApiTermination' instance attribute and try again."
        )
        raise Refused("OperationNotPermitted", text)
    for port_id in await instances.ports_of(cloud, server["id"]):
        await addresses.release_automatic(cloud, port_id)
    await cloud.request("DELETE", f"{INSTANCE.collection}/{server['id']}")


async def _change_states(
    member: str, change: Callable[[Cloud, JsonObject], Awaitable[None]], request: Ec2Request
) -> JsonObject:
    """Apply `change` to every instance in the request, and list the transitions in `member`."""
    request.required("InstanceIds")
    transitions = []
    for server in await _listed(request):
        await change(request.cloud, server)
        current = await instances.fetch(request.cloud, server["id"])
        transitions.append(
            {
                "InstanceId": INSTANCE.ec2_id(server["id"]),
                "PreviousState": state_member(state_of(server)),
                "CurrentState": state_member(state_of(current)),
            }
        )
    return {member: transitions}


async def describe_instance_attribute(request: Ec2Request) -> JsonObject:
    """Return one attribute of an instance."""
    cloud, name = request.cloud, request.parameters["Attribute"]
    server = await instances.fetch(cloud, request.required("InstanceId"))
    (item,) = await instance_view.describe(request, [server])
    user_data = None
    if name == "userData" and state_of(server) != "terminated":
        path = f"{INSTANCE.collection}/{server['id']}?user_data=true"
        user_data = (await cloud.get(path, "server"))["user_data"]
    is_protected = (await records.get(cloud, INSTANCE, server["id"])).get("protected", False)
    attributes = FIXED_ATTRIBUTES | {
        "instanceType": {"InstanceType": {"Value": item["InstanceType"]}},
        "userData": {"UserData": {"Value": user_data}},
        "disableApiTermination": {"DisableApiTermination": {"Value": is_protected}},
        "rootDeviceName": {"RootDeviceName": {"Value": item["RootDeviceName"]}},
        "sourceDestCheck": {"SourceDestCheck": {"Value": item["SourceDestCheck"]}},
        "blockDeviceMapping": {"BlockDeviceMappings": item["BlockDeviceMappings"]},
        "groupSet": {"Groups": item["SecurityGroups"]},
    }
    if name not in attributes:
        raise Refused(
            "InvalidParameterValue", f"Value ({name[:80]}) for parameter attribute is invalid."
        )
    return {"InstanceId": item["InstanceId"], **attributes[name]}


def check_user_data(encoded: str) -> str:
    """Return Base64 user data. Raises Refused if it is malformed or too long."""
    try:
        size_bytes = len(base64.b64decode(encoded, validate=True))
    except ValueError:
        raise Refused("InvalidParameterValue", "Invalid BASE64 encoding of user data.") from None
    if size_bytes > USER_DATA_BYTES_MAX:
        raise Refused(
            "InvalidParameterValue", f"User data is limited to {USER_DATA_BYTES_MAX} bytes"
        )
    return encoded


def _changed_attributes(request: Ec2Request) -> JsonObject:
    """Return the new values by member name, also for the form with `Attribute` and `Value`."""
    changes: JsonObject = {
        name: value.get("Value") if isinstance(value, dict) else value
        for name, value in request.parameters.items()
        if name not in {"InstanceId", "DryRun", "Attribute", "Value"} and value != []
    }
    if isinstance(changes.get("UserData"), bytes):
        changes["UserData"] = base64.b64encode(changes["UserData"]).decode()
    if name := request.parameters.get("Attribute"):
        value = request.required("Value")
        if name in {"sourceDestCheck", "disableApiTermination"}:
            if value.lower() not in {"true", "false"}:
                raise Refused("InvalidParameterValue", f"{name} must be true or false.")
            value = value.lower() == "true"
        changes[name[0].upper() + name[1:]] = value
    elif "Value" in request.parameters:
        request.required("Attribute")
    if len(changes) != 1:
        raise Refused("InvalidParameterCombination", "Exactly one attribute must be specified.")
    return changes


async def modify_instance_attribute(request: Ec2Request) -> None:
    """Change one attribute. A new instance type takes effect when the instance starts."""
    cloud, server = request.cloud, await request.fetch(INSTANCE, "InstanceId")
    path = f"{INSTANCE.collection}/{server['id']}"
    ((name, value),) = _changed_attributes(request).items()
    await resources.check_changeable(cloud, server["id"])
    if name in {"InstanceType", "UserData"}:
        _require_state(server, "stopped")
    match name:
        case "InstanceType":
            flavor = await instance_types.flavor_of(cloud, value or "")
            if server["image"] and flavor["disk"] < server["flavor"]["disk"]:
                text = f"The root disk cannot shrink to the size of the flavor {flavor['name']}."
                raise Refused("InvalidParameterValue", text)
            await records.update(cloud, INSTANCE, server["id"], next_type=value)
        case "UserData":
            await cloud.request(
                "PUT", path, {"server": {"user_data": check_user_data(value or "") or None}}
            )
        case "DisableApiTermination":
            await records.update(cloud, INSTANCE, server["id"], protected=value or None)
        case "Groups" | "SourceDestCheck":
            port_ids = await instances.ports_of(cloud, server["id"])
            if len(port_ids) != 1:
                text = "The instance must have exactly one network interface."
                raise Refused("InvalidInstanceID", text)
            port = await resources.fetch(cloud, INTERFACE, port_ids[0])
            if name == "Groups":
                await interfaces.set_groups(cloud, port, value)
            else:
                await interfaces.set_source_dest_check(cloud, port, bool(value))
        case "BlockDeviceMappings":
            for mapping in value:
                await _set_delete_on_termination(cloud, server, mapping)


async def _set_delete_on_termination(cloud: Cloud, server: JsonObject, mapping: JsonObject) -> None:
    device, ebs = mapping.get("DeviceName", ""), mapping.get("Ebs", {})
    volume_id = (await block_devices.attachments_of(cloud, server)).get(device, {}).get("volumeId")
    if not volume_id or EBS_VOLUME.normalize(ebs.get("VolumeId", volume_id)) != EBS_VOLUME.ec2_id(
        volume_id
    ):
        raise Refused("InvalidInstanceAttributeValue", f"No such volume is mapped at {device[:80]}")
    if "DeleteOnTermination" not in ebs:
        return
    fields = {"volumeId": volume_id, "delete_on_termination": ebs["DeleteOnTermination"]}
    path = f"{INSTANCE.collection}/{server['id']}/os-volume_attachments/{volume_id}"
    await cloud.request("PUT", path, {"volumeAttachment": fields}, version="compute 2.85")


async def get_console_output(request: Ec2Request) -> JsonObject:
    """Return the end of the serial console's output."""
    cloud, output = request.cloud, ""
    server = await instances.fetch(cloud, request.required("InstanceId"))
    if server["hostId"] and state_of(server) not in {"pending", "shutting-down"}:
        output = (await act(cloud, server, "os-getConsoleOutput", {}))["output"]
    return {
        "InstanceId": INSTANCE.ec2_id(server["id"]),
        "Timestamp": cloud.service.now_us(),
        "Output": base64.b64encode(output.encode()[-CONSOLE_BYTES_MAX:]).decode(),
    }


async def describe_instance_credit_specifications(request: Ec2Request) -> JsonObject:
    """List every instance as `unlimited`, because CPU time is not rationed."""
    items = [
        {"InstanceId": INSTANCE.ec2_id(server["id"]), "CpuCredits": "unlimited"}
        for server in await _listed(request)
    ]
    return request.describe(
        "InstanceCreditSpecifications", items, "InstanceId", {"instance-id": "InstanceId"}
    )


ACTIONS = {
    "DescribeInstances": Action(describe_instances, f"InstanceIds {LISTING}"),
    "DescribeInstanceStatus": Action(
        describe_instance_status, f"InstanceIds IncludeAllInstances {LISTING}"
    ),
    "StartInstances": Action(partial(_change_states, "StartingInstances", _start), "InstanceIds"),
    # As in EC2, `Force` first tries a clean shutdown. Nova always powers off after a timeout.
    "StopInstances": Action(
        partial(_change_states, "StoppingInstances", _stop),
        "InstanceIds Force Hibernate=false SkipOsShutdown=false",
    ),
    "RebootInstances": Action(partial(_change_states, "", _reboot), "InstanceIds"),
    # Nova deletes a server without a shutdown.
    "TerminateInstances": Action(
        partial(_change_states, "TerminatingInstances", _terminate),
        "InstanceIds Force SkipOsShutdown",
    ),
    "DescribeInstanceAttribute": Action(describe_instance_attribute, "InstanceId Attribute"),
    "ModifyInstanceAttribute": Action(
        modify_instance_attribute,
        """InstanceId InstanceType UserData Groups SourceDestCheck DisableApiTermination Value
        Attribute=instanceType|userData|sourceDestCheck|disableApiTermination
        BlockDeviceMappings.DeviceName BlockDeviceMappings.Ebs DisableApiStop.Value=false
        InstanceInitiatedShutdownBehavior.Value=stop EbsOptimized.Value=false""",
    ),
    "GetConsoleOutput": Action(get_console_output, "InstanceId Latest"),
    "DescribeInstanceCreditSpecifications": Action(
        describe_instance_credit_specifications, f"InstanceIds {LISTING}"
    ),
}

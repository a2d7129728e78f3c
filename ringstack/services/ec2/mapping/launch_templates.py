"""Launch templates, each a record with its versions.

A version's data has the member names of boto3's `LaunchTemplateData`. A `template` argument is a
result of `find`. Reference: Amazon EC2 User Guide, "Store instance launch parameters in Amazon EC2
launch templates".
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import Any

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import instance_settings, records, resources, tags
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import LAUNCH_TEMPLATE

NAME = re.compile(r"[a-zA-Z0-9().\-/_]{3,128}")
TEMPLATES_MAX = 200  # Per project. The size of a record limits the number of versions.
USER_DATA_BYTES_MAX = 16_384
DESCRIPTION_CHARS_MAX = 255
# The lists whose items are merged, with the member that identifies an item.
KEYED_LISTS = {"BlockDeviceMappings": "DeviceName", "Tags": "Key"}


async def find(cloud: Cloud, specification: Mapping[str, Any]) -> JsonObject:
    """Return the template that `LaunchTemplateId` or `LaunchTemplateName` identifies.

    Raises:
        Refused: Both or neither are given.
        NotFound: The project has no such template.
    """
    template_id, name = (specification.get(f"LaunchTemplate{key}") for key in ("Id", "Name"))
    if bool(template_id) == bool(name):
        code = "InvalidParameterCombination" if name else "MissingParameter"
        text = "Either a launch template ID or a launch template name must be specified."
        raise Refused(code, text)
    if template_id:
        return await resources.fetch(cloud, LAUNCH_TEMPLATE, template_id)
    for template in await resources.fetch_all(cloud, LAUNCH_TEMPLATE):
        if template["name"] == name:
            return template
    text = f"The specified launch template, with template name {name!s:.128}, does not exist."
    raise NotFound("InvalidLaunchTemplateName.NotFoundException", text)


def version_number(template: JsonObject, version: str | None) -> str:
    """Resolve a number, `$Latest` or `$Default` (also None). Raises NotFound."""
    number = str(version or "$Default")
    aliases = {"$Default": template["default"], "$Latest": max(template["versions"], key=int)}
    if aliases.get(number, number) not in template["versions"]:
        text = f"Could not find the specified version {number[:20]} for the launch template."
        raise NotFound("InvalidLaunchTemplateId.VersionNotFound", text)
    return str(aliases.get(number, number))


def data_of(template: JsonObject, version: str | None) -> JsonObject:
    """Return the launch parameters of a version. Raises NotFound."""
    return dict(template["versions"][version_number(template, version)]["data"])


async def create(
    cloud: Cloud, name: str, data: JsonObject, description: str, tag_values: Mapping[str, str]
) -> JsonObject:
    """Create and return a template. Raises Refused if its name is invalid or in use."""
    if NAME.fullmatch(name) is None:
        text = (
            "The specified launch template name is invalid. A launch template name must be "
            "between 3 and 128 characters, and may contain letters, numbers, and the following "
            "characters: - ( ) . / _."
        )
        raise Refused("InvalidLaunchTemplateName.MalformedException", text)
    names = [other["name"] for other in await resources.fetch_all(cloud, LAUNCH_TEMPLATE)]
    if name in names:
        text = "Launch template name already in use."
        raise Refused("InvalidLaunchTemplateName.AlreadyExistsException", text)
    if len(names) >= TEMPLATES_MAX:
        text = f"A project can have at most {TEMPLATES_MAX} launch templates."
        raise Refused("LaunchTemplateLimitExceeded", text)
    fields = {"name": name, "user_id": cloud.user_id, "default": "1", "last": 0, "versions": {}}
    uuid = await records.create(cloud, LAUNCH_TEMPLATE, **fields)
    template = await resources.fetch(cloud, LAUNCH_TEMPLATE, uuid)
    await add_version(cloud, template, data, description)
    await tags.set_tags(cloud, LAUNCH_TEMPLATE, template, tag_values)
    return await resources.fetch(cloud, LAUNCH_TEMPLATE, uuid)


async def _store(cloud: Cloud, template: JsonObject, **changes: Any) -> None:
    template |= await records.update(cloud, LAUNCH_TEMPLATE, template["id"], **changes)


async def add_version(
    cloud: Cloud, template: JsonObject, data: JsonObject, description: str
) -> str:
    """Add a version, and return its number. Raises Refused for invalid or too much data."""
    try:
        size = len(base64.b64decode(data.get("UserData", ""), validate=True))
    except ValueError:
        text = "Invalid BASE64 encoding of user data."
        raise Refused("InvalidUserData.Malformed", text) from None
    if size > USER_DATA_BYTES_MAX:
        text = f"User data is limited to {USER_DATA_BYTES_MAX} bytes"
        raise Refused("InvalidUserData.Malformed", text)
    if len(description) > DESCRIPTION_CHARS_MAX:
        text = f"VersionDescription is limited to {DESCRIPTION_CHARS_MAX} characters."
        raise Refused("InvalidParameterValue", text)
    # An administrator's scaling group may launch this version, with the right to pass any role.
    if any((profile := data.get("IamInstanceProfile") or {}).values()):
        await instance_settings.new_association(cloud, profile)
    number = template["last"] + 1
    version = {"data": data, "description": description, "user_id": cloud.user_id}
    added = {str(number): version | {"created_us": cloud.service.now_us()}}
    await _store(cloud, template, last=number, versions=template["versions"] | added)
    return str(number)


async def set_default(cloud: Cloud, template: JsonObject, version: str) -> None:
    """Change the default version. Raises NotFound."""
    await _store(cloud, template, default=version_number(template, version))


async def delete_version(cloud: Cloud, template: JsonObject, number: str) -> None:
    """Delete an existing version. Raises Refused for the default version."""
    if number == template["default"]:
        text = "The default version cannot be deleted. Either specify another version as default, "
        raise Refused("OperationNotPermitted", f"{text}or delete the launch template.")
    versions = {key: version for key, version in template["versions"].items() if key != number}
    await _store(cloud, template, versions=versions)


def merge(data: Mapping[str, Any], request: Mapping[str, Any], groups: str) -> JsonObject:
    """Return a template's launch parameters, overridden by those of a request. Pure.

    If only one of the two has network interfaces, the other's subnet and security groups apply to
    the first interface. `groups` names an interface's list of security groups.
    """
    merged = {**data, **request}
    for name, key in KEYED_LISTS.items():
        if name in data and name in request:
            items = [*data[name], *request[name]]
            merged[name] = list({item.get(key): item for item in items}.values())
    if "TagSpecifications" in data and "TagSpecifications" in request:
        merged["TagSpecifications"] = [*data["TagSpecifications"], *request["TagSpecifications"]]
    if request.keys() & {"SecurityGroupIds", "SecurityGroups"}:
        for name in {"SecurityGroupIds", "SecurityGroups"} - request.keys():
            merged.pop(name, None)
    if interfaces := merged.get("NetworkInterfaces"):
        is_requested = "NetworkInterfaces" in request
        first, *others = sorted(interfaces, key=lambda nic: int(nic.get("DeviceIndex") or 0))
        names = {"SubnetId": "SubnetId", "PrivateIpAddress": "PrivateIpAddress"}
        moved = {
            member: merged.pop(name)
            for name, member in (names | {"SecurityGroupIds": groups}).items()
            if name in merged and (name in request) != is_requested
        }
        merged["NetworkInterfaces"] = [moved | first if is_requested else first | moved, *others]
    return merged


async def apply(cloud: Cloud, parameters: Mapping[str, Any]) -> JsonObject:
    """Return the parameters of RunInstances with their `LaunchTemplate`, if any, expanded."""
    request = dict(parameters)
    if (specification := request.pop("LaunchTemplate", None)) is None:
        return request
    data = data_of(await find(cloud, specification), specification.get("Version"))
    return merge(data, request, "Groups")

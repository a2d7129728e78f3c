"""The actions on launch templates and their versions."""

from __future__ import annotations

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.mapping import launch_templates, records, tags
from ringstack.services.ec2.mapping.ids import LAUNCH_TEMPLATE
from ringstack.services.ec2.protocol.listing import apply_filters, select_page
from ringstack.services.ec2.rules import CHANGE

TEMPLATE = "LaunchTemplateId LaunchTemplateName"
# RunInstances checks the nested members when it uses a template.
DATA = " ".join(
    f"LaunchTemplateData.{name}"
    for name in (
        *("BlockDeviceMappings", "IamInstanceProfile", "ImageId", "InstanceType", "KeyName"),
        *("MetadataOptions", "NetworkInterfaces", "Placement.AvailabilityZone", "SecurityGroupIds"),
        *("SecurityGroups", "TagSpecifications", "UserData", "Placement.Tenancy=default"),
        *("DisableApiTermination=false", "EbsOptimized=false", "Monitoring.Enabled=false"),
    )
)
VERSION_FILTERS = {
    "iam-instance-profile": "LaunchTemplateData.IamInstanceProfile.Arn",
    "image-id": "LaunchTemplateData.ImageId",
    "instance-type": "LaunchTemplateData.InstanceType",
    "is-default-version": "DefaultVersion",
}
VERSIONS_MAX = 200  # Per request.


def _common(request: Ec2Request, template: JsonObject, subject: JsonObject) -> JsonObject:
    return {
        "LaunchTemplateId": LAUNCH_TEMPLATE.ec2_id(template["id"]),
        "LaunchTemplateName": template["name"],
        "CreateTime": subject["created_us"],
        "CreatedBy": f"arn:aws:iam::{request.account_number}:user/{subject['user_id']}",
    }


def _template(request: Ec2Request, template: JsonObject) -> JsonObject:
    return _common(request, template, template) | {
        "DefaultVersionNumber": int(template["default"]),
        "LatestVersionNumber": int(launch_templates.version_number(template, "$Latest")),
        "Tags": tags.tag_list(LAUNCH_TEMPLATE, template, template),
    }


def _version(request: Ec2Request, template: JsonObject, number: str) -> JsonObject:
    version = template["versions"][number]
    # As for an instance, user data is hidden from readers because it often holds secrets.
    hidden = {} if request.call.is_allowed(CHANGE) else {"UserData": None}
    return _common(request, template, version) | {
        "VersionNumber": int(number),
        "VersionDescription": version["description"] or None,
        "DefaultVersion": number == template["default"],
        "LaunchTemplateData": version["data"] | hidden,
    }


async def create_launch_template(request: Ec2Request) -> JsonObject:
    """Create a template with its first version."""
    parameters = request.parameters
    template = await launch_templates.create(
        request.cloud,
        parameters["LaunchTemplateName"],
        parameters["LaunchTemplateData"],
        parameters.get("VersionDescription", ""),
        request.tags_for(LAUNCH_TEMPLATE),
    )
    return {"LaunchTemplate": _template(request, template)}


async def describe_launch_templates(request: Ec2Request) -> JsonObject:
    """List templates, optionally by ID or by name."""
    listed = await request.fetch_listed(LAUNCH_TEMPLATE, "LaunchTemplateIds")
    templates = [template for template, _ in listed]
    if names := set(request.parameters.get("LaunchTemplateNames", ())):
        templates = [template for template in templates if template["name"] in names]
        if len(templates) < len(names):
            text = "At least one of the launch templates specified in the request does not exist."
            raise Refused("InvalidLaunchTemplateName.NotFoundException", text)
    items = [_template(request, template) for template in templates]
    filters = {"launch-template-name": "LaunchTemplateName"}
    return request.describe("LaunchTemplates", items, "LaunchTemplateId", filters)


async def modify_launch_template(request: Ec2Request) -> JsonObject:
    """Change the default version."""
    template = await launch_templates.find(request.cloud, request.parameters)
    await launch_templates.set_default(request.cloud, template, request.required("DefaultVersion"))
    return {"LaunchTemplate": _template(request, template)}


async def delete_launch_template(request: Ec2Request) -> JsonObject:
    """Delete a template with all of its versions."""
    template = await launch_templates.find(request.cloud, request.parameters)
    await records.delete(request.cloud, template["id"])
    return {"LaunchTemplate": _template(request, template)}


async def create_version(request: Ec2Request) -> JsonObject:
    """Add a version, which inherits the parameters of `SourceVersion` that it does not set."""
    parameters = request.parameters
    template = await launch_templates.find(request.cloud, parameters)
    data = parameters.get("LaunchTemplateData", {})
    if source := parameters.get("SourceVersion"):
        data = launch_templates.data_of(template, source) | data
    description = parameters.get("VersionDescription", "")
    number = await launch_templates.add_version(request.cloud, template, data, description)
    return {"LaunchTemplateVersion": _version(request, template, number)}


async def describe_versions(request: Ec2Request) -> JsonObject:
    """List versions of one template, or the latest or default versions of all, newest first."""
    parameters = request.parameters
    versions = parameters.get("Versions", ())
    if (
        versions
        and {*versions} <= {"$Latest", "$Default"}
        and not parameters.keys() & TEMPLATE.split()
    ):
        templates = [template for template, _ in await request.fetch_listed(LAUNCH_TEMPLATE, "")]
    else:
        templates = [await launch_templates.find(request.cloud, parameters)]
    low, high = (_bound(request, name) for name in ("MinVersion", "MaxVersion"))
    items = [
        _version(request, template, number)
        for template in templates
        for number in {launch_templates.version_number(template, each) for each in {*versions}}
        or template["versions"]
        if low <= int(number) <= (high or template["last"])
    ]
    page, token = select_page(
        apply_filters(items, parameters.get("Filters", ()), VERSION_FILTERS),
        parameters,
        lambda item: f"{item['LaunchTemplateId']} {10**12 - item['VersionNumber']}",
    )
    return {"LaunchTemplateVersions": page, "NextToken": token}


def _bound(request: Ec2Request, name: str) -> int:
    text = request.parameters.get(name, "0")
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise Refused("InvalidParameterValue", f"{name} must be a version number.")
    return int(text)


async def delete_versions(request: Ec2Request) -> JsonObject:
    """Delete versions, and report the outcome for each."""
    template = await launch_templates.find(request.cloud, request.parameters)
    numbers = request.parameters["Versions"]
    if len(numbers) > VERSIONS_MAX or not all(n.isdecimal() and len(n) < 19 for n in numbers):
        text = f"Versions must be a list of at most {VERSIONS_MAX} version numbers."
        raise Refused("InvalidParameterValue", text)
    identity = {"LaunchTemplateId": LAUNCH_TEMPLATE.ec2_id(template["id"])}
    deleted, failed = [], []
    for number in dict.fromkeys(numbers):
        item = {**identity, "LaunchTemplateName": template["name"], "VersionNumber": int(number)}
        try:
            launch_templates.version_number(template, number)
            await launch_templates.delete_version(request.cloud, template, number)
            deleted.append(item)
        except Refused as error:
            is_missing = number not in template["versions"]
            code = "launchTemplateVersionDoesNotExist" if is_missing else "unexpectedError"
            failed.append(item | {"ResponseError": {"Code": code, "Message": error.message}})
    return {
        "SuccessfullyDeletedLaunchTemplateVersions": deleted,
        "UnsuccessfullyDeletedLaunchTemplateVersions": failed,
    }


ACTIONS = {
    "CreateLaunchTemplate": Action(
        create_launch_template, f"LaunchTemplateName VersionDescription TagSpecifications {DATA}"
    ),
    "CreateLaunchTemplateVersion": Action(
        create_version, f"{TEMPLATE} SourceVersion VersionDescription ResolveAlias=false {DATA}"
    ),
    "DeleteLaunchTemplate": Action(delete_launch_template, TEMPLATE),
    "DeleteLaunchTemplateVersions": Action(delete_versions, f"{TEMPLATE} Versions"),
    "DescribeLaunchTemplateVersions": Action(
        describe_versions, f"{TEMPLATE} Versions MinVersion MaxVersion ResolveAlias=false {LISTING}"
    ),
    "DescribeLaunchTemplates": Action(
        describe_launch_templates, f"LaunchTemplateIds LaunchTemplateNames {LISTING}"
    ),
    "ModifyLaunchTemplate": Action(modify_launch_template, f"{TEMPLATE} DefaultVersion"),
}

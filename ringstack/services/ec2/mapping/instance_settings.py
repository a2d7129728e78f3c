"""An instance's IAM instance profile and metadata options.

They are in the instance's record, which no OpenStack API can change, under these keys:

- `association`: the association's `Uuid`, and the profile's `Id` and `Arn`.
- `metadata_options`: the options that were set.
- `has_ec2_id`: whether the guest has seen its EC2 ID as `instance-id` since its first boot.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from authd.accounts import members, numbers
from core.errors import Forbidden, Refused
from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.ec2.mapping import records
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import INSTANCE

# The supported values of each option. The first one is the default.
OPTIONS: Mapping[str, tuple[Any, ...]] = {
    "HttpTokens": ("optional", "required"),
    "HttpEndpoint": ("enabled", "disabled"),
    "HttpPutResponseHopLimit": tuple(range(1, 65)),
    "HttpProtocolIpv6": ("disabled",),
    "InstanceMetadataTags": ("disabled",),
}


def options_of(record: JsonObject) -> JsonObject:
    """Return an instance's `MetadataOptions`."""
    defaults = {name: values[0] for name, values in OPTIONS.items()}
    return {"State": "applied", **defaults, **record.get("metadata_options", {})}


def profile_of(record: JsonObject) -> JsonObject:
    """Return the `IamInstanceProfile` of an instance that has one."""
    return {name: record["association"][name] for name in ("Arn", "Id")}


def members_of(record: JsonObject) -> JsonObject:
    """Return the members of an `Instance` that this module manages."""
    profile = {"IamInstanceProfile": profile_of(record)} if "association" in record else {}
    return {"MetadataOptions": options_of(record), **profile}


async def launch(
    cloud: Cloud, server_id: str, profile: JsonObject | None, options: JsonObject | None
) -> None:
    """Configure a server in the transaction that creates it. Raises Refused."""
    await records.update(cloud, INSTANCE, server_id, has_ec2_id=True)
    if options:
        await set_options(cloud, server_id, options)
    if profile and any(profile.values()):
        await set_profile(cloud, server_id, profile)


async def set_options(cloud: Cloud, server_id: str, changes: Mapping[str, Any]) -> JsonObject:
    """Change some metadata options, and return all of them. Raises Refused."""
    for name, value in changes.items():
        if value not in OPTIONS.get(name, ()):
            text = f"The value '{value!s:.80}' of the metadata option {name} is not supported."
            raise Refused("InvalidParameterValue", text)
    options = (await records.get(cloud, INSTANCE, server_id)).get("metadata_options", {})
    merged = {**options, **changes}
    return options_of(await records.update(cloud, INSTANCE, server_id, metadata_options=merged))


async def set_profile(cloud: Cloud, server_id: str, profile: JsonObject | None) -> JsonObject:
    """Replace or remove an instance's profile, revoke its keys, and return its record.

    `profile` has the `Name` or the `Arn` of one of the project's instance profiles.

    Raises:
        Refused: The profile does not exist.
        Forbidden: The caller may not pass the profile's role.
    """
    association = None if profile is None else await new_association(cloud, profile)
    if "association" in await records.get(cloud, INSTANCE, server_id):
        async with cloud.service.database.write() as db:
            await members.invalidate_permissions(db, cloud.project_id, cloud.service.now_us())
    return await records.update(cloud, INSTANCE, server_id, association=association)


async def new_association(cloud: Cloud, profile: JsonObject) -> JsonObject:
    """Check that the caller may pass a profile, and return an association. See `set_profile`."""
    arn, name = profile.get("Arn") or "", profile.get("Name") or ""
    if arn and name:
        text = "The parameter iamInstanceProfile.name may not be used with iamInstanceProfile.arn"
        raise Refused("InvalidParameterCombination", text)
    lookup = (name or arn.rpartition("/")[2]).lower()
    async with cloud.service.database.read() as db:
        row = await rows.first_by(
            db, members.TABLE, project_id=cloud.project_id, kind=members.PROFILE, lookup=lookup
        )
        role = await members.role_of_profile(db, row["id"]) if row else None
        prefix = f"arn:aws:iam::{await numbers.get_number(db, cloud.project_id)}:instance-profile/"
    if row is None or arn not in {"", prefix + members.full_name(row)}:
        field, noun = ("arn", "ARN") if arn else ("name", "name")
        text = f"Value ({arn or name:.200}) for parameter iamInstanceProfile.{field} is invalid."
        raise Refused("InvalidParameterValue", f"{text} Invalid IAM Instance Profile {noun}")
    # An empty profile has no trust policy, and may get any role later.
    if not await cloud.may_pass_role(role or row):
        text = f"You are not authorized to perform iam:PassRole for the profile {row['name']}."
        raise Forbidden("UnauthorizedOperation", text)
    return {
        "Uuid": cloud.service.new_id(),
        "Id": row["id"],
        "Arn": prefix + members.full_name(row),
    }

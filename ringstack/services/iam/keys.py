"""IAM actions for access keys.

An access key is an EC2 credential of the identity service, scoped to the user's project.
"""

from __future__ import annotations

import base64
import re

from authd.accounts.members import USER, invalidate_permissions
from authd.credential import credentials
from authd.credential.access_keys import STATUS
from authd.credential.credentials import DecryptedCredential
from authd.read_model import MemberRow
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.timestamps import format_seconds
from ringstack.services.iam.entities import get_entity
from ringstack.services.iam.operation import Operation, list_operation, write_operation
from ringstack.services.iam.request import IamRequest, Result, invalid

KEYS_PER_USER_MAX = 2
ACCESS_KEY_ID = re.compile(r"[\w.-]{3,128}", re.ASCII)  # An operator may choose a short key.
STATUSES = re.compile("Active|Inactive")
ACTIVE = "Active"


async def _keys(request: IamRequest, user: MemberRow) -> list[DecryptedCredential]:
    """Return the user's EC2 credentials, decrypted."""
    return await credentials.list_for_user(
        request.db, request.identity_service.vault, user["id"], credentials.EC2
    )


def _render_key(user: MemberRow, row: DecryptedCredential) -> JsonObject:
    return {
        "UserName": user["name"],
        "AccessKeyId": credentials.parse_ec2_blob(row["blob"])["access"],
        "Status": row["extra"].get(STATUS, ACTIVE),
        "CreateDate": format_seconds(row["extra"].get(credentials.CREATED, 0)),
    }


async def _user(request: IamRequest) -> MemberRow:
    """Return the IAM user that the request names.

    Unlike in AWS, `UserName` is required and does not default to the caller. Raises the same errors
    as `get_entity`.
    """
    if "UserName" not in request.parameters:
        raise invalid(
            "Specify an IAM user. To create keys for your own user, run: openstack ec2 "
            "credentials create"
        )
    return await get_entity(request, USER)


async def create(request: IamRequest) -> Result:
    """Handle CreateAccessKey. This is the only response that contains the secret."""
    user = await _user(request)
    if len(await _keys(request, user)) >= KEYS_PER_USER_MAX:
        text = f"Cannot exceed quota for AccessKeysPerUser: {KEYS_PER_USER_MAX}"
        raise Refused("LimitExceeded", text)
    random = request.identity_service.env.random_bytes
    access = "AKIA" + base64.b32encode(random(10)).decode()
    secret = base64.b64encode(random(30)).decode()
    row = credentials.new_ec2_row(
        user["id"], request.project_id, {"access": access, "secret": secret}
    )
    row["extra"] = {STATUS: ACTIVE, credentials.CREATED: request.identity_service.now_us()}
    await credentials.create(request.db, request.identity_service.vault, row)
    return {"AccessKey": {**_render_key(user, row), "SecretAccessKey": secret}}


async def list_all(request: IamRequest) -> Result:
    """Handle ListAccessKeys."""
    user = await _user(request)
    all_keys = [_render_key(user, row) for row in await _keys(request, user)]
    page_keys, pagination = request.page().select(all_keys, lambda item: item["AccessKeyId"])
    return {"AccessKeyMetadata": page_keys, **pagination}


async def _get_key(request: IamRequest) -> DecryptedCredential:
    """Return the access key that the request names, or raise Refused (NoSuchEntity)."""
    user, access = await _user(request), request.text("AccessKeyId", ACCESS_KEY_ID)
    for row in await _keys(request, user):
        if credentials.parse_ec2_blob(row["blob"])["access"] == access:
            return row
    raise Refused("NoSuchEntity", f"The Access Key with id {access} cannot be found.")


async def update(request: IamRequest) -> Result:
    """Handle UpdateAccessKey, which activates or deactivates a key."""
    row, status = await _get_key(request), request.text("Status", STATUSES)
    extra = {**row["extra"], STATUS: status}
    await rows.update(request.db, credentials.TABLE, row["id"], {"extra": extra})
    await invalidate_permissions(request.db, request.project_id, request.identity_service.now_us())
    return None


async def delete(request: IamRequest) -> Result:
    """Handle DeleteAccessKey."""
    await credentials.delete(request.db, await _get_key(request), request.identity_service.now_us())
    return None


def operations() -> dict[str, Operation]:
    """Return this module's operations by action name."""
    return {
        "CreateAccessKey": write_operation(create, "UserName"),
        "ListAccessKeys": list_operation(list_all, "UserName"),
        "UpdateAccessKey": write_operation(update, "UserName", "AccessKeyId", "Status"),
        "DeleteAccessKey": write_operation(delete, "UserName", "AccessKeyId"),
    }

"""Access keys of users. They are EC2 credentials of the identity service, which sign for the user's project."""

from __future__ import annotations

import base64
import re
from typing import Any

import msgspec

from apid.iam.entities import get_entity
from apid.iam.operation import Operation, changing, listing
from apid.iam.request import IamRequest, Result, format_time, invalid
from authd.accounts.members import USER, changed
from authd.credential import credentials
from authd.credential.access_keys import STATUS
from core.errors import Refused
from core.sql import rows
from core.sql.rows import Row

OF_USER_MAX = 2
ACCESS = re.compile(r"\w{16,128}", re.ASCII)
STATUSES = re.compile("Active|Inactive")
ACTIVE = "Active"


async def _keys(asked: IamRequest, user: Row) -> list[Row]:
    """The credentials of a user, in clear."""
    return await credentials.of_user(asked.db, asked.authority.vault, user["id"], credentials.EC2)


def _shown(user: Row, row: Row) -> dict[str, Any]:
    return {
        "UserName": user["name"],
        "AccessKeyId": credentials.ec2_blob(row["blob"])["access"],
        "Status": row["extra"].get(STATUS, ACTIVE),
        "CreateDate": format_time(row["extra"].get("created_us", 0)),
    }


async def _user(asked: IamRequest) -> Row:
    """Whose keys are meant. Raises as `named`; at Amazon they would be the caller's own without a name."""
    if "UserName" not in asked.given:
        raise invalid("Name a user of IAM; your own keys: openstack ec2 credentials create")
    return await get_entity(asked, USER)


async def create(asked: IamRequest) -> Result:
    """CreateAccessKey: the only answer with the secret."""
    user = await _user(asked)
    if len(await _keys(asked, user)) >= OF_USER_MAX:
        text = f"Cannot exceed quota for AccessKeysPerUser: {OF_USER_MAX}"
        raise Refused("LimitExceeded", text)
    random = asked.authority.env.random_bytes
    access = "AKIA" + base64.b32encode(random(10)).decode()
    secret = base64.b64encode(random(30)).decode()
    row: Row = {
        "id": credentials.ec2_id(access),
        "user_id": user["id"],
        "project_id": asked.project_id,
        "type": credentials.EC2,
        "blob": msgspec.json.encode({"access": access, "secret": secret}).decode(),
        "extra": {STATUS: ACTIVE, "created_us": asked.authority.now_us()},
    }
    await credentials.create(asked.db, asked.authority.vault, row)
    return {"AccessKey": {**_shown(user, row), "SecretAccessKey": secret}}


async def list_all(asked: IamRequest) -> Result:
    """ListAccessKeys."""
    user = await _user(asked)
    several = [_shown(user, row) for row in await _keys(asked, user)]
    found, more = asked.page().of(several, "AccessKeyId")
    return {"AccessKeyMetadata": found, **more}


async def _wanted(asked: IamRequest) -> Row:
    """The key that a request names. Raises NoSuchEntity."""
    user, access = await _user(asked), asked.text("AccessKeyId", ACCESS)
    for row in await _keys(asked, user):
        if credentials.ec2_blob(row["blob"])["access"] == access:
            return row
    raise Refused("NoSuchEntity", f"The Access Key with id {access} cannot be found.")


async def update(asked: IamRequest) -> Result:
    """UpdateAccessKey: a key may rest."""
    row, status = await _wanted(asked), asked.text("Status", STATUSES)
    extra = {**row["extra"], STATUS: status}
    await rows.update(asked.db, credentials.TABLE, row["id"], {"extra": extra})
    await changed(asked.db, asked.project_id, asked.authority.now_us())
    return None


async def delete(asked: IamRequest) -> Result:
    """DeleteAccessKey."""
    await credentials.delete(asked.db, await _wanted(asked), asked.authority.now_us())
    return None


def operations() -> dict[str, Operation]:
    """By action."""
    return {
        "CreateAccessKey": changing(create, "UserName"),
        "ListAccessKeys": listing(list_all, "UserName"),
        "UpdateAccessKey": changing(update, "UserName", "AccessKeyId", "Status"),
        "DeleteAccessKey": changing(delete, "UserName", "AccessKeyId"),
    }

"""STS: who somebody is, and temporary keys.

A temporary key never lives longer than the key and the session that asked for it, and makes no further key but by assuming a role.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec

from apid.iam.names import SHORT_NAME, arn, arn_of
from apid.iam.operation import Operation, reading
from apid.iam.request import IamRequest, Result, format_time, invalid
from authd.accounts import members, numbers, sessions
from authd.accounts.sessions import IssuedSession
from core.api.query_protocol import QueryFault
from core.errors import Refused
from core.sql import rows
from core.sql.rows import Row
from proxy.access.decision import context_of
from proxy.access.identity_policy import may_assume
from proxy.access.policy import Policy, parse_identity, parse_trust
from proxy.access.principal import ACCOUNT_PREFIX, Principal
from proxy.caller import Holder, caller_of

SESSION_NAME = re.compile(r"[\w+=,.@-]{2,64}", re.ASCII)
EXTERNAL_ID = re.compile(r"[\w+=,.@:/-]{2,1224}", re.ASCII)
LEAST_S, SESSION_S, SESSION_MAX_S = 900, 43_200, 129_600
ROLE_S = 3600
CHAINED_MAX_S = 3600  # of a role that was assumed by another
POLICY_CHARS_MAX = 2048


def principal_of(asked: IamRequest) -> Principal:
    """The caller as policies know them."""
    holder = Holder(asked.holder.policies, asked.holder.role, asked.number)
    return caller_of(asked.holder.identity, holder).principal


def arn_of_caller(asked: IamRequest) -> str:
    """What GetCallerIdentity calls somebody."""
    name = principal_of(asked).user
    if asked.holder.role:
        return f"arn:aws:sts::{asked.number}:assumed-role/{name}"
    return f"arn:aws:iam::{asked.number}:user/{name}"


def _id_of_caller(asked: IamRequest) -> str:
    identity = asked.holder.identity
    if not asked.holder.role:
        return identity.user_id
    return f"{identity.user_id}:{identity.user_name.rpartition('/')[2]}"


async def caller(asked: IamRequest) -> Result:
    """GetCallerIdentity: everybody may ask."""
    return {
        "UserId": _id_of_caller(asked),
        "Account": asked.number,
        "Arn": arn_of_caller(asked),
    }


def _shown(made: IssuedSession) -> dict[str, Any]:
    return {
        "AccessKeyId": made.access,
        "SecretAccessKey": made.session.secret,
        "SessionToken": made.token,
        "Expiration": format_time(made.session.ends_us),
    }


async def session_token(asked: IamRequest) -> Result:
    """GetSessionToken: a temporary key with the rights of a lasting one."""
    if asked.holder.ends_us:
        raise QueryFault(
            "AccessDenied", "Cannot call GetSessionToken with session credentials", 403
        )
    seconds = asked.number_of("DurationSeconds", SESSION_S, LEAST_S, SESSION_MAX_S)
    made = sessions.make(asked.authority, asked.holder.identity.access_key, seconds)
    return {"Credentials": _shown(made)}


def _trust(role: Row) -> Policy:
    """Who may assume a role. Raises Refused when that cannot be read."""
    return parse_trust(role["trust"], msgspec.json.encode(role["trusted"]).decode())


async def assume_role(asked: IamRequest) -> Result:
    """AssumeRole: the rights of a role for a while, instead of one's own."""
    text = asked.long_text("RoleArn", 2048)
    name = asked.text("RoleSessionName", SESSION_NAME)
    role = await _role(asked, text)
    context = {**asked.context, "sts:rolesessionname": (name,)}
    if "ExternalId" in asked.given:
        context["sts:externalid"] = (asked.text("ExternalId", EXTERNAL_ID),)
    principal = principal_of(asked)
    context |= context_of(principal)
    owner = "" if role is None else ACCOUNT_PREFIX + role["project_id"]
    if role is None or not may_assume(principal, text, owner, _trust(role), context):
        message = f"User: {arn_of_caller(asked)} is not authorized to perform: sts:AssumeRole on resource: {text[:300]}"
        raise QueryFault("AccessDenied", message, 403)
    is_chained = bool(asked.holder.role)
    longest = min(role["session_max_s"], CHAINED_MAX_S) if is_chained else role["session_max_s"]
    seconds = asked.number_of("DurationSeconds", min(ROLE_S, longest), LEAST_S, longest)
    made = sessions.make(
        asked.authority,
        asked.holder.identity.access_key,
        seconds,
        ends_us=asked.holder.ends_us,
        role_id=role["id"],
        name=name,
        policy=_session_policy(asked),
    )
    account = await numbers.known(asked.db, role["project_id"])
    user = {
        "AssumedRoleId": f"{role['id']}:{name}",
        "Arn": f"arn:aws:sts::{account}:assumed-role/{role['name']}/{name}",
    }
    return {"Credentials": _shown(made), "AssumedRoleUser": user}


async def _role(asked: IamRequest, text: str) -> Row | None:
    """The role with an ARN, of whatever account. Raises QueryFault for what is no ARN of a role."""
    found = arn_of(text)
    if found is None or found.kind != "role" or SHORT_NAME.fullmatch(found.name) is None:
        raise invalid(f"{text[:300]} is invalid")
    project_id = await numbers.project_of(asked.db, found.account)
    wanted = {"project_id": project_id, "kind": members.ROLE, "lookup": found.name.lower()}
    for row in await rows.filter_by(asked.db, members.TABLE, **wanted):
        if arn(found.account, "role", row) == text:
            return row
    return None


def _session_policy(asked: IamRequest) -> str:
    """What the session may do at most. Raises QueryFault."""
    text = asked.long_text("Policy", POLICY_CHARS_MAX)
    if text:
        try:
            parse_identity(text)
        except Refused as error:
            raise QueryFault("MalformedPolicyDocument", error.message) from None
    return text


OPERATIONS: dict[str, Operation] = {
    "GetCallerIdentity": reading(caller),
    "GetSessionToken": reading(session_token, "DurationSeconds"),
    "AssumeRole": reading(
        assume_role, "RoleArn", "RoleSessionName", "DurationSeconds", "Policy", "ExternalId"
    ),
}

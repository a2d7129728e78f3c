"""STS actions: caller identity and temporary keys.

A temporary key never outlives the key and session that requested it. It can obtain another key only
by assuming a role.
"""

from __future__ import annotations

import re

import msgspec

from authd.accounts import members, numbers, sessions
from authd.accounts.sessions import IssuedSession
from authd.read_model import MemberRow
from core.api.query_protocol import QueryFault
from core.aws.caller import IamAttributes, caller_of
from core.aws.condition_values import principal_context
from core.aws.identity_policy import may_assume
from core.aws.policy import Policy, parse_identity, parse_trust
from core.aws.principal import ACCOUNT_PREFIX, Principal
from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from core.timestamps import format_seconds
from ringstack.services.iam.names import SHORT_NAME, arn, arn_of
from ringstack.services.iam.operation import Operation, read_operation
from ringstack.services.iam.request import IamRequest, Result, invalid

SESSION_NAME = re.compile(r"[\w+=,.@-]{2,64}", re.ASCII)
EXTERNAL_ID = re.compile(r"[\w+=,.@:/-]{2,1224}", re.ASCII)
SESSION_MIN_S, SESSION_S, SESSION_MAX_S = 900, 43_200, 129_600
ROLE_S = 3600
CHAINED_MAX_S = 3600  # Limit for a role assumed by another role.
POLICY_CHARS_MAX = 2048


def principal_of(request: IamRequest) -> Principal:
    """Return the caller as a policy principal."""
    holder = IamAttributes(request.signer.policies, request.signer.role, request.account_number)
    return caller_of(request.signer.identity, holder).principal


def arn_of_caller(request: IamRequest) -> str:
    """Return the caller's ARN as GetCallerIdentity reports it."""
    name = principal_of(request).user
    if request.signer.role:
        return f"arn:aws:sts::{request.account_number}:assumed-role/{name}"
    return f"arn:aws:iam::{request.account_number}:user/{name}"


def _id_of_caller(request: IamRequest) -> str:
    identity = request.signer.identity
    if not request.signer.role:
        return identity.user_id
    return f"{identity.user_id}:{identity.user_name.rpartition('/')[2]}"


async def get_caller_identity(request: IamRequest) -> Result:
    """Handle GetCallerIdentity, which needs no permission."""
    return {
        "UserId": _id_of_caller(request),
        "Account": request.account_number,
        "Arn": arn_of_caller(request),
    }


def _render_credentials(issued: IssuedSession) -> JsonObject:
    return {
        "AccessKeyId": issued.access,
        "SecretAccessKey": issued.session.secret,
        "SessionToken": issued.token,
        "Expiration": format_seconds(issued.session.ends_us),
    }


async def get_session_token(request: IamRequest) -> Result:
    """Handle GetSessionToken: issue a temporary key with a long-term key's rights."""
    if request.signer.ends_us:
        raise QueryFault(
            "AccessDenied", "Cannot call GetSessionToken with session credentials", 403
        )
    seconds = request.integer("DurationSeconds", SESSION_S, SESSION_MIN_S, SESSION_MAX_S)
    issued = sessions.issue_session(request.identity_service, request.signer, seconds)
    return {"Credentials": _render_credentials(issued)}


def _trust(role: MemberRow) -> Policy:
    """Parse a role's trust policy, or raise Refused if it is invalid."""
    return parse_trust(role["trust"], msgspec.json.encode(role["trusted"]).decode())


async def assume_role(request: IamRequest) -> Result:
    """Handle AssumeRole: issue a temporary key that has only the role's permissions."""
    text = request.long_text("RoleArn", 2048)
    name = request.text("RoleSessionName", SESSION_NAME)
    role = await _get_role(request, text)
    context = {**request.context, "sts:rolesessionname": (name,)}
    if "ExternalId" in request.parameters:
        context["sts:externalid"] = (request.text("ExternalId", EXTERNAL_ID),)
    principal = principal_of(request)
    context |= principal_context(principal)
    owner = "" if role is None else ACCOUNT_PREFIX + role["project_id"]
    if role is None or not may_assume(principal, text, owner, _trust(role), context):
        message = (
            f"User: {arn_of_caller(request)} is not authorized to perform: sts:AssumeRole on "
            f"resource: {text[:300]}"
        )
        raise QueryFault("AccessDenied", message, 403)
    is_chained = bool(request.signer.role)
    max_s = min(role["session_max_s"], CHAINED_MAX_S) if is_chained else role["session_max_s"]
    seconds = request.integer("DurationSeconds", min(ROLE_S, max_s), SESSION_MIN_S, max_s)
    issued = sessions.issue_session(
        request.identity_service,
        request.signer,
        seconds,
        role_id=role["id"],
        name=name,
        policy=_session_policy(request),
    )
    account = await numbers.get_number(request.db, role["project_id"])
    user = {
        "AssumedRoleId": f"{role['id']}:{name}",
        "Arn": f"arn:aws:sts::{account}:assumed-role/{role['name']}/{name}",
    }
    return {"Credentials": _render_credentials(issued), "AssumedRoleUser": user}


async def _get_role(request: IamRequest, text: str) -> MemberRow | None:
    """Return the role with the given ARN in any account, or None.

    Raises:
        QueryFault: `text` is not a role ARN.
    """
    parsed_arn = arn_of(text)
    if (
        parsed_arn is None
        or parsed_arn.kind != "role"
        or SHORT_NAME.fullmatch(parsed_arn.name) is None
    ):
        raise invalid(f"{text[:300]} is invalid")
    project_id = await numbers.get_project_id(request.db, parsed_arn.account)
    lookup = parsed_arn.name.lower()
    for row in await rows.filter_by(
        request.db, members.TABLE, project_id=project_id, kind=members.ROLE, lookup=lookup
    ):
        if arn(parsed_arn.account, "role", row) == text:
            return row
    return None


def _session_policy(request: IamRequest) -> str:
    """Return the session policy, which caps the session's permissions.

    Raises:
        QueryFault: The policy is invalid.
    """
    text = request.long_text("Policy", POLICY_CHARS_MAX)
    if text:
        try:
            parse_identity(text)
        except Refused as error:
            raise QueryFault("MalformedPolicyDocument", error.message) from None
    return text


OPERATIONS: dict[str, Operation] = {
    "GetCallerIdentity": read_operation(get_caller_identity),
    "GetSessionToken": read_operation(get_session_token, "DurationSeconds"),
    "AssumeRole": read_operation(
        assume_role, "RoleArn", "RoleSessionName", "DurationSeconds", "Policy", "ExternalId"
    ),
}

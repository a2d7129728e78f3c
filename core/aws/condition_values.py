"""The values of the condition keys that describe a request and its principal. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from datetime import UTC, datetime

from core.aws import policy
from core.aws.principal import Principal
from core.timestamps import SECOND_US

# A trusted proxy does not report the client's TLS version. docs/operations/https.md requires this
# minimum.
PROXIED_TLS_VERSION = "1.2"


def common_context(
    now_us: int,
    peer: str,
    *,
    is_secure: bool,
    tls_version: str,
    referer: str | None,
    user_agent: str | None,
) -> dict[str, tuple[str, ...]]:
    """Return the condition values common to all requests, by lower-case key."""
    values: dict[str, tuple[str, ...]] = {
        "aws:currenttime": (datetime.fromtimestamp(now_us / SECOND_US, UTC).isoformat(),),
        "aws:epochtime": (str(now_us // SECOND_US),),
        "aws:securetransport": ("true" if is_secure else "false",),
    }
    if is_secure:
        values["s3:tlsversion"] = (tls_version or PROXIED_TLS_VERSION,)
    if _is_address(peer):
        values["aws:sourceip"] = (peer,)
    if referer is not None:
        values["aws:referer"] = (referer,)
    if user_agent is not None:
        values["aws:useragent"] = (user_agent,)
    return values


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def principal_context(principal: Principal) -> dict[str, Sequence[str]]:
    """Return the condition values that describe a principal."""
    name = "" if principal.role else principal.user
    if principal.policies is not None:
        name = name.rpartition("/")[2]  # The path before the name belongs only in the ARN.
    return {
        "aws:principalarn": principal.arns,
        "aws:principalaccount": principal.accounts,
        "aws:username": (name,) if name else (),
        "aws:userid": (principal.user_id or policy.ANONYMOUS_USER_ID,),
    }

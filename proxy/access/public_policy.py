"""The test for a public bucket policy, which the public access block uses. Pure."""

from __future__ import annotations

import ipaddress

from core.aws import condition
from core.aws.condition import Condition
from core.aws.policy import ANONYMOUS_USER_ID, Policy

_FIXED_KEYS = frozenset(
    {
        "aws:principalaccount", "aws:principalarn", "aws:userid",
        "s3:x-amz-server-side-encryption-aws-kms-key-id",
    }
)  # fmt: skip
_FIXED_OPERATORS = frozenset(
    {"StringEquals", "StringEqualsIgnoreCase", "StringLike", "ArnEquals", "ArnLike"}
)


def is_public(policy: Policy) -> bool:
    """Return True if a policy allows access to `*` or to federated principals.

    A statement does not count if a condition limits it to narrow source IP ranges, or requires a
    fixed value for a key in `_FIXED_KEYS`, such as `aws:PrincipalAccount`.
    """
    return any(
        statement.allows
        and (statement.principals.wildcard or statement.principals.federated)
        and not any(map(_restricts_principals, statement.conditions))
        for statement in policy.statements
    )


def _restricts_principals(clause: Condition) -> bool:
    if clause.if_exists or clause.quantifier == "ForAllValues":
        return False  # The condition also holds when the request has no value.
    if clause.operator == "IpAddress":
        return clause.key == "aws:sourceip" and not any(map(_is_broad, clause.values))
    return (
        clause.key in _FIXED_KEYS
        and clause.operator in _FIXED_OPERATORS
        and all(map(condition.is_fixed, clause.values))
        and not (
            clause.key == "aws:userid"
            and any(value.widest == ANONYMOUS_USER_ID for value in clause.values)
        )
    )


def _is_broad(network: ipaddress.IPv4Network | ipaddress.IPv6Network) -> bool:
    """Return True if a network is wider than /8 (IPv4) or /32 (IPv6)."""
    return network.prefixlen < (8 if network.version == 4 else 32)

"""Evaluation of IAM identity policies and role trust policies. Pure.

Reference: IAM User Guide, "Policy evaluation logic", "Cross-account policy evaluation logic".
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from core.aws.actions import ASSUME_ROLE
from core.aws.pattern import Context
from core.aws.policy import Policy, check_cost, parse_identity
from core.aws.principal import Principal
from core.errors import Refused
from core.limits import KIB

# Limit for all of a principal's policies together, because every request evaluates them all.
CHARS_MAX = 128 * KIB


@lru_cache(maxsize=256)
def combine_policies(texts: tuple[str, ...]) -> Policy:
    """Parse a principal's policies and combine them into one.

    Raises:
        Refused: A policy is malformed, or the policies are too large or costly to evaluate.
    """
    if sum(map(len, texts)) > CHARS_MAX:
        raise Refused(
            "LimitExceeded", f"Policies may have at most {CHARS_MAX} characters in total."
        )
    policy = Policy(
        tuple(statement for text in texts for statement in parse_identity(text).statements)
    )
    check_cost(policy)
    return policy


class IdentityPolicyResult(NamedTuple):
    """The result of evaluating a principal's identity policies for one request.

    Attributes:
        permitted: Every group of policies allows the request.
        denying: Label of the statement that denies it, if any.
        reads_tags: The result depends on the object's tags.
    """

    permitted: bool
    denying: str = ""
    reads_tags: bool = False


def evaluate(
    principal: Principal, action: str, resource: str, context: Context
) -> IdentityPolicyResult:
    """Evaluate the identity policies of a principal that has some.

    Raises:
        Refused: A policy is malformed.
    """
    assert principal.policies is not None
    permitted, reads_tags = True, False
    for texts in principal.policies:
        policy = combine_policies(texts)
        reads_tags |= policy.reads_tags(action)
        denying = policy.denying(principal, action, resource, context)
        if denying is not None:
            return IdentityPolicyResult(
                permitted=False, denying=denying.label, reads_tags=reads_tags
            )
        allowing = policy.allowing(principal, action, resource, context, uses_account_grants=False)
        permitted &= allowing is not None
    return IdentityPolicyResult(permitted=permitted, reads_tags=reads_tags)


def trusts_service(trust_policy: Policy, service: str) -> bool:
    """Return True if a trust policy lets a service, such as `ec2.amazonaws.com`, assume a role.

    The policy must name the service. The principal `*` includes only accounts and their users.
    """
    if trust_policy.denying(Principal(service=service), ASSUME_ROLE, "*", {}) is not None:
        return False
    return any(
        statement.allows
        and service in statement.principals.services
        and statement.covers(ASSUME_ROLE, "*", {})
        for statement in trust_policy.statements
    )


def may_assume(
    principal: Principal, role: str, owner: str, trust_policy: Policy, context: Context
) -> bool:
    """Return True if a principal may assume the role with ARN `role`.

    `owner` is the role's account, and `trust_policy` is its trust policy. Within the same account,
    being named in the trust policy is sufficient. A principal trusted only through its account, or
    from another account, also needs its own permission. Users with a Keystone operator role have
    that permission.
    """
    permitted = principal.operator
    if principal.policies is not None:
        identity_result = evaluate(principal, ASSUME_ROLE, role, context)
        if identity_result.denying or (
            len(principal.policies) > 1 and not identity_result.permitted
        ):
            # A session with a session policy is limited to the actions that this policy allows.
            return False
        permitted = identity_result.permitted
    if trust_policy.denying(principal, ASSUME_ROLE, role, context) is not None:
        return False
    allowing = trust_policy.allowing(
        principal, ASSUME_ROLE, role, context, uses_account_grants=permitted
    )
    return allowing is not None and (permitted or principal.account == owner)

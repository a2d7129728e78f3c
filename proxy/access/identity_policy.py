"""What users and roles of IAM may do by their own policies, and who may assume a role. Pure.

Reference: IAM User Guide, "Policy evaluation logic", "Cross-account policy evaluation logic".
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from core.errors import Refused
from core.limits import KIB
from proxy.access.actions import ASSUME_ROLE
from proxy.access.pattern import Context
from proxy.access.policy import Policy, check_cost, parse_identity
from proxy.access.principal import Principal

CHARS_MAX = 128 * KIB  # of all policies that somebody has: each request asks all of them


@lru_cache(maxsize=256)
def joined(texts: tuple[str, ...]) -> Policy:
    """All policies of somebody as one. Raises Refused for one that cannot be read, and for more than a request can be held up by."""
    if sum(map(len, texts)) > CHARS_MAX:
        raise Refused("LimitExceeded", f"Policies may have {CHARS_MAX} characters together.")
    policy = Policy(tuple(one for text in texts for one in parse_identity(text).statements))
    check_cost(policy)
    return policy


class IdentityPolicyResult(NamedTuple):
    """What somebody's policies say of one request. `denying` names the statement that forbids it.

    `permitted`: every group of them allows it. `reads_tags`: the answer depends on the tags of the object.
    """

    permitted: bool
    denying: str = ""
    reads_tags: bool = False


def evaluate(
    principal: Principal, action: str, resource: str, context: Context
) -> IdentityPolicyResult:
    """Ask the policies of a principal who has some. Raises Refused for one that cannot be read."""
    assert principal.policies is not None
    permitted, reads_tags = True, False
    for texts in principal.policies:
        policy = joined(texts)
        reads_tags |= policy.reads_tags(action)
        denying = policy.denying(principal, action, resource, context)
        if denying is not None:
            return IdentityPolicyResult(
                permitted=False, denying=denying.label, reads_tags=reads_tags
            )
        allowing = policy.allowing(principal, action, resource, context, by_role=False)
        permitted &= allowing is not None
    return IdentityPolicyResult(permitted=permitted, reads_tags=reads_tags)


def may_assume(
    principal: Principal, role: str, owner: str, trusted: Policy, context: Context
) -> bool:
    """Whether somebody may assume the role with this ARN, of the account `owner`, by what `trusted`, its policy, says of whom it trusts.

    In their own account it is enough to be named there; who is only of an account that is named, or comes from another, also needs the
    permission of their own. People who work in their account with a role of the identity service have it.
    """
    permitted = principal.operator
    if principal.policies is not None:
        personal = evaluate(principal, ASSUME_ROLE, role, context)
        if personal.denying or (len(principal.policies) > 1 and not personal.permitted):
            return False  # a session with a policy of its own does nothing that this does not allow
        permitted = personal.permitted
    if trusted.denying(principal, ASSUME_ROLE, role, context) is not None:
        return False
    named = trusted.allowing(principal, ASSUME_ROLE, role, context, by_role=permitted)
    return named is not None and (permitted or principal.account == owner)

"""Authorization of requests and deliveries to queues and topics.

An explicit deny wins. Otherwise, a caller in the resource's project needs a Keystone role, an
identity policy or the resource policy to allow the action. A caller from another project needs
both its own permission and the resource policy.

Reference: IAM User Guide, "Policy evaluation logic" and "Cross-account policy evaluation logic".
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import lru_cache
from itertools import filterfalse
from types import MappingProxyType
from typing import NamedTuple

from core.api.query_protocol import QueryFault
from core.aws import identity_policy, policy
from core.aws.accounts import Accounts
from core.aws.condition import RESOURCE_TAG, tag_conditions
from core.aws.condition_values import principal_context
from core.aws.pattern import Context
from core.aws.principal import Principal
from core.aws.statement import Statement

POLICY = "Policy"
# The attribute with the IDs that the policy's user and role names had when it was submitted.
PRINCIPAL_IDS = "PolicyPrincipalIds"
_READ_PREFIXES = ("sqs:Get", "sqs:List", "sns:Get", "sns:List")
# A member of the project keeps these actions, so that a policy cannot lock out its own author.
_POLICY_ACTIONS = frozenset({"sqs:SetQueueAttributes", "sns:SetTopicAttributes"})
_NO_CONTEXT: Context = MappingProxyType({})
# A parsed policy can take thirty times the memory of its text, so few long ones are cached.
SHORT_POLICY_CHARS_MAX = 2048
_parse_short = lru_cache(maxsize=1024)(policy.parse_messaging)
_parse_long = lru_cache(maxsize=64)(policy.parse_messaging)


class Caller(NamedTuple):
    """An authenticated client.

    `context` returns the request's values for policy conditions. `issuer` is the value for
    `Subscription.issuer`.
    """

    project_id: str
    principal: Principal
    context: Callable[[], Context] = dict
    issuer: str = ""

    @property
    def account(self) -> str:
        """The twelve-digit account number of the caller's project."""
        return self.principal.number

    @property
    def arn(self) -> str:
        """The ARN of the caller's user or role."""
        return self.principal.arns[-1]

    @property
    def sender_id(self) -> str:
        """The `SenderId` of the caller's messages: a user ID, or `ROLE_ID:SESSION`."""
        principal = self.principal
        session = f":{principal.user.rpartition('/')[2]}" if principal.role else ""
        return principal.user_id + session


class Source(NamedTuple):
    """A bucket or topic on whose behalf a service, such as `sns.amazonaws.com`, delivers."""

    service: str
    arn: str
    project_id: str
    account: str


class Resource(NamedTuple):
    """A queue or a topic, with the attributes and tags of its record if it exists."""

    arn: str
    project_id: str
    attributes: Mapping[str, str] = {}
    tags: Mapping[str, str] = {}


def is_read_only(action: str) -> bool:
    """Return True if the role `reader` allows an action, in any API. It never shows a message."""
    return action.startswith(_READ_PREFIXES)


def is_allowed(
    caller: Caller, action: str, resource: Resource, context: Context = _NO_CONTEXT
) -> bool:
    """Return True if a caller may perform an action such as `sqs:SendMessage`.

    `context` has the action's own condition values, by lower-case key.
    """
    principal, is_owner = caller.principal, caller.project_id == resource.project_id
    resource_policy = _policy_of(resource)
    if principal.policies is None:
        permitted = principal.operator or (principal.reader and is_read_only(action))
        # The holder of a signed URL has no user ID, and no right to repair a policy.
        may_repair = is_owner and action in _POLICY_ACTIONS and bool(principal.user_id)
        if not permitted or resource_policy is None or may_repair:
            return permitted and is_owner
    context = {
        **caller.context(),
        **context,
        **principal_context(principal),
        **_resource_context(resource),
        "aws:principalisawsservice": ("false",),
    }
    if principal.policies is not None:
        result = identity_policy.evaluate(principal, action, resource.arn, context)
        permitted = result.permitted
        # A second group is a session policy or a key's scope, which no resource policy extends.
        if result.denying or not (permitted or (is_owner and len(principal.policies) == 1)):
            return False
    if resource_policy is None:
        return permitted and is_owner
    if resource_policy.denying(principal, action, resource.arn, context):
        return False
    return (permitted and is_owner) or bool(
        resource_policy.allowing(
            principal, action, resource.arn, context, uses_account_grants=permitted
        )
    )


def authorize(
    caller: Caller, action: str, resource: Resource, context: Context = _NO_CONTEXT
) -> None:
    """Raise `access_denied` unless `is_allowed` returns True."""
    if not is_allowed(caller, action, resource, context):
        raise access_denied(caller, action, resource.arn)


def access_denied(caller: Caller, action: str, arn: str) -> QueryFault:
    """Return the AccessDenied fault, which does not reveal whether the resource exists."""
    text = f"User: {caller.arn} is not authorized to perform: {action} on resource: {arn}"
    return QueryFault("AccessDenied", text, 403)


def may_deliver(source: Source, action: str, resource: Resource) -> bool:
    """Return True if a service may deliver to a queue or topic on behalf of `source`.

    Within a project, a delivery is allowed unless the resource policy denies it.
    """
    is_owner, resource_policy = source.project_id == resource.project_id, _policy_of(resource)
    if resource_policy is None:
        return is_owner
    principal, accounts = Principal(service=source.service), (source.project_id, source.account)
    context = {
        **_resource_context(resource),
        "aws:sourcearn": (source.arn,),
        "aws:sourceaccount": accounts,
        "aws:sourceowner": accounts,
        "aws:principalservicename": (source.service,),
        "aws:principalisawsservice": ("true",),
        "aws:securetransport": ("true",),
    }
    if resource_policy.denying(principal, action, resource.arn, context):
        return False
    if source.arn.startswith(policy.S3_ARN_PREFIX) and source.account != resource.arn.split(":")[4]:
        # Any project can create a bucket with the same name, and therefore with the same ARN.
        statements = filterfalse(_names_source_without_account, resource_policy.statements)
        resource_policy = policy.Policy(tuple(statements))
    return is_owner or bool(
        resource_policy.allowing(
            principal, action, resource.arn, context, uses_account_grants=False
        )
    )


async def policy_attributes(accounts: Accounts, text: str, service: str) -> dict[str, str]:
    """Validate the policy of a queue ("sqs") or topic ("sns"), and return the attributes to store.

    An empty `text` removes the policy.

    Raises:
        Refused: The policy is invalid or names an unknown principal (MalformedPolicy).
        Unavailable: The identity service cannot be reached.
    """
    if not text:
        return {POLICY: "", PRINCIPAL_IDS: ""}
    policy.check_messaging_keys(policy.parse_messaging(text, service))
    names = policy.principals_in(text)
    ids = await accounts.ids_of(names)
    policy.check_principals_exist(names, ids)
    return {POLICY: text, PRINCIPAL_IDS: json.dumps(policy.resolve_principal_ids(names, ids))}


def _names_source_without_account(statement: Statement) -> bool:
    keys = {clause.key for clause in statement.conditions}
    return "aws:sourcearn" in keys and keys.isdisjoint({"aws:sourceaccount", "aws:sourceowner"})


def _policy_of(resource: Resource) -> policy.Policy | None:
    if not (text := resource.attributes.get(POLICY)):
        return None
    service = resource.arn.split(":")[2]
    parse = _parse_short if len(text) <= SHORT_POLICY_CHARS_MAX else _parse_long
    return parse(text, service, resource.attributes.get(PRINCIPAL_IDS) or "{}")


def _resource_context(resource: Resource) -> Context:
    return {
        **tag_conditions(RESOURCE_TAG, resource.tags.items()),
        "aws:resourceaccount": (resource.project_id, resource.arn.split(":")[4]),
    }

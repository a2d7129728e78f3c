"""Strict parsing and evaluation of bucket, queue, topic, user and role policies. Pure.

An unsupported element is rejected by name on submission (`MalformedPolicy`), so every part of a
stored policy has a meaning.

Accounts are projects: `arn:aws:iam::<project id>:root` or `arn:aws:iam::<project id>:user/<name or
id>`. The twelve-digit IAM account number may replace the project ID. Users may use a grant to their
account only as far as their roles allow. A grant to a user or to `*` applies directly.

Reference: IAM User Guide, "Grammar of the IAM JSON policy language"; Amazon S3 User Guide, "Bucket
policies".
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from core.auth.identity_wire import PrincipalName
from core.aws import condition
from core.aws.actions import ALL_ACTIONS, BUCKET, OBJECT, ROLE, matching_actions
from core.aws.condition import Condition
from core.aws.pattern import ONE, Context, Template, can_extend_to_match, matches, parse_template
from core.aws.principal import Principal, PrincipalIds, project_of
from core.aws.statement import Principals, Statement
from core.errors import Refused
from core.limits import KIB

ATTRIBUTE = "s3:policy"
# The IDs that the policy's principal names resolved to on submission.
PRINCIPAL_IDS_ATTRIBUTE = "s3:policy-people"
POLICY_BYTES_MAX = 20 * KIB
# Limit for patterns with `?`. They are slow, and one request may evaluate all of them.
SINGLE_WILDCARDS_MAX = 20
VERSIONS = ("2008-10-17", "2012-10-17")
S3_ARN_PREFIX = "arn:aws:s3:::"
ANONYMOUS_USER_ID = "anonymous"  # The `aws:userid` of an anonymous caller.
_FIELDS = frozenset({"Version", "Id", "Statement"})
_STATEMENT_FIELDS = frozenset(
    {
        "Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction", "Resource",
        "NotResource", "Condition",
    }
)  # fmt: skip
_PRINCIPAL_TYPES = frozenset({"AWS", "CanonicalUser", "Service", "Federated"})
_PRINCIPAL_ARN = re.compile(r"arn:aws:iam::([\w.-]{1,64}):(root|(user|role)/(.+))\Z")
_ROLE_ARN = re.compile(r"arn:aws:iam::([0-9]{12}|\*):role/.+\Z", re.DOTALL)
_MESSAGING_ARN = re.compile(r"arn:(aws|\*):(sqs|sns):(\*|[^:]+:\*|[^:]+:[^:]+:.+)\Z")
_MESSAGING_KEYS = (*condition.MESSAGING_KEYS, condition.RESOURCE_TAG)
_ACCOUNT = re.compile(r"[\w.-]{1,64}\Z")
_CANONICAL_ID = re.compile(r"[0-9a-f]{64}\Z")


def malformed(message: str) -> Refused:
    """Return a MalformedPolicy error with the given message."""
    return Refused("MalformedPolicy", message)


class Policy(NamedTuple):
    """A parsed policy."""

    statements: tuple[Statement, ...]

    def denying(
        self, principal: Principal, action: str, resource: str, context: Context
    ) -> Statement | None:
        """Return the statement that denies the request, if any.

        An undecidable deny statement counts as a match.
        """
        for statement in self.statements:
            if statement.allows:
                continue
            principals = statement.principals
            if statement.not_principals:
                applies = not principals.exempts(principal)
            else:
                applies = principals.matches_identity(principal) or principals.matches_account(
                    principal
                )
            if applies and statement.covers(action, resource, context) is not False:
                return statement
        return None

    def allowing(
        self,
        principal: Principal,
        action: str,
        resource: str,
        context: Context,
        *,
        uses_account_grants: bool,
    ) -> Statement | None:
        """Return the statement that allows the request, if any.

        `uses_account_grants` means that the principal may use grants made to its account.
        """
        for statement in self.statements:
            principals = statement.principals
            if (
                statement.allows
                and (
                    principals.matches_identity(principal)
                    or (uses_account_grants and principals.matches_account(principal))
                )
                and statement.covers(action, resource, context)
            ):
                return statement
        return None

    def reads_tags(self, action: str) -> bool:
        """Return True if any statement needs the object's tags for this action."""
        return any(statement.reads_tags(action) for statement in self.statements)

    def allows_others(self, actions: Iterable[str], owner: str) -> bool:
        """Return True if any of `actions` may be allowed outside the owner's account."""
        action_set = frozenset(actions)
        return any(
            statement.allows
            and not action_set.isdisjoint(statement.actions)
            and statement.principals.includes_others(owner)
            for statement in self.statements
        )


# -- Parsing --------------------------------------------------------------------------------------


class _Subject(NamedTuple):
    """The resource that a policy is attached to: a bucket, an identity or a role.

    For a queue or a topic, `service` is "sqs" or "sns".
    `has_principal` and `has_resource` are False if statements must omit that element.
    `principal_ids` holds the IDs that principal names had when the policy was submitted. A user or
    role that is later created with the same name therefore does not match.
    """

    bucket: str = ""
    has_principal: bool = True
    has_resource: bool = True
    principal_ids: PrincipalIds = MappingProxyType({})
    service: str = ""


_IDENTITY = _Subject(has_principal=False)


@lru_cache(maxsize=256)
def parse(text: str, bucket: str, principal_ids_json: str = "{}") -> Policy:
    """Parse a bucket policy.

    `principal_ids_json` is the result of `resolve_principal_ids` as JSON.

    Raises:
        Refused: MalformedPolicy, with a message that names the problem.
    """
    return _parse(text, _Subject(bucket, principal_ids=json.loads(principal_ids_json)))


@lru_cache(maxsize=1024)
def parse_identity(text: str) -> Policy:
    """Parse the identity policy of a user, group or role.

    Raises:
        Refused: The policy is invalid (MalformedPolicy).
    """
    return _parse(text, _IDENTITY)


@lru_cache(maxsize=256)
def parse_trust(text: str, principal_ids_json: str = "{}") -> Policy:
    """Parse a role's trust policy, with `principal_ids_json` as for `parse`.

    Raises:
        Refused: The policy is invalid (MalformedPolicy).
    """
    return _parse(text, _Subject(has_resource=False, principal_ids=json.loads(principal_ids_json)))


def parse_messaging(text: str, service: str, principal_ids_json: str = "{}") -> Policy:
    """Parse the policy of a queue ("sqs") or a topic ("sns"). See `parse`."""
    return _parse(text, _Subject(service=service, principal_ids=json.loads(principal_ids_json)))


def _parse(text: str, subject: _Subject) -> Policy:
    if len(text.encode("utf-8", "replace")) > POLICY_BYTES_MAX:
        raise malformed("Policy exceeds the maximum allowed document size.")
    document = _parse_json(text)
    _check_fields(document, _FIELDS)
    version = document.get("Version", VERSIONS[0])
    if version not in VERSIONS:
        raise malformed(f"The policy must contain a valid version string: {_excerpt(version)}")
    if not isinstance(document.get("Id", ""), str):
        raise malformed("Id must be a string.")
    element = document.get("Statement")
    statements = element if isinstance(element, list) else [element]
    if not element:
        raise malformed("Missing required field Statement")
    variables = version == VERSIONS[1]
    policy = Policy(
        tuple(
            _parse_statement(raw_statement, number, subject, variables=variables)
            for number, raw_statement in enumerate(statements, 1)
        )
    )
    check_cost(policy)
    return policy


def _parse_json(text: str) -> dict[str, Any]:
    try:
        msgspec.json.decode(text)  # This is the stricter of the two parsers.
        document = json.loads(text, object_pairs_hook=_reject_duplicate_keys)
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise malformed("Policies must be valid JSON and the first byte must be '{'")
    return document


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object and reject duplicate names, which could be read two ways."""
    result = dict(pairs)
    if len(result) < len(pairs):
        names = [name for name, _ in pairs]
        duplicate = next(name for name in names if names.count(name) > 1)
        raise malformed(f"Duplicate field {_excerpt(duplicate)}")
    return result


def _excerpt(value: Any) -> str:
    """Truncate a policy value for use in an error message."""
    return str(value)[:200]


def _check_fields(document: Mapping[str, Any], allowed_fields: frozenset[str]) -> None:
    for name in document:
        if name not in allowed_fields:
            raise malformed(f"Unknown field {_excerpt(name)}")


def _parse_statement(
    raw_statement: Any, number: int, subject: _Subject, *, variables: bool
) -> Statement:
    if not isinstance(raw_statement, dict):
        raise malformed("Statement must be an object or a list of objects.")
    _check_fields(raw_statement, _STATEMENT_FIELDS)
    name = raw_statement.get("Sid", "")
    if not isinstance(name, str):
        raise malformed("Sid must be a string.")
    effect = raw_statement.get("Effect")
    if effect not in ("Allow", "Deny"):
        raise malformed(
            f"Invalid effect: {_excerpt(effect)}"
            if "Effect" in raw_statement
            else "Missing required field Effect"
        )
    principals, not_principals = _element_or_negation(
        raw_statement, "Principal", "*" if not subject.has_principal else None
    )
    if not_principals and effect == "Allow":
        raise malformed("Allow with NotPrincipal is not allowed.")
    action_names, not_actions = _element_or_negation(raw_statement, "Action")
    resources, not_resources = _element_or_negation(
        raw_statement, "Resource", "*" if not subject.has_resource else None
    )
    patterns, arn_patterns = _parse_resources(resources, subject, variables=variables)
    resource_types = (
        {BUCKET, OBJECT} if not_resources and subject.bucket else _resource_types(patterns, subject)
    )
    actions = _parse_actions(
        _string_list(action_names, "Action"), resource_types, negated=not_actions
    )
    if subject.service:  # A set of all actions would take 8 KiB in each statement.
        actions = frozenset(name for name in actions if ALL_ACTIONS[name] == subject.service)
    statement = Statement(
        f'statement {number} ("{name}")' if name else f"statement {number}",
        effect == "Allow",
        _parse_principals(principals, subject.principal_ids),
        not_principals,
        actions,
        patterns,
        not_resources,
        _parse_conditions(raw_statement.get("Condition", {}), variables=variables),
        arn_resources=arn_patterns,
    )
    uses_tags = any(key.startswith(condition.OBJECT_TAG) for key in statement.condition_keys())
    return statement._replace(uses_object_tags=uses_tags)


def _element_or_negation(
    raw_statement: Mapping[str, Any], name: str, implied: str | None = None
) -> tuple[Any, bool]:
    """Return the value of an element such as `Action` or `NotAction`, and True for the latter.

    If `implied` is given, the statement must have neither form, and `implied` is the value.
    """
    opposite = "Not" + name
    if implied is not None:
        if name in raw_statement or opposite in raw_statement:
            raise malformed(f"Policy document should not specify a {name.lower()}.")
        return implied, False
    if name in raw_statement and opposite in raw_statement:
        raise malformed(f"Statement cannot have both {name} and {opposite}")
    if name not in raw_statement and opposite not in raw_statement:
        raise malformed(f"Missing required field {name}")
    return (
        (raw_statement[opposite], True)
        if opposite in raw_statement
        else (raw_statement[name], False)
    )


def _string_list(value: Any, name: str) -> list[str]:
    values = value if isinstance(value, list) else [value]
    if not values or not all(isinstance(item, str) and item for item in values):
        raise malformed(f"Policy has invalid {name.lower()}")
    return values


def _parse_principals(value: Any, resolved_names: PrincipalIds) -> Principals:
    if value == "*":
        return Principals(wildcard=True)
    if not isinstance(value, dict) or not value:
        raise malformed(f"Invalid principal in policy: {_excerpt(value)}")
    accounts, canonical_ids = set(), set()
    by_kind: dict[str, set[tuple[str, str]]] = {"user": set(), "role": set()}
    wildcard = False
    for kind, entries in value.items():
        if kind not in _PRINCIPAL_TYPES:
            raise malformed(f"Invalid principal in policy: {_excerpt(kind)}")
        for text in _string_list(entries, "Principal"):
            if text != "*" and ("*" in text or "?" in text):
                raise malformed(f"Invalid principal in policy: {_excerpt(text)}")
            match = _PRINCIPAL_ARN.match(text)
            if kind == "CanonicalUser" and _CANONICAL_ID.match(text):
                canonical_ids.add(text)
            elif kind == "AWS" and text == "*":
                wildcard = True
            elif kind == "AWS" and match is not None and match[3] is not None:
                names = resolved_names.get(text, (match[4],))
                by_kind[match[3]].update((project_of(match[1]), name) for name in names)
            elif kind == "AWS" and (match is not None or _ACCOUNT.match(text)):
                accounts.add(project_of(text if match is None else match[1]))
            elif kind in {"AWS", "CanonicalUser"} or text == "*":
                raise malformed(f"Invalid principal in policy: {_excerpt(text)}")
    return Principals(
        wildcard,
        frozenset(accounts),
        frozenset(by_kind["user"]),
        frozenset(canonical_ids),
        frozenset(_string_list(value["Service"], "Principal") if "Service" in value else ()),
        "Federated" in value,
        frozenset(by_kind["role"]),
    )


def principals_in(text: str) -> tuple[PrincipalName, ...]:
    """Return the principals named in `Principal` or `NotPrincipal`, except `*`.

    The policy must already have been validated.
    """
    element_value = json.loads(text)["Statement"]
    unique_names = dict.fromkeys(
        principal_text
        for statement in (element_value if isinstance(element_value, list) else [element_value])
        for element in (statement.get("Principal"), statement.get("NotPrincipal"))
        if isinstance(element, dict) and "AWS" in element
        for principal_text in _string_list(element["AWS"], "Principal")
        if principal_text != "*"
    )
    return tuple(map(_name_of, unique_names))


def _name_of(text: str) -> PrincipalName:
    match = _PRINCIPAL_ARN.match(text)
    if match is None:
        return PrincipalName(text, project_of(text))
    return PrincipalName(text, project_of(match[1]), match[3] or "", match[4] or "")


def check_principals_exist(principal_names: Iterable[PrincipalName], ids: PrincipalIds) -> None:
    """Reject a policy that names an unknown principal.

    A deny for that principal would have no effect.

    Raises:
        Refused: A principal does not exist (MalformedPolicy).
    """
    for principal_name in principal_names:
        if principal_name.text not in ids:
            raise malformed(f"Invalid principal in policy: {_excerpt(principal_name.text)}")


def resolve_principal_ids(
    principal_names: Iterable[PrincipalName], ids: PrincipalIds
) -> dict[str, Sequence[str]]:
    """Return the IDs of principals that a policy names by name, to store with it."""
    return {
        principal_name.text: ids[principal_name.text]
        for principal_name in principal_names
        if principal_name.kind and principal_name.name not in ids[principal_name.text]
    }


def _parse_resources(
    element: Any, subject: _Subject, *, variables: bool
) -> tuple[tuple[Template, ...], tuple[Template, ...]]:
    """Return the patterns for S3 actions, and the patterns for STS, SQS and SNS actions.

    They are separate because `arn:aws:s3:::*` becomes `*`, which must not match a role or queue.
    """
    patterns, arn_patterns = [], []
    for text in _string_list(element, "Resource"):
        pattern = _parse_resource(text, subject, variables=variables)
        is_whole_arn = _ROLE_ARN.match(text) or _MESSAGING_ARN.match(text)
        if is_whole_arn or text == "*":
            arn_patterns.append(pattern)
        if not is_whole_arn:
            patterns.append(pattern)
    return tuple(patterns), tuple(arn_patterns)


def _parse_resource(text: str, subject: _Subject, *, variables: bool) -> Template:
    """Parse a resource pattern that follows `arn:aws:s3:::`.

    It must be able to match the bucket or its objects. Identity policies may also name a role, a
    queue or a topic by its whole ARN.
    """
    path = text if subject.service else text.removeprefix(S3_ARN_PREFIX)
    is_arn = not subject.bucket and (_ROLE_ARN.match(text) or _MESSAGING_ARN.match(text))
    if path == text and text != "*" and not is_arn:
        raise malformed(f"Policy has invalid resource: {_excerpt(text)}")
    try:
        pattern = parse_template(path, wild=True, variables=variables)
    except ValueError:
        raise malformed(f"Policy has invalid resource: {_excerpt(text)}") from None
    _check_variables(pattern)
    if not _resource_types([pattern], subject):
        raise malformed(f"Policy has invalid resource: {_excerpt(text)}")
    return pattern


def _resource_types(patterns: Sequence[Template], subject: _Subject) -> set[str]:
    """Return the resource types (service, bucket, object, role) that the patterns can match.

    The result is always every type for an identity policy, and only ROLE for a trust policy.
    """
    bucket = subject.bucket
    if subject.service:
        return {subject.service}
    if not bucket:
        return set(ALL_ACTIONS.values()) if subject.has_resource else {ROLE}
    tests: dict[str, Callable[[str], bool]] = {
        BUCKET: lambda pattern: matches(pattern, bucket),
        OBJECT: lambda pattern: can_extend_to_match(pattern, bucket + "/"),
    }
    return {
        kind for kind, test in tests.items() if any(test(pattern.widest) for pattern in patterns)
    }


def _parse_actions(
    names: Sequence[str], resource_types: set[str], *, negated: bool
) -> frozenset[str]:
    matched_actions: frozenset[str] = frozenset()
    for name in names:
        matching = matching_actions(name)
        if not matching:
            raise malformed(f"Policy has invalid action: {_excerpt(name)}")
        if not (negated or any(ALL_ACTIONS[action] in resource_types for action in matching)):
            text = f"Action does not apply to any resource(s) in statement: {_excerpt(name)}"
            raise malformed(text)
        matched_actions |= matching
    return frozenset(ALL_ACTIONS) - matched_actions if negated else matched_actions


def _parse_conditions(element: Any, *, variables: bool) -> tuple[Condition, ...]:
    if not isinstance(element, dict):
        raise malformed("Condition must be an object.")
    result = []
    for name, keys in element.items():
        if not isinstance(keys, dict):
            raise malformed(f"Invalid Condition type: {_excerpt(name)}")
        for key, value in keys.items():
            lower = key.lower()
            if not condition.is_key(lower):
                raise malformed(f"Policy has an invalid condition key: {_excerpt(key)}")
            texts = [_scalar(item, key) for item in (value if isinstance(value, list) else [value])]
            try:
                clause = condition.parse_condition(name, lower, texts, variables=variables)
            except KeyError:
                raise malformed(f"Invalid Condition type: {_excerpt(name)}") from None
            except ValueError:
                text = f"Invalid value for {_excerpt(name)} of {_excerpt(key)}"
                raise malformed(text) from None
            if not texts:
                raise malformed(f"Condition without a value: {_excerpt(key)}")
            for pattern in clause.values:
                _check_variables(pattern)
            result.append(clause)
    return tuple(result)


def _check_variables(pattern: Any) -> None:
    for variable in pattern.variables if isinstance(pattern, Template) else ():
        if not condition.is_key(variable.key):
            raise malformed(f"Policy has an invalid variable: {_excerpt(variable.key)}")


def _scalar(value: Any, key: str) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | float):
        return str(value)
    raise malformed(f"Invalid value of {_excerpt(key)}")


def check_bucket_keys(policy: Policy) -> None:
    """Reject a bucket policy that uses `sts:*`, `s3:LocationConstraint` or messaging keys.

    Requests to an existing bucket never have these keys. Only newly submitted policies are checked,
    so stored policies still parse.

    Raises:
        Refused: The policy uses such a key (MalformedPolicy).
    """
    _reject_keys(policy, ("sts:", "s3:locationconstraint", *_MESSAGING_KEYS))


def check_trust_keys(policy: Policy) -> None:
    """Reject condition keys that AssumeRole has no value for. See `check_bucket_keys`."""
    _reject_keys(policy, ("s3:", *_MESSAGING_KEYS))


def check_messaging_keys(policy: Policy) -> None:
    """Reject condition keys that no request to a queue or topic has. See `check_bucket_keys`."""
    _reject_keys(policy, ("s3:", "sts:"))


def _reject_keys(policy: Policy, prefixes: tuple[str, ...]) -> None:
    for statement in policy.statements:
        for key in statement.condition_keys():
            if key.startswith(prefixes):
                raise malformed(f"Policy has an invalid condition key: {_excerpt(key)}")


def check_cost(policy: Policy) -> None:
    """Reject a policy that is too costly to evaluate for each request.

    Raises:
        Refused: It has too many patterns with `?` (MalformedPolicy).
    """
    patterns = [
        pattern
        for statement in policy.statements
        for pattern in (
            *statement.resources,
            *statement.arn_resources,
            *(value for clause in statement.conditions for value in clause.values),
        )
        if isinstance(pattern, Template) and ONE in pattern.widest
    ]
    if len(patterns) > SINGLE_WILDCARDS_MAX:
        text = f"There cannot be more than {SINGLE_WILDCARDS_MAX} patterns with '?'."
        raise malformed(text)

"""Policies of buckets, of users and of roles: read strictly, then asked whether a statement is about a request. Pure.

What cannot be read is refused by name when it is given (`MalformedPolicy`), so a stored policy has no part without a meaning.
Accounts are projects: `arn:aws:iam::<project id>:root`, `arn:aws:iam::<project id>:user/<name or id>`, where the twelve digits of IAM
do as well. A grant to an account is used by
its people as far as their roles go; a grant to a user, or to everybody, is theirs.
Reference: IAM User Guide, "Grammar of the IAM JSON policy language"; Amazon S3 User Guide, "Bucket policies".
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from core.auth.identity_wire import PrincipalName
from core.errors import Refused
from core.limits import KIB
from proxy.access import condition
from proxy.access.actions import BUCKET, NAMED, OBJECT, ROLE, SERVICE, actions_like
from proxy.access.condition import Condition
from proxy.access.pattern import ONE, Context, Template, continues, matches, template
from proxy.access.principal import People, Principal, project_of
from proxy.access.statement import Principals, Statement

ATTRIBUTE = "s3:policy"
PEOPLE_ATTRIBUTE = "s3:policy-people"  # who its names meant when it was given
POLICY_BYTES_MAX = 20 * KIB
SINGLE_WILDCARDS_MAX = 20  # patterns with `?`: the slow ones, and a request may meet all of them
VERSIONS = ("2008-10-17", "2012-10-17")
ARN_OF_BUCKETS = "arn:aws:s3:::"
_FIXED_KEYS = frozenset(
    {
        "aws:principalaccount", "aws:principalarn", "aws:userid", "s3:x-amz-server-side-encryption-aws-kms-key-id",
    }
)  # fmt: skip
NOBODY = "anonymous"  # the `aws:userid` of who has none
_FIXED_OPERATORS = frozenset(
    {"StringEquals", "StringEqualsIgnoreCase", "StringLike", "ArnEquals", "ArnLike"}
)
_FIELDS = frozenset({"Version", "Id", "Statement"})
_STATEMENT_FIELDS = frozenset(
    {
        "Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction", "Resource", "NotResource", "Condition",
    }
)  # fmt: skip
_PRINCIPAL_TYPES = frozenset({"AWS", "CanonicalUser", "Service", "Federated"})
_PRINCIPAL_ARN = re.compile(r"arn:aws:iam::([\w.-]{1,64}):(root|(user|role)/(.+))\Z")
_ROLE_ARN = re.compile(r"arn:aws:iam::([0-9]{12}|\*):role/.+\Z", re.DOTALL)
_ACCOUNT = re.compile(r"[\w.-]{1,64}\Z")
_CANONICAL_ID = re.compile(r"[0-9a-f]{64}\Z")


def malformed(message: str) -> Refused:
    """The error of a policy that cannot be read."""
    return Refused("MalformedPolicy", message)


class Policy(NamedTuple):
    """A policy as it was read."""

    statements: tuple[Statement, ...]

    def denying(
        self, principal: Principal, action: str, resource: str, context: Context
    ) -> Statement | None:
        """The statement that forbids it, if any; one that cannot be decided does."""
        for statement in self.statements:
            if statement.allows:
                continue
            who = statement.principals
            if statement.but_principals:
                meant = not who.spare(principal)
            else:
                meant = who.name_person(principal) or who.name_account(principal)
            if meant and statement.covers(action, resource, context) is not False:
                return statement
        return None

    def allowing(
        self,
        principal: Principal,
        action: str,
        resource: str,
        context: Context,
        *,
        by_role: bool,
    ) -> Statement | None:
        """The statement that allows it, if any. `by_role`: what is given to the account is theirs to use."""
        for statement in self.statements:
            who = statement.principals
            if (
                statement.allows
                and (who.name_person(principal) or (by_role and who.name_account(principal)))
                and statement.covers(action, resource, context)
            ):
                return statement
        return None

    def reads_tags(self, action: str) -> bool:
        """Whether any statement needs to know the object's tags for this action."""
        return any(statement.reads_tags(action) for statement in self.statements)

    def allows_others(self, actions: Iterable[str], owner: str) -> bool:
        """Whether it may let anybody outside of the owner's account do any of this."""
        wanted = frozenset(actions)
        return any(
            statement.allows
            and not wanted.isdisjoint(statement.actions)
            and statement.principals.name_others(owner)
            for statement in self.statements
        )


# -- public policies -----------------------------------------------------------------------------


def is_public(policy: Policy) -> bool:
    """Whether it gives anybody access who is not named, by a fixed value of one of the documented keys."""
    return any(
        statement.allows
        and (statement.principals.everybody or statement.principals.federated)
        and not any(map(_narrows, statement.conditions))
        for statement in policy.statements
    )


def _narrows(one: Condition) -> bool:
    if one.lenient or one.quantifier == "ForAllValues":
        return False  # it holds as well when the request says nothing
    if one.operator == "IpAddress":
        return one.key == "aws:sourceip" and not any(map(_is_broad, one.values))
    return (
        one.key in _FIXED_KEYS
        and one.operator in _FIXED_OPERATORS
        and all(map(condition.is_fixed, one.values))
        and not (one.key == "aws:userid" and any(value.widest == NOBODY for value in one.values))
    )


def _is_broad(network: ipaddress.IPv4Network | ipaddress.IPv6Network) -> bool:
    """Broader than /8 of IPv4 or /32 of IPv6."""
    return network.prefixlen < (8 if network.version == 4 else 32)


# -- reading -------------------------------------------------------------------------------------


class _Subject(NamedTuple):
    """What a policy belongs to, which leaves out what follows from that: a bucket, a person, or a role that others may assume.

    `people`: whom it names by other words than their ids; who was given such a name later is not meant.
    """

    bucket: str = ""
    has_principal: bool = True
    has_resource: bool = True
    people: People = MappingProxyType({})


_PERSON = _Subject(has_principal=False)


@lru_cache(maxsize=256)
def parse(text: str, bucket: str, people: str = "{}") -> Policy:
    """Read the policy of a bucket; `people` as `people_of` found them, in JSON. Raises Refused("MalformedPolicy") with a message that names what is wrong."""
    return _parse(text, _Subject(bucket, people=json.loads(people)))


@lru_cache(maxsize=1024)
def parse_identity(text: str) -> Policy:
    """Read a policy of a user, group or role, which says what they may do. Raises Refused("MalformedPolicy")."""
    return _parse(text, _PERSON)


@lru_cache(maxsize=256)
def parse_trust(text: str, people: str = "{}") -> Policy:
    """Read who may assume a role; `people` as for `parse`. Raises Refused("MalformedPolicy")."""
    return _parse(text, _Subject(has_resource=False, people=json.loads(people)))


def _parse(text: str, subject: _Subject) -> Policy:
    if len(text.encode("utf-8", "replace")) > POLICY_BYTES_MAX:
        raise malformed("Policy exceeds the maximum allowed document size.")
    document = _json(text)
    _check_fields(document, _FIELDS)
    version = document.get("Version", VERSIONS[0])
    if version not in VERSIONS:
        raise malformed(f"The policy must contain a valid version string: {_shown(version)}")
    if not isinstance(document.get("Id", ""), str):
        raise malformed("Id must be a string.")
    given = document.get("Statement")
    statements = given if isinstance(given, list) else [given]
    if not given:
        raise malformed("Missing required field Statement")
    variables = version == VERSIONS[1]
    policy = Policy(
        tuple(
            _statement(one, number, subject, variables=variables)
            for number, one in enumerate(statements, 1)
        )
    )
    check_cost(policy)
    return policy


def _json(text: str) -> dict[str, Any]:
    try:
        msgspec.json.decode(text)  # the stricter of both
        document = json.loads(text, object_pairs_hook=_unique)
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise malformed("Policies must be valid JSON and the first byte must be '{'")
    return document


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """An object whose names say one thing each: people and programs must read the same policy."""
    result = dict(pairs)
    if len(result) < len(pairs):
        names = [name for name, _ in pairs]
        twice = next(name for name in names if names.count(name) > 1)
        raise malformed(f"Duplicate field {_shown(twice)}")
    return result


def _shown(value: Any) -> str:
    """A part of the policy in a message."""
    return str(value)[:200]


def _check_fields(document: Mapping[str, Any], known: frozenset[str]) -> None:
    for name in document:
        if name not in known:
            raise malformed(f"Unknown field {_shown(name)}")


def _statement(given: Any, number: int, subject: _Subject, *, variables: bool) -> Statement:
    if not isinstance(given, dict):
        raise malformed("Statement must be an object or a list of objects.")
    _check_fields(given, _STATEMENT_FIELDS)
    name = given.get("Sid", "")
    if not isinstance(name, str):
        raise malformed("Sid must be a string.")
    effect = given.get("Effect")
    if effect not in ("Allow", "Deny"):
        raise malformed(
            f"Invalid effect: {_shown(effect)}"
            if "Effect" in given
            else "Missing required field Effect"
        )
    principals, but_principals = _one_of(
        given, "Principal", "*" if not subject.has_principal else None
    )
    if but_principals and effect == "Allow":
        raise malformed("Allow with NotPrincipal is not allowed.")
    named, but_actions = _one_of(given, "Action")
    resources, but_resources = _one_of(given, "Resource", "*" if not subject.has_resource else None)
    patterns = tuple(
        _resource(one, subject, variables=variables) for one in _texts(resources, "Resource")
    )
    kinds = {BUCKET, OBJECT} if but_resources and subject.bucket else _kinds(patterns, subject)
    statement = Statement(
        f'statement {number} ("{name}")' if name else f"statement {number}",
        effect == "Allow",
        _principals(principals, subject.people),
        but_principals,
        _actions(_texts(named, "Action"), kinds, but=but_actions),
        patterns,
        but_resources,
        _conditions(given.get("Condition", {}), variables=variables),
    )
    uses_tags = any(key.startswith(condition.OBJECT_TAG) for key in statement.condition_keys())
    return statement._replace(uses_object_tags=uses_tags)


def _one_of(given: Mapping[str, Any], name: str, implied: str | None = None) -> tuple[Any, bool]:
    """The value of an element or of its opposite, and whether it was that. `implied`: what it always is, without being said."""
    opposite = "Not" + name
    if implied is not None:
        if name in given or opposite in given:
            raise malformed(f"Policy document should not specify a {name.lower()}.")
        return implied, False
    if name in given and opposite in given:
        raise malformed(f"Statement cannot have both {name} and {opposite}")
    if name not in given and opposite not in given:
        raise malformed(f"Missing required field {name}")
    return (given[opposite], True) if opposite in given else (given[name], False)


def _texts(value: Any, name: str) -> list[str]:
    values = value if isinstance(value, list) else [value]
    if not values or not all(isinstance(one, str) and one for one in values):
        raise malformed(f"Policy has invalid {name.lower()}")
    return values


def _principals(value: Any, who: People) -> Principals:
    if value == "*":
        return Principals(everybody=True)
    if not isinstance(value, dict) or not value:
        raise malformed(f"Invalid principal in policy: {_shown(value)}")
    accounts, canonical_ids = set(), set()
    people: dict[str, set[tuple[str, str]]] = {"user": set(), "role": set()}
    everybody = False
    for kind, given in value.items():
        if kind not in _PRINCIPAL_TYPES:
            raise malformed(f"Invalid principal in policy: {_shown(kind)}")
        for text in _texts(given, "Principal"):
            if text != "*" and ("*" in text or "?" in text):
                raise malformed(f"Invalid principal in policy: {_shown(text)}")
            found = _PRINCIPAL_ARN.match(text)
            if kind == "CanonicalUser" and _CANONICAL_ID.match(text):
                canonical_ids.add(text)
            elif kind == "AWS" and text == "*":
                everybody = True
            elif kind == "AWS" and found is not None and found[3] is not None:
                names = who.get(text, (found[4],))
                people[found[3]].update((project_of(found[1]), name) for name in names)
            elif kind == "AWS" and (found is not None or _ACCOUNT.match(text)):
                accounts.add(project_of(text if found is None else found[1]))
            elif kind in {"AWS", "CanonicalUser"} or text == "*":
                raise malformed(f"Invalid principal in policy: {_shown(text)}")
    return Principals(
        everybody,
        frozenset(accounts),
        frozenset(people["user"]),
        frozenset(canonical_ids),
        "Service" in value,
        "Federated" in value,
        frozenset(people["role"]),
    )


def principals_in(text: str) -> tuple[PrincipalName, ...]:
    """All whom a policy names one by one, with `Principal` or `NotPrincipal`; it has been read before."""
    given = json.loads(text)["Statement"]
    found = dict.fromkeys(
        one
        for statement in (given if isinstance(given, list) else [given])
        for element in (statement.get("Principal"), statement.get("NotPrincipal"))
        if isinstance(element, dict) and "AWS" in element
        for one in _texts(element["AWS"], "Principal")
        if one != "*"
    )
    return tuple(map(_name_of, found))


def _name_of(text: str) -> PrincipalName:
    found = _PRINCIPAL_ARN.match(text)
    if found is None:
        return PrincipalName(text, project_of(text))
    return PrincipalName(text, project_of(found[1]), found[3] or "", found[4] or "")


def check_principals_exist(named: Iterable[PrincipalName], ids: People) -> None:
    """Refuse a policy that names somebody who is nobody: what it denies them would be open. Raises Refused("MalformedPolicy")."""
    for one in named:
        if one.text not in ids:
            raise malformed(f"Invalid principal in policy: {_shown(one.text)}")


def people_of(named: Iterable[PrincipalName], ids: People) -> dict[str, Sequence[str]]:
    """Whom a policy names by other words than their ids: what has to be kept with it."""
    return {one.text: ids[one.text] for one in named if one.kind and one.name not in ids[one.text]}


def _resource(text: str, subject: _Subject, *, variables: bool) -> Template:
    """A pattern below `arn:aws:s3:::`, which has to be able to mean the bucket or what is in it; for people also a role's whole name."""
    path = text.removeprefix(ARN_OF_BUCKETS)
    is_role = not subject.bucket and _ROLE_ARN.match(text) is not None
    if path == text and text != "*" and not is_role:
        raise malformed(f"Policy has invalid resource: {_shown(text)}")
    try:
        pattern = template(path, wild=True, variables=variables)
    except ValueError:
        raise malformed(f"Policy has invalid resource: {_shown(text)}") from None
    _check_variables(pattern)
    if not _kinds([pattern], subject):
        raise malformed(f"Policy has invalid resource: {_shown(text)}")
    return pattern


def _kinds(patterns: Sequence[Template], subject: _Subject) -> set[str]:
    """Whether they can mean the bucket, its objects, or both. People are not held to it: their policies are about many things."""
    bucket = subject.bucket
    if not bucket:
        return {SERVICE, BUCKET, OBJECT, ROLE} if subject.has_resource else {ROLE}
    tests: dict[str, Callable[[str], bool]] = {
        BUCKET: lambda pattern: matches(pattern, bucket),
        OBJECT: lambda pattern: continues(pattern, bucket + "/"),
    }
    return {
        kind for kind, test in tests.items() if any(test(pattern.widest) for pattern in patterns)
    }


def _actions(names: Sequence[str], kinds: set[str], *, but: bool) -> frozenset[str]:
    named: frozenset[str] = frozenset()
    for name in names:
        found = actions_like(name)
        if not found:
            raise malformed(f"Policy has invalid action: {_shown(name)}")
        if not (but or any(NAMED[action] in kinds for action in found)):
            text = f"Action does not apply to any resource(s) in statement: {_shown(name)}"
            raise malformed(text)
        named |= found
    return frozenset(NAMED) - named if but else named


def _conditions(given: Any, *, variables: bool) -> tuple[Condition, ...]:
    if not isinstance(given, dict):
        raise malformed("Condition must be an object.")
    result = []
    for name, keys in given.items():
        if not isinstance(keys, dict):
            raise malformed(f"Invalid Condition type: {_shown(name)}")
        for key, value in keys.items():
            lower = key.lower()
            if not condition.is_key(lower):
                raise malformed(f"Policy has an invalid condition key: {_shown(key)}")
            texts = [_scalar(one, key) for one in (value if isinstance(value, list) else [value])]
            try:
                one = condition.condition(name, lower, texts, variables=variables)
            except KeyError:
                raise malformed(f"Invalid Condition type: {_shown(name)}") from None
            except ValueError:
                text = f"Invalid value for {_shown(name)} of {_shown(key)}"
                raise malformed(text) from None
            if not texts:
                raise malformed(f"Condition without a value: {_shown(key)}")
            for pattern in one.values:
                _check_variables(pattern)
            result.append(one)
    return tuple(result)


def _check_variables(pattern: Any) -> None:
    for variable in pattern.variables if isinstance(pattern, Template) else ():
        if not condition.is_key(variable.key):
            raise malformed(f"Policy has an invalid variable: {_shown(variable.key)}")


def _scalar(value: Any, key: str) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | float):
        return str(value)
    raise malformed(f"Invalid value of {_shown(key)}")


def check_bucket_keys(policy: Policy) -> None:
    """Reject the condition keys that no request to an existing bucket has a value for.

    This runs on submission only, so stored policies stay readable.
    Raises Refused("MalformedPolicy").
    """
    _reject_keys(policy, ("sts:", "s3:locationconstraint"))


def check_trust_keys(policy: Policy) -> None:
    """Reject the condition keys that AssumeRole has no value for; see `check_bucket_keys`."""
    _reject_keys(policy, ("s3:",))


def _reject_keys(policy: Policy, prefixes: tuple[str, ...]) -> None:
    for statement in policy.statements:
        for key in statement.condition_keys():
            if key.startswith(prefixes):
                raise malformed(f"Policy has an invalid condition key: {_shown(key)}")


def check_cost(policy: Policy) -> None:
    """Whether a request may be made to meet all of it. Raises Refused("MalformedPolicy")."""
    patterns = [
        pattern
        for statement in policy.statements
        for pattern in (
            *statement.resources,
            *(value for one in statement.conditions for value in one.values),
        )
        if isinstance(pattern, Template) and ONE in pattern.widest
    ]
    if len(patterns) > SINGLE_WILDCARDS_MAX:
        text = f"There cannot be more than {SINGLE_WILDCARDS_MAX} patterns with '?'."
        raise malformed(text)

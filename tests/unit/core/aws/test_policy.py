"""Tests for bucket policy validation and statement semantics."""

from __future__ import annotations

import json

import pytest

from core.aws import policy
from core.aws.pattern import can_extend_to_match, matches, wildcards
from core.aws.principal import Principal, canonical_id
from core.errors import Refused
from proxy.access.public_policy import is_public
from tests.unit.proxy.access.principals import (
    ANONYMOUS_USER,
    OTHER_OPERATOR,
    OTHER_READER,
    OWNER,
    document,
    is_allowed,
    statement,
)
from tests.unit.proxy.access.principals import policy as with_policy

ID = "0123456789abcdef0123456789abcdef"


def rejection_message(text):
    with pytest.raises(Refused) as caught:
        policy.parse(text if isinstance(text, str) else document(text), "b")
    assert caught.value.code == "MalformedPolicy"
    return caught.value.message


def statement_without(name):
    return {key: value for key, value in statement().items() if key != name}


@pytest.mark.parametrize(
    ("given", "named"),
    [
        ("", "valid JSON"),
        ("[]", "valid JSON"),
        ('{"Statement": NaN}', "valid JSON"),
        ("[" * 20_000, "valid JSON"),
        ('{"Statement": [], "Statement": []}', "Duplicate field Statement"),
        ('{"Version": "2012-10-17"}', "Missing required field Statement"),
        ('{"Version": "2013", "Statement": []}', "valid version string: 2013"),
        ('{"Statement": [1]}', "Statement must be"),
        ('{"Statement": [], "Owner": ""}', "Unknown field Owner"),
        (" " * 21_000, "maximum allowed document size"),
        (statement(Colour="red"), "Unknown field Colour"),
        (statement("Perhaps"), "Invalid effect: Perhaps"),
        (statement(["Allow"]), "Invalid effect"),
        (statement_without("Effect"), "Missing required field Effect"),
        (statement_without("Principal"), "Missing required field Principal"),
        (statement_without("Action"), "Missing required field Action"),
        (statement_without("Resource"), "Missing required field Resource"),
        (statement(NotAction="s3:GetObject"), "both Action and NotAction"),
        (statement_without("Principal") | {"NotPrincipal": "*"}, "Allow with NotPrincipal"),
        (statement(principal="AUTH_a"), "Invalid principal in policy: AUTH_a"),
        (statement(principal={"AWS": "arn:aws:iam::a:group/r"}), "Invalid principal"),
        (statement(principal={"AWS": "arn:aws:iam::a:user/*"}), "Invalid principal"),
        (statement(principal={"CanonicalUser": "me"}), "Invalid principal in policy: me"),
        (statement(principal={"Swift": "a"}), "Invalid principal in policy: Swift"),
        (statement(principal={"AWS": []}), "invalid principal"),
        (statement(action="s3:GetObjekt"), "invalid action: s3:GetObjekt"),
        (statement(action="ec2:*"), "invalid action: ec2:*"),
        (statement(action=["s3:GetObject", 1]), "invalid action"),
        (statement(action="s3:ListBucket", resource="arn:aws:s3:::b/*"), "does not apply to any"),
        (statement(action="s3:GetObject", resource="arn:aws:s3:::b"), "does not apply to any"),
        (statement(resource="arn:aws:s3:::c/*"), "invalid resource: arn:aws:s3:::c/*"),
        (statement(resource="b"), "invalid resource: b"),
        (statement(resource="arn:aws:s3:::b/${aws:nonsense}"), "invalid variable: aws:nonsense"),
        (statement(resource="arn:aws:s3:::b/${aws:username"), "invalid resource"),
        (statement(Condition=[]), "Condition must be"),
        (statement(Condition={"StringIs": {"s3:prefix": "a"}}), "Condition type: StringIs"),
        (statement(Condition={"NullIfExists": {"s3:prefix": "true"}}), "type: NullIfExists"),
        (statement(Condition={"ForSome:StringLike": {"s3:prefix": "a"}}), "type: ForSome"),
        (statement(Condition={"StringLike": {"aws:Moon": "a"}}), "condition key: aws:Moon"),
        (statement(Condition={"StringLike": {"s3:prefix": []}}), "without a value: s3:prefix"),
        (statement(Condition={"StringLike": {"s3:prefix": {}}}), "Invalid value of s3:prefix"),
        (statement(Condition={"Bool": {"aws:SecureTransport": "yes"}}), "Invalid value for Bool"),
        (statement(Condition={"IpAddress": {"aws:SourceIp": "1.2.3"}}), "value for IpAddress"),
        (statement(Condition={"NumericLessThan": {"s3:max-keys": "many"}}), "NumericLessThan"),
        (statement(Condition={"DateLessThan": {"aws:CurrentTime": "soon"}}), "DateLessThan"),
        (statement(Condition={"ArnLike": {"aws:PrincipalArn": "me"}}), "value for ArnLike"),
        (statement(resource=["arn:aws:s3:::b/?"] * 21), "patterns with '?'"),
    ],
)  # fmt: skip
def test_invalid_policy_is_rejected_with_a_specific_message(given, named):
    """The MalformedPolicy message must name the invalid part."""
    assert named in rejection_message(given)


@pytest.mark.parametrize(
    ("principal", "whom"),
    [
        ("*", "olga sam gus nobody"),
        ({"AWS": "*"}, "olga sam gus nobody"),
        ({"AWS": "other"}, "sam gus"),
        ({"AWS": ["AUTH_other"]}, "sam gus"),
        ({"AWS": "arn:aws:iam::other:root"}, "sam gus"),
        ({"AWS": "arn:aws:iam::AUTH_other:user/sam"}, "sam"),
        ({"AWS": "arn:aws:iam::other:user/id-sam"}, "sam"),
        ({"AWS": "arn:aws:iam::own:user/sam"}, ""),
        ({"CanonicalUser": canonical_id("AUTH_other")}, "sam gus"),
        ({"Service": "logging.s3.amazonaws.com"}, ""),
        ({"Federated": "accounts.google.com"}, ""),
        ({"AWS": "other", "Service": "s3.amazonaws.com"}, "sam gus"),
    ],
)
def test_principal_matches_accounts_users_or_everyone(principal, whom):
    """The test checks which callers a deny of ListBucket applies to."""
    bucket = with_policy(
        statement(), statement("Deny", principal=principal, action="s3:ListBucket")
    )
    callers = {"olga": OWNER, "sam": OTHER_OPERATOR, "gus": OTHER_READER, "nobody": ANONYMOUS_USER}
    denied = {
        name for name, caller in callers.items() if not is_allowed(caller, "ListBucket", bucket)
    }
    assert denied == set(whom.split())


def test_project_id_may_have_dashes_and_user_may_be_an_id():
    """A user whose name equals another user's ID is not matched."""
    dashed = "01234567-89ab-cdef-0123-456789abcdef"
    bucket = with_policy(statement(principal={"AWS": f"arn:aws:iam::{dashed}:user/{ID}"}))
    assert is_allowed(Principal(f"AUTH_{ID}", ID, "ann"), "GetObject", bucket)
    assert not is_allowed(Principal(f"AUTH_{ID}", "f" * 32, ID), "GetObject", bucket)


def test_not_principal_exempts_the_named_principals():
    """As in Amazon's examples, an account listed with its user exempts only that user."""
    deny = statement("Deny", action="s3:ListBucket")
    del deny["Principal"]
    account = with_policy(statement(), deny | {"NotPrincipal": {"AWS": "other"}})
    assert is_allowed(OTHER_OPERATOR, "ListBucket", account)
    assert is_allowed(OTHER_READER, "ListBucket", account)
    assert not is_allowed(OWNER, "ListBucket", account)
    assert not is_allowed(ANONYMOUS_USER, "ListBucket", account)
    names = ["arn:aws:iam::other:root", "arn:aws:iam::other:user/sam"]
    user_exempt = with_policy(statement(), deny | {"NotPrincipal": {"AWS": names}})
    assert is_allowed(OTHER_OPERATOR, "ListBucket", user_exempt)
    assert not is_allowed(OTHER_READER, "ListBucket", user_exempt)


def test_not_action_and_not_resource_match_the_complement():
    base_statement = {
        key: value for key, value in statement().items() if key not in {"Action", "Resource"}
    }
    bucket = with_policy(
        base_statement | {"NotAction": "s3:Delete*", "NotResource": "arn:aws:s3:::b/secret/*"}
    )
    assert is_allowed(ANONYMOUS_USER, "GetObject", bucket)
    assert not is_allowed(ANONYMOUS_USER, "DeleteObject", bucket)
    secret = with_policy(
        base_statement | {"Action": "s3:getobject", "NotResource": "arn:aws:s3:::b/k*"}
    )
    assert not is_allowed(ANONYMOUS_USER, "GetObject", secret)


@pytest.mark.parametrize(
    ("operator", "value", "context", "holds"),
    [
        ("StringEquals", "a", {"s3_prefix": "a"}, True),
        ("StringEquals", ["b", "a"], {"s3_prefix": "a"}, True),
        ("StringEquals", "a*", {"s3_prefix": "ab"}, False),
        ("StringEquals", "a", {}, False),
        ("StringEqualsIfExists", "a", {}, True),
        ("StringNotEquals", ["a", "b"], {"s3_prefix": "a"}, False),
        ("StringNotEquals", "a", {}, True),
        ("StringEqualsIgnoreCase", "ÄB", {"s3_prefix": "äb"}, True),
        ("StringNotEqualsIgnoreCase", "AB", {"s3_prefix": "ab"}, False),
        ("StringLike", "a*c?", {"s3_prefix": "abbcd"}, True),
        ("StringNotLike", "a*", {"s3_prefix": "ab"}, False),
        ("StringLike", "${*}", {"s3_prefix": "x"}, False),
        ("StringLike", "${*}", {"s3_prefix": "*"}, True),
        ("StringEquals", "${aws:username}/", {"s3_prefix": "sam/"}, True),
        ("StringEquals", "${s3:delimiter, '/'}", {"s3_prefix": "/"}, True),
        ("StringNotEquals", "${s3:delimiter}", {"s3_prefix": "/"}, False),
        ("NumericEquals", 10, {"s3_max-keys": "10.0"}, True),
        ("NumericLessThanEquals", "10", {"s3_max-keys": "11"}, False),
        ("NumericGreaterThan", "10", {"s3_max-keys": "11"}, True),
        ("NumericNotEquals", "10", {"s3_max-keys": "ten"}, False),
        ("DateLessThan", "2030-01-01T00:00:00Z", {"aws_currenttime": "2026-12-22T05:00:00Z"}, True),
        ("DateGreaterThan", "2030-01-01", {"aws_epochtime": "1800000000"}, False),
        ("Bool", True, {"aws_securetransport": "true"}, True),
        ("Bool", "false", {"aws_securetransport": "true"}, False),
        ("BinaryEquals", "YQ==", {"s3_prefix": "YQ=="}, True),
        ("IpAddress", "10.0.0.0/8", {"aws_sourceip": "10.1.2.3"}, True),
        ("IpAddress", "10.0.0.0/8", {"aws_sourceip": "::ffff:10.1.2.3"}, True),
        ("IpAddress", ["2001:db8::/32", "1.1.1.1"], {"aws_sourceip": "2001:db8::1"}, True),
        ("NotIpAddress", "10.0.0.0/8", {"aws_sourceip": "10.1.2.3"}, False),
        ("NotIpAddress", "10.0.0.0/8", {"aws_sourceip": "unknown"}, False),
        ("ArnLike", "arn:aws:iam::*:user/s*", {"aws_principalarn": "forged"}, True),
        ("ArnEquals", "arn:*:user/sam", {"aws_principalarn": "forged"}, None),
        ("ArnNotLike", "arn:aws:iam::other:*", {"aws_principalarn": "forged"}, False),
        ("StringNotLike", "b*", {"aws_referer": "a" * 4096}, True),
        ("StringNotLike", "b*", {"aws_referer": "a" * 4097}, False),
        ("Null", "true", {}, True),
        ("Null", "false", {"s3_prefix": ""}, True),
        ("ForAnyValue:StringEquals", "a", {}, False),
        ("ForAllValues:StringEquals", "a", {}, True),
    ],
)
def test_condition_operators_behave_as_documented(operator, value, context, holds):
    """An undecidable condition does not allow. None means that the policy is rejected."""
    name = next(iter(context), "s3_prefix").replace("_", ":", 1)
    conditional_statement = statement(action="s3:ListBucket", Condition={operator: {name: value}})
    if holds is None:
        assert operator in rejection_message(conditional_statement)
    else:
        assert (
            is_allowed(OTHER_OPERATOR, "ListBucket", with_policy(conditional_statement), **context)
            is holds
        )


@pytest.mark.parametrize(
    ("operator", "values", "holds"),
    [
        ("ForAllValues:StringEquals", ("a", "b"), True),
        ("ForAllValues:StringEquals", ("a", "c"), False),
        ("ForAnyValue:StringEquals", ("a", "c"), True),
        ("ForAnyValue:StringEquals", ("c", "d"), False),
        ("ForAnyValue:StringNotEquals", ("a", "c"), True),
        ("ForAllValues:StringNotEquals", ("a", "c"), False),
        ("StringEquals", ("a", "c"), True),
        ("StringNotEquals", ("a", "c"), False),
    ],
)
def test_multivalued_keys_follow_the_set_operators(operator, values, holds):
    """The policy lists the values a and b."""
    conditions = {operator: {"s3:RequestObjectTagKeys": ["a", "b"]}}
    parsed = policy.parse(document(statement(Condition=conditions)), "b")
    context = {"s3:requestobjecttagkeys": values}
    allowing = parsed.allowing(
        ANONYMOUS_USER, "s3:PutObject", "b/k", context, uses_account_grants=False
    )
    assert (allowing is not None) is holds


def test_undecidable_result_matters_only_if_nothing_else_decides():
    """A matching value outweighs an unresolved one.

    A failed condition outweighs an undecidable one.
    """
    values = ["${aws:username}/*", "public/*"]
    conditional_statement = statement(
        action="s3:ListBucket", Condition={"StringLike": {"s3:prefix": values}}
    )
    assert is_allowed(
        ANONYMOUS_USER, "ListBucket", with_policy(conditional_statement), s3_prefix="public/x"
    )
    assert not is_allowed(
        ANONYMOUS_USER, "ListBucket", with_policy(conditional_statement), s3_prefix="sam/x"
    )
    both = {"NumericLessThan": {"s3:max-keys": "9"}, "Bool": {"aws:SecureTransport": "false"}}
    bucket = with_policy(statement(), statement("Deny", Condition=both))
    assert not is_allowed(
        ANONYMOUS_USER, "ListBucket", bucket, **{"s3_max-keys": "x"}, aws_securetransport="false"
    )
    assert is_allowed(
        ANONYMOUS_USER, "ListBucket", bucket, **{"s3_max-keys": "x"}, aws_securetransport="true"
    )


def test_variables_are_literal_text_before_version_2012():
    """A user name that contains wildcards must not open another user's folder."""
    home = statement(resource="arn:aws:s3:::b/${aws:username}/*")
    parsed = policy.parse(document(home), "b")
    old = policy.parse(document(home, version="2008-10-17"), "b")

    def opens(read, user_name, key):
        context = {"aws:username": (user_name,)} if user_name else {}
        return (
            read.allowing(
                ANONYMOUS_USER, "s3:GetObject", f"b/{key}", context, uses_account_grants=False
            )
            is not None
        )

    assert opens(parsed, "sam", "sam/x")
    assert not opens(parsed, "sam", "gus/x")
    assert not opens(parsed, "*", "gus/x")
    assert not opens(parsed, "", "/x")
    assert not opens(old, "sam", "sam/x")
    assert opens(old, "sam", "${aws:username}/x")


FIXED_ACCOUNT = {"StringEquals": {"aws:PrincipalAccount": "other"}}


@pytest.mark.parametrize(
    ("given", "public"),
    [
        (statement(), True),
        (statement("Deny"), False),
        (statement(principal={"AWS": "other"}), False),
        (statement(principal={"Service": "s3.amazonaws.com"}), False),
        (statement(principal={"Federated": "graph.facebook.com"}), True),
        (statement(Condition=FIXED_ACCOUNT), False),
        (statement(Condition={"StringEqualsIfExists": FIXED_ACCOUNT["StringEquals"]}), True),
        (statement(Condition={"StringLike": {"aws:PrincipalAccount": "o*"}}), True),
        (statement(Condition={"StringLike": {"aws:userid": "${aws:userid}"}}), True),
        (statement(Condition={"StringNotEquals": {"aws:userid": "a"}}), True),
        (statement(Condition={"StringEquals": {"aws:Referer": "a"}}), True),
        (statement(Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}), False),
        (statement(Condition={"IpAddress": {"aws:SourceIp": ["1.1.1.1", "0.0.0.0/1"]}}), True),
        (statement(Condition={"IpAddress": {"aws:SourceIp": "2001::/16"}}), True),
        (statement(Condition={"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}), True),
    ],
)
def test_policy_is_public_unless_it_fixes_the_principal(given, public):
    """Amazon defines a policy as non-public if it requires fixed values of certain keys."""
    assert is_public(policy.parse(document(given), "b")) is public


def test_matching_is_fast_for_pathological_patterns():
    """A backtracking matcher would take extremely long on these patterns."""
    text = "a" * 50_000
    for pattern in ("*a" * 5000 + "b", "*a?" * 5000 + "*b", "a*?" * 2000 + "b*", "?*" * 5000 + "b"):
        assert not matches(wildcards(pattern), text)


@pytest.mark.parametrize(
    ("pattern", "bucket", "objects"),
    [
        ("b", True, False), ("b/", False, False), ("b*", True, True), ("b/*", False, True),
        ("*", True, True), ("?", True, False), ("?/?", False, True), ("c*", False, False),
        ("*x", False, True), ("b/?*", False, True),
    ],
)  # fmt: skip
def test_resource_pattern_matches_bucket_objects_or_both(pattern, bucket, objects):
    """The result determines which actions a statement may name."""
    compiled = wildcards(pattern)
    assert (matches(compiled, "b"), can_extend_to_match(compiled, "b/")) == (bucket, objects)


def test_parsed_policy_is_cached():
    """Every request evaluates the policy."""
    single = json.dumps({"Statement": statement(Sid="Only readers, please")})
    assert policy.parse(single, "b") is policy.parse(single, "b")

"""Property tests of access decisions for any policy, ACL, object and request."""

from __future__ import annotations

import json
import re

from hypothesis import given, settings
from hypothesis import strategies as st

from core.aws import policy
from core.aws.actions import ACTIONS
from core.aws.condition import KEYS, OPERATORS
from core.aws.pattern import can_extend_to_match, matches, wildcards
from core.aws.principal import ANONYMOUS, Principal, canonical_id
from core.errors import Refused
from proxy.access.decision import AccessRequest, decide, needs_object

PRINCIPALS = [
    ANONYMOUS,
    Principal("AUTH_own", "1", "olga", operator=True),
    Principal("AUTH_own", "2", "rita", reader=True),
    Principal("AUTH_other", "3", "sam", operator=True),
    Principal("AUTH_other", "4", "gus"),
    Principal("", "5", "lone"),
    Principal("AUTH_third", "6", "ada", administrator=True),
]
SHORT_PATTERNS = st.text("ab*?", max_size=6)
VALUES = st.one_of(
    SHORT_PATTERNS,
    st.sampled_from(["1", "true", "10.0.0.0/8", "2026-01-01", "${s3:prefix}", "${*}"]),
)
OPERATOR_NAMES = st.builds(
    "".join,
    st.tuples(
        st.sampled_from(["", "ForAnyValue:", "ForAllValues:"]),
        st.sampled_from([*OPERATORS, "Null"]),
        st.sampled_from(["", "IfExists"]),
    ),
)
CONDITION_KEYS = st.sampled_from([*sorted(KEYS), "s3:ExistingObjectTag/a"])
STATEMENTS = st.fixed_dictionaries(
    {
        "Effect": st.sampled_from(["Allow", "Deny"]),
        "Principal": st.sampled_from(
            ["*", {"AWS": "own"}, {"AWS": "other"}, {"AWS": "arn:aws:iam::other:user/gus"}]
        ),
        "Action": st.sampled_from(["s3:*", "s3:Get*", "s3:PutObject", "s3:*Object*"]),
        "Resource": st.just(["arn:aws:s3:::b", "arn:aws:s3:::b/*"]),
    },
    optional={
        "Condition": st.dictionaries(
            OPERATOR_NAMES,
            st.dictionaries(CONDITION_KEYS, st.lists(VALUES, min_size=1, max_size=2), max_size=2),
            max_size=2
        )
    },
)  # fmt: skip
GRANTEES = st.sampled_from(
    ["AllUsers", "AuthenticatedUsers", canonical_id("AUTH_other"), canonical_id("AUTH_own")]
)
GRANTS = st.lists(
    st.tuples(st.sampled_from(["READ", "WRITE", "FULL_CONTROL"]), GRANTEES).map("=".join),
    max_size=2,
).map(" ".join)
BUCKETS = st.fixed_dictionaries(
    {},
    optional={
        "s3:acl": GRANTS,
        "s3:ownership": st.sampled_from(
            ["BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"]
        ),
        "s3:public-access-block": st.text("01", min_size=4, max_size=4),
        "s3:foreign-writes": st.just("1"),
    },
)
OBJECTS = st.one_of(
    st.none(),
    st.fixed_dictionaries(
        {},
        optional={
            "s3:acl": GRANTS,
            "s3:owner": st.just("AUTH_other"),
            "s3:tags": st.sampled_from(["a=1", "a=b"]),
        },
    ),
)
REQUESTS = st.builds(
    lambda principal, action, context: AccessRequest(
        principal, action, "AUTH_own", "b", "k" if ACTIONS[action] == "object" else "", context,
    ),
    st.sampled_from(PRINCIPALS),
    st.sampled_from(sorted(ACTIONS)),
    st.dictionaries(st.sampled_from(sorted(KEYS)), st.lists(VALUES, max_size=2), max_size=3),
)  # fmt: skip


def is_valid_policy(text):
    """Return True if the text parses as a policy. Only MalformedPolicy may be raised."""
    try:
        policy.parse(text, "b")
        code = ""
    except Refused as error:
        code = error.code
    assert code in {"", "MalformedPolicy"}
    return not code


def policy_text_if_valid(statements):
    """Return the policy text for these statements, or None if it is rejected."""
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    return text if is_valid_policy(text) else None


@given(REQUESTS, st.lists(STATEMENTS, min_size=1, max_size=2), STATEMENTS, BUCKETS, OBJECTS)
@settings(max_examples=500, deadline=None)
def test_adding_deny_statement_never_grants_access(question, statements, another, bucket, object_):
    """This also checks that no request, policy or record causes an exception."""
    before = policy_text_if_valid(statements)
    after = policy_text_if_valid([*statements, another | {"Effect": "Deny"}])
    if before is None or after is None:
        return
    allowed = decide(question, bucket | {"s3:policy": after}, object_).allowed
    assert not allowed or decide(question, bucket | {"s3:policy": before}, object_).allowed


@given(REQUESTS, st.lists(STATEMENTS, max_size=2), BUCKETS, OBJECTS)
@settings(max_examples=500, deadline=None)
def test_decision_ignores_object_unless_needs_object(question, statements, bucket, object_):
    """Objects have a foreign owner only in buckets that allowed foreign writes."""
    text = policy_text_if_valid(statements) if statements else None
    bucket = bucket if text is None else bucket | {"s3:policy": text}
    if object_ is not None and "s3:foreign-writes" not in bucket:
        object_ = {key: value for key, value in object_.items() if key != "s3:owner"}
    if not needs_object(question, bucket):
        assert decide(question, bucket, object_) == decide(question, bucket)


@given(REQUESTS, BUCKETS, OBJECTS)
@settings(max_examples=500, deadline=None)
def test_anonymous_never_has_more_access_than_authenticated(question, bucket, object_):
    """No policy is used, because policy conditions may depend on the principal."""
    if decide(question._replace(principal=ANONYMOUS), bucket, object_).allowed:
        assert decide(question, bucket, object_).allowed


JSON = st.recursive(
    st.one_of(st.none(), st.booleans(), st.floats(), st.integers(), st.text(max_size=5), VALUES),
    lambda inner: st.one_of(
        st.lists(inner, max_size=3), st.dictionaries(st.text(max_size=5), inner, max_size=3)
    ),
    max_leaves=6,
)
FIELDS = [
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
]


@given(st.one_of(st.text(max_size=50), JSON.map(json.dumps)))
@settings(max_examples=500, deadline=None)
def test_any_text_parses_or_raises_malformed_policy(text):
    is_valid_policy(text)


@given(STATEMENTS, st.sampled_from(FIELDS), JSON)
@settings(max_examples=500, deadline=None)
def test_any_field_value_parses_or_raises_malformed_policy(statement, field, value):
    """Each field of a valid statement is replaced with arbitrary JSON."""
    policy_text_if_valid([statement | {field: value}])


@given(SHORT_PATTERNS, st.text("ab", max_size=8))
@settings(max_examples=2000, deadline=None)
def test_wildcard_patterns_match_like_regular_expressions(pattern, text):
    """The reference translates `*` to `.*` and `?` to `.`."""
    expression = "".join({"*": ".*", "?": "."}.get(character, character) for character in pattern)
    assert matches(wildcards(pattern), text) == bool(re.fullmatch(expression, text))
    if matches(wildcards(pattern), text):
        assert all(can_extend_to_match(wildcards(pattern), text[:end]) for end in range(len(text)))

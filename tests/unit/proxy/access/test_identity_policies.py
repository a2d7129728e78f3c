"""Tests for IAM identity policies in combination with bucket policies.

The cases were written by hand from Amazon's documentation.
"""

from __future__ import annotations

import json

import pytest

from core.aws.identity_policy import may_assume
from core.aws.policy import parse_identity, parse_trust
from core.aws.principal import Principal
from core.errors import Refused
from proxy.access.decision import decide, needs_object
from tests.unit.proxy.access.principals import (
    OWNER,
    READER,
    access_request,
    document,
    policy,
    statement,
)

ROLE = "arn:aws:iam::111111111111:role/app/r"
BOB = "arn:aws:iam::111111111111:user/bob"


def identity_policy_document(effect="Allow", action="s3:*", resource="*", **more):
    return document({"Effect": effect, "Action": action, "Resource": resource, **more})


def user(*documents, account="AUTH_own", limits=(), **more):
    """Return the IAM user Bob with the given identity policies."""
    fields = {"number": "111111111111", **more}
    return Principal(account, "id-bob", "bob", policies=(documents, *limits), **fields)


READ = identity_policy_document(action="s3:GetObject", resource="arn:aws:s3:::b/*")
DENY = identity_policy_document("Deny", "s3:GetObject")
GRANT_TO_BOB = policy(statement(principal={"AWS": BOB}))
GRANT_TO_ACCOUNT = policy(statement(principal={"AWS": "111111111111"}))
GRANT_TO_ALL = policy(statement())
DENIED = policy(statement("Deny", principal={"AWS": BOB}))


# Columns: identity policies, bucket policy, and whether a read is allowed in the user's own account
# and in another account.
@pytest.mark.parametrize(
    ("documents", "bucket", "at_home", "abroad"),
    [
        ((), {}, False, False),
        ((READ,), {}, True, False),
        ((), GRANT_TO_BOB, True, False),
        ((READ,), GRANT_TO_BOB, True, True),
        ((), GRANT_TO_ACCOUNT, False, False),
        ((READ,), GRANT_TO_ACCOUNT, True, True),
        ((), GRANT_TO_ALL, True, False),
        ((READ,), DENIED, False, False),
        ((READ, DENY), GRANT_TO_BOB, False, False),
        ((identity_policy_document("Deny", "s3:PutObject"), READ), {}, True, False),
    ],
)
def test_identity_and_bucket_policies_are_combined(documents, bucket, at_home, abroad):
    """One allow suffices in the same account, but cross-account access needs both.

    A deny in either one wins.
    """
    for account, expected in (("AUTH_own", at_home), ("AUTH_other", abroad)):
        request = access_request(user(*documents, account=account), "GetObject")
        assert decide(request, bucket, {}).allowed is expected


def test_session_policy_limits_the_session():
    """Neither the role's policies nor the bucket's can extend the session policy."""
    limit = ((identity_policy_document(action="s3:ListBucket"),),)
    for documents, bucket in (((READ,), {}), ((), GRANT_TO_BOB), ((READ,), GRANT_TO_BOB)):
        assert not decide(
            access_request(user(*documents, limits=limit), "GetObject"), bucket, {}
        ).allowed
    limited_user = user(identity_policy_document(), limits=limit)
    assert decide(access_request(limited_user, "ListBucket"), {}).allowed


def test_cost_of_a_users_policies_is_bounded():
    """Every request evaluates all of the caller's policies, so oversized ones deny all."""
    slow = [identity_policy_document(resource=f"arn:aws:s3:::b/{n}?*") for n in range(21)]
    assert decide(
        access_request(user(identity_policy_document(), *slow[:20]), "GetObject"), {}
    ).allowed
    assert not decide(
        access_request(user(identity_policy_document(), *slow), "GetObject"), {}
    ).allowed
    long = [
        identity_policy_document(resource=[f"arn:aws:s3:::{n}/{m:0100}" for m in range(150)])
        for n in range(8)
    ]
    assert not decide(
        access_request(user(identity_policy_document(), *long), "GetObject"), {}
    ).allowed


def test_identity_policies_can_use_tags_and_user_names():
    """A tag condition forces reading the object, and a variable gives each user a folder."""
    tagged = identity_policy_document(
        Condition={"StringEquals": {"s3:ExistingObjectTag/open": "yes"}}
    )
    request = access_request(user(tagged), "GetObject")
    assert needs_object(request, {})
    assert decide(request, {}, {"s3:tags": "open=yes"}).allowed
    assert not decide(request, {}, {"s3:tags": "open=no"}).allowed
    home_folder_user = user(identity_policy_document(resource="arn:aws:s3:::b/${aws:username}/*"))
    assert decide(access_request(home_folder_user, "PutObject", "bob/x"), {}).allowed
    assert not decide(access_request(home_folder_user, "PutObject", "eve/x"), {}).allowed


def test_role_is_matched_only_by_its_arn():
    """A grant to a user of the same name does not apply to the role, or vice versa."""
    session = user(READ, account="AUTH_other", role="app/r")
    to_role = policy(statement(principal={"AWS": ROLE}))
    assert decide(access_request(session, "GetObject"), to_role, {}).allowed
    assert not decide(access_request(session, "GetObject"), GRANT_TO_BOB, {}).allowed
    assert not decide(
        access_request(user(READ, account="AUTH_other"), "GetObject"), to_role, {}
    ).allowed


def trust_policy(**principal):
    return json.dumps(
        {"Statement": {"Effect": "Allow", "Principal": principal, "Action": "sts:AssumeRole"}}
    )


ALLOW_ASSUME_ROLE = identity_policy_document(action="sts:AssumeRole", resource=ROLE)
ALLOW_ALL_ON_BUCKETS = identity_policy_document(action="*", resource="arn:aws:s3:::*")


@pytest.mark.parametrize(
    ("who", "trusted", "at_home", "abroad"),
    [
        (user(), BOB, True, False),
        (user(ALLOW_ASSUME_ROLE), BOB, True, True),
        (user(), "111111111111", False, False),
        (user(ALLOW_ASSUME_ROLE), "111111111111", True, True),
        (user(identity_policy_document()), "111111111111", False, False),
        (user(ALLOW_ASSUME_ROLE, identity_policy_document("Deny", "*")), BOB, False, False),
        (user(ALLOW_ASSUME_ROLE), "222222222222", False, False),
        (user(identity_policy_document(action="*")), "111111111111", True, True),
        (user(ALLOW_ALL_ON_BUCKETS), "111111111111", False, False),
        (OWNER, "own", True, True),
        (READER, "own", False, False),
    ],
)
def test_role_can_be_assumed_only_by_trusted_principals(who, trusted, at_home, abroad):
    """If a whole account is trusted, its own policies decide which users may assume it."""
    for owner, expected in (("AUTH_own", at_home), ("AUTH_other", abroad)):
        assert may_assume(who, ROLE, owner, parse_trust(trust_policy(AWS=trusted)), {}) is expected


@pytest.mark.parametrize(
    ("parse", "given"),
    [
        (parse_identity, statement()),
        (parse_identity, {"Effect": "Allow", "Action": "iam:*", "Resource": "*"}),
        (parse_identity, {"Effect": "Allow", "Action": "s3:Fly", "Resource": "*"}),
        (parse_identity, {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:sqs:::q"}),
        (parse_identity, {"Effect": "Allow", "Action": "s3:*"}),
        (parse_trust, statement(action="sts:AssumeRole")),
        (parse_trust, {"Effect": "Allow", "Action": "sts:AssumeRole"}),
        (parse_trust, {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}),
    ],
)
def test_unsupported_policy_elements_are_rejected(parse, given):
    """No part of a policy is accepted and then ignored."""
    with pytest.raises(Refused, match=r"."):
        parse(document(given))

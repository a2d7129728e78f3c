"""Tests for access decisions, written by hand from Amazon's documentation."""

from __future__ import annotations

import json

import pytest

from core.aws.principal import canonical_id
from proxy.access import acl
from proxy.access.decision import decide, needs_object
from tests.unit.proxy.access.principals import (
    ADMINISTRATOR,
    ANONYMOUS_USER,
    OTHER_OPERATOR,
    OTHER_READER,
    OWNER,
    PRINCIPALS,
    READER,
    access_request,
    is_allowed,
    policy,
    statement,
)

ACTIONS = {
    "get": "GetObject",
    "put": "PutObject",  # Creates a new object.
    "delete": "DeleteObject",
    "list": "ListBucket",
    "get-acl": "GetObjectAcl",
    "put-acl": "PutObjectAcl",
    "get-bucket-acl": "GetBucketAcl",
    "put-bucket-acl": "PutBucketAcl",
    "get-policy": "GetBucketPolicy",
    "put-policy": "PutBucketPolicy",
    "delete-bucket": "DeleteBucket",
}
ALL = " ".join(ACTIONS)
READS = "get list get-acl get-bucket-acl get-policy"
ALLOW = statement(action=["s3:GetObject", "s3:PutObject", "s3:ListBucket"])
DENY = statement("Deny")
BLOCK = {"s3:public-access-block": "1111"}


def test_policy_binds_to_user_ids_not_names():
    """A later holder of the name is not matched, and a renamed user still is."""
    arn = "arn:aws:iam::other:user/sam"
    bucket = policy(statement(principal={"AWS": arn}))
    assert is_allowed(OTHER_OPERATOR, "GetObject", bucket)
    for name_id, should_match in (("id-sam", True), ("id-another", False)):
        bound_bucket = bucket | {"s3:policy-people": json.dumps({arn: [name_id]})}
        assert is_allowed(OTHER_OPERATOR, "GetObject", bound_bucket) is should_match
        assert (
            is_allowed(OTHER_OPERATOR._replace(user="samantha"), "GetObject", bound_bucket)
            is should_match
        )


def canned(name):
    return acl.encode(acl.canned(name, "AUTH_own", "AUTH_own"))


def canned_acls(name):
    """Return bucket and object attributes that both have a canned ACL."""
    return {"s3:acl": canned(name)}, {"s3:acl": canned(name)}


# Bucket and object attributes, then the allowed operations for the owner, a reader in the same
# project, another project and anonymous.
TABLE = {
    "no grant": ({}, {}, ALL, READS, "", ""),
    "private": (*canned_acls("private"), ALL, READS, "", ""),
    "public-read": (*canned_acls("public-read"), ALL, READS, "get list", "get list"),
    "public-read-write": (
        *canned_acls("public-read-write"), ALL, READS + " put", "get list put", "get list put",
    ),
    "authenticated-read": (*canned_acls("authenticated-read"), ALL, READS, "get list", ""),
    "bucket-owner-read": (*canned_acls("bucket-owner-read"), ALL, READS, "", ""),
    "bucket-owner-full-control": (*canned_acls("bucket-owner-full-control"), ALL, READS, "", ""),
    "log-delivery-write": (*canned_acls("log-delivery-write"), ALL, READS, "", ""),
    "policy allows": (policy(ALLOW), {}, ALL, READS + " put", "get put list", "get put list"),
    "policy denies": (policy(DENY), {}, "get-policy put-policy", "", "", ""),
    "policy allows and denies": (policy(ALLOW, DENY), {}, "get-policy put-policy", "", "", ""),
    "public list, policy denies": (
        policy(DENY) | {"s3:acl": canned("public-read")}, {}, "get-policy put-policy", "", "", "",
    ),
    "public list ignored": (
        {"s3:acl": canned("public-read-write"), "s3:public-access-block": "0100"},
        {"s3:acl": canned("public-read")},
        ALL, READS, "", "",
    ),
    "new public lists blocked": (
        {"s3:acl": canned("public-read"), "s3:public-access-block": "1000"},
        {"s3:acl": canned("public-read")},
        ALL, READS, "get list", "get list",
    ),
    "new public policies blocked": (
        policy(ALLOW) | {"s3:public-access-block": "0010"},
        {}, ALL, READS + " put", "get put list", "get put list",
    ),
    "public policy restricted": (
        policy(ALLOW) | {"s3:public-access-block": "0001"}, {}, ALL, READS + " put", "", "",
    ),
    "lists turned off": (
        {"s3:acl": canned("public-read-write"), "s3:ownership": "BucketOwnerEnforced"},
        {"s3:acl": canned("public-read")},
        ALL, READS, "", "",
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", TABLE)
def test_permissions_match_the_documentation_exactly(case):
    """Each caller's whole set is compared, so a failure shows the wrong entry in context."""
    bucket, object_, *expected = TABLE[case]
    for (name, principal), allowed in zip(PRINCIPALS.items(), expected, strict=True):
        actual = {
            operation
            for operation, action in ACTIONS.items()
            if is_allowed(principal, action, bucket, None if operation == "put" else object_)
        }
        assert (name, actual) == (name, set(allowed.split()))


def test_administrator_has_owner_rights_in_every_account():
    """This includes objects written by other accounts, and managing the policy."""
    assert all(is_allowed(ADMINISTRATOR, action) for action in ACTIONS.values())
    assert is_allowed(ADMINISTRATOR, "GetObject", {}, {"s3:owner": "AUTH_other"})
    assert not is_allowed(ADMINISTRATOR, "GetObject", policy(DENY))
    assert is_allowed(ADMINISTRATOR, "DeleteBucketPolicy", policy(DENY))


def test_object_belongs_to_the_account_that_wrote_it():
    """The bucket owner may delete it, but needs a grant to read it.

    A bucket policy cannot grant access to it.
    """
    foreign_object = {"s3:owner": "AUTH_other"}
    assert is_allowed(OTHER_OPERATOR, "GetObject", {}, foreign_object)
    assert is_allowed(OTHER_OPERATOR, "PutObjectAcl", {}, foreign_object)
    assert not is_allowed(OTHER_OPERATOR, "DeleteObject", {}, foreign_object)
    assert is_allowed(OWNER, "DeleteObject", {}, foreign_object)
    assert not is_allowed(OWNER, "GetObject", {}, foreign_object)
    assert not is_allowed(ANONYMOUS_USER, "GetObject", policy(ALLOW), foreign_object)
    granted = acl.encode(acl.canned("bucket-owner-read", "AUTH_other", "AUTH_own"))
    assert is_allowed(OWNER, "GetObject", {}, foreign_object | {"s3:acl": granted})
    assert not is_allowed(OWNER, "GetObjectAcl", {}, foreign_object | {"s3:acl": granted})
    assert is_allowed(OWNER, "GetObject", {"s3:ownership": "BucketOwnerEnforced"}, foreign_object)
    assert not is_allowed(
        OTHER_OPERATOR, "GetObject", {"s3:ownership": "BucketOwnerEnforced"}, foreign_object
    )
    assert not is_allowed(OTHER_OPERATOR, "GetObject", policy(DENY), foreign_object)


def test_write_grant_covers_only_new_and_own_objects():
    """The grantee cannot replace or delete objects of other accounts."""
    bucket = {"s3:acl": canned("public-read-write")}
    assert is_allowed(ANONYMOUS_USER, "PutObject", bucket)
    assert not is_allowed(ANONYMOUS_USER, "PutObject", bucket, {})
    assert not is_allowed(OTHER_OPERATOR, "DeleteObject", bucket, {})
    assert is_allowed(OTHER_OPERATOR, "PutObject", bucket, {"s3:owner": "AUTH_other"})
    assert is_allowed(OTHER_OPERATOR, "DeleteObject", bucket, {"s3:owner": "AUTH_other"})
    assert not is_allowed(READER, "PutObject", bucket, {})


def test_upload_may_set_an_acl_if_the_caller_owns_the_object():
    """Otherwise PutObjectAcl must be allowed too. A deny of it also applies to uploads."""
    bucket = policy(statement(action="s3:PutObject"))
    assert is_allowed(OTHER_OPERATOR, "PutObjectAcl", bucket, {"s3:owner": "AUTH_other"})
    assert not is_allowed(OTHER_OPERATOR, "PutObjectAcl", bucket, {})
    assert not is_allowed(ANONYMOUS_USER, "PutObjectAcl", bucket, {})
    assert not is_allowed(
        OWNER, "PutObjectAcl", policy(statement("Deny", action="s3:PutObjectAcl")), {}
    )


def test_account_grant_is_limited_by_user_roles():
    """A reader can only read with an account grant. A grant to the user applies fully."""
    account = policy(statement(principal={"AWS": "AUTH_other"}))
    assert is_allowed(OTHER_OPERATOR, "PutObject", account)
    assert is_allowed(OTHER_READER, "GetObject", account)
    assert not is_allowed(OTHER_READER, "PutObject", account)
    user_grant = policy(statement(principal={"AWS": "arn:aws:iam::other:user/gus"}))
    assert is_allowed(OTHER_READER, "PutObject", user_grant)
    assert not is_allowed(OTHER_OPERATOR, "GetObject", user_grant)
    grant = {"s3:acl": f"WRITE={canonical_id('AUTH_other')}"}
    assert is_allowed(OTHER_OPERATOR, "PutObject", grant)
    assert not is_allowed(OTHER_READER, "PutObject", grant)


def test_unreadable_rules_deny_all_but_replacing_the_policy():
    """The cases are an invalid policy, ACL or public access block, and an unknown action."""
    for broken in ("{", '{"Statement": []}', policy(ALLOW)["s3:policy"].replace(":::b", ":::c")):
        assert not is_allowed(OWNER, "GetObject", {"s3:policy": broken})
        assert not is_allowed(ANONYMOUS_USER, "GetObject", {"s3:policy": broken})
        assert is_allowed(OWNER, "PutBucketPolicy", {"s3:policy": broken})
        assert not is_allowed(READER, "PutBucketPolicy", {"s3:policy": broken})
    assert not is_allowed(ANONYMOUS_USER, "GetObject", {}, {"s3:acl": "READ=Everyone"})
    assert not is_allowed(
        ANONYMOUS_USER, "GetObject", policy(ALLOW) | {"s3:public-access-block": "yes"}
    )
    assert not is_allowed(OWNER, "GetObjectFaster")


def test_reason_names_the_deciding_rule():
    """It names a statement by Sid or number, and a grant by its grantee."""
    bucket = policy(statement(Sid="readers"), DENY)
    assert (
        decide(access_request(OWNER, "GetObject"), bucket).reason
        == "statement 2 of the policy denies it"
    )
    bucket = policy(statement(Sid="readers"))
    assert (
        'statement 1 ("readers")'
        in decide(access_request(ANONYMOUS_USER, "GetObject"), bucket).reason
    )
    reason = decide(
        access_request(ANONYMOUS_USER, "ListBucket"), {"s3:acl": "READ=AllUsers"}
    ).reason
    assert "grants READ to AllUsers" in reason


TAGGED = statement(Condition={"StringEquals": {"s3:ExistingObjectTag/open": "yes"}})


@pytest.mark.parametrize(
    ("who", "action", "bucket", "needed"),
    [
        (OWNER, "GetObject", {}, False),
        (OWNER, "GetObject", policy(ALLOW), False),
        (OWNER, "GetObject", policy(TAGGED), True),
        (OWNER, "ListBucket", policy(TAGGED), False),
        (OWNER, "GetObject", {"s3:foreign-writes": "1"}, True),
        (OWNER, "PutObject", {"s3:foreign-writes": "1"}, False),
        (
            OWNER, "GetObject", {"s3:foreign-writes": "1", "s3:ownership": "BucketOwnerEnforced"},
            False,
        ),
        (ADMINISTRATOR, "GetObject", {"s3:foreign-writes": "1"}, False),
        (READER, "PutObject", {}, False),
        (ANONYMOUS_USER, "GetObject", {}, True),
        (ANONYMOUS_USER, "GetObject", {"s3:public-access-block": "0100"}, False),
        (ANONYMOUS_USER, "GetObject", policy(ALLOW), False),
        (ANONYMOUS_USER, "GetObject", policy(DENY), False),
        (ANONYMOUS_USER, "GetObject", {"s3:ownership": "BucketOwnerEnforced"}, False),
        (ANONYMOUS_USER, "PutObject", {}, False),
        (ANONYMOUS_USER, "PutObject", {"s3:acl": "WRITE=AllUsers"}, True),
        (OTHER_OPERATOR, "AbortMultipartUpload", {}, True),
    ],
)  # fmt: skip
def test_object_is_read_first_only_if_it_affects_the_decision(who, action, bucket, needed):
    """The owner's ordinary requests need no extra read."""
    assert needs_object(access_request(who, action), bucket) is needed


def test_object_tags_can_grant_access():
    """The tag values come from the object, never from the request."""
    bucket = policy(TAGGED)
    assert is_allowed(ANONYMOUS_USER, "GetObject", bucket, {"s3:tags": "a=b&open=yes"})
    assert not is_allowed(ANONYMOUS_USER, "GetObject", bucket, {"s3:tags": "open=no"})
    assert not is_allowed(ANONYMOUS_USER, "GetObject", bucket, {})

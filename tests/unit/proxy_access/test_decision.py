"""Tests for access decisions, written by hand from Amazon's documentation."""

from __future__ import annotations

import json

import pytest

from proxy.access import acl
from proxy.access.decision import decide, needs_object
from proxy.access.principal import canonical_id
from tests.unit.proxy_access.principals import (
    ADMINISTRATOR,
    GUEST,
    NOBODY,
    OWNER,
    PEOPLE,
    READER,
    STRANGER,
    access_request,
    may,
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
    assert may(STRANGER, "GetObject", bucket)
    for name_id, is_meant in (("id-sam", True), ("id-another", False)):
        bound_bucket = bucket | {"s3:policy-people": json.dumps({arn: [name_id]})}
        assert may(STRANGER, "GetObject", bound_bucket) is is_meant
        assert may(STRANGER._replace(user="samantha"), "GetObject", bound_bucket) is is_meant


def canned(name):
    return acl.encode(acl.canned(name, "AUTH_own", "AUTH_own"))


def on_both(name):
    """Return bucket and object attributes that both have a canned ACL."""
    return {"s3:acl": canned(name)}, {"s3:acl": canned(name)}


# Bucket and object attributes, then the allowed operations for the owner, a reader in the same
# project, another project and anonymous.
TABLE = {
    "no grant": ({}, {}, ALL, READS, "", ""),
    "private": (*on_both("private"), ALL, READS, "", ""),
    "public-read": (*on_both("public-read"), ALL, READS, "get list", "get list"),
    "public-read-write": (
        *on_both("public-read-write"), ALL, READS + " put", "get list put", "get list put",
    ),
    "authenticated-read": (*on_both("authenticated-read"), ALL, READS, "get list", ""),
    "bucket-owner-read": (*on_both("bucket-owner-read"), ALL, READS, "", ""),
    "bucket-owner-full-control": (*on_both("bucket-owner-full-control"), ALL, READS, "", ""),
    "log-delivery-write": (*on_both("log-delivery-write"), ALL, READS, "", ""),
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
    for (name, principal), allowed in zip(PEOPLE.items(), expected, strict=True):
        actual = {
            word
            for word, action in ACTIONS.items()
            if may(principal, action, bucket, None if word == "put" else object_)
        }
        assert (name, actual) == (name, set(allowed.split()))


def test_administrator_has_owner_rights_in_every_account():
    """This includes objects written by other accounts, and managing the policy."""
    assert all(may(ADMINISTRATOR, action) for action in ACTIONS.values())
    assert may(ADMINISTRATOR, "GetObject", {}, {"s3:owner": "AUTH_other"})
    assert not may(ADMINISTRATOR, "GetObject", policy(DENY))
    assert may(ADMINISTRATOR, "DeleteBucketPolicy", policy(DENY))


def test_object_belongs_to_the_account_that_wrote_it():
    """The bucket owner may delete it, but needs a grant to read it.

    A bucket policy cannot grant access to it.
    """
    foreign_object = {"s3:owner": "AUTH_other"}
    assert may(STRANGER, "GetObject", {}, foreign_object)
    assert may(STRANGER, "PutObjectAcl", {}, foreign_object)
    assert not may(STRANGER, "DeleteObject", {}, foreign_object)
    assert may(OWNER, "DeleteObject", {}, foreign_object)
    assert not may(OWNER, "GetObject", {}, foreign_object)
    assert not may(NOBODY, "GetObject", policy(ALLOW), foreign_object)
    granted = acl.encode(acl.canned("bucket-owner-read", "AUTH_other", "AUTH_own"))
    assert may(OWNER, "GetObject", {}, foreign_object | {"s3:acl": granted})
    assert not may(OWNER, "GetObjectAcl", {}, foreign_object | {"s3:acl": granted})
    assert may(OWNER, "GetObject", {"s3:ownership": "BucketOwnerEnforced"}, foreign_object)
    assert not may(STRANGER, "GetObject", {"s3:ownership": "BucketOwnerEnforced"}, foreign_object)
    assert not may(STRANGER, "GetObject", policy(DENY), foreign_object)


def test_write_grant_covers_only_new_and_own_objects():
    """The grantee cannot replace or delete objects of other accounts."""
    bucket = {"s3:acl": canned("public-read-write")}
    assert may(NOBODY, "PutObject", bucket)
    assert not may(NOBODY, "PutObject", bucket, {})
    assert not may(STRANGER, "DeleteObject", bucket, {})
    assert may(STRANGER, "PutObject", bucket, {"s3:owner": "AUTH_other"})
    assert may(STRANGER, "DeleteObject", bucket, {"s3:owner": "AUTH_other"})
    assert not may(READER, "PutObject", bucket, {})


def test_upload_may_set_an_acl_if_the_caller_owns_the_object():
    """Otherwise PutObjectAcl must be allowed too. A deny of it also applies to uploads."""
    bucket = policy(statement(action="s3:PutObject"))
    assert may(STRANGER, "PutObjectAcl", bucket, {"s3:owner": "AUTH_other"})
    assert not may(STRANGER, "PutObjectAcl", bucket, {})
    assert not may(NOBODY, "PutObjectAcl", bucket, {})
    assert not may(OWNER, "PutObjectAcl", policy(statement("Deny", action="s3:PutObjectAcl")), {})


def test_account_grant_is_limited_by_user_roles():
    """A reader can only read with an account grant. A grant to the user applies fully."""
    account = policy(statement(principal={"AWS": "AUTH_other"}))
    assert may(STRANGER, "PutObject", account)
    assert may(GUEST, "GetObject", account)
    assert not may(GUEST, "PutObject", account)
    person = policy(statement(principal={"AWS": "arn:aws:iam::other:user/gus"}))
    assert may(GUEST, "PutObject", person)
    assert not may(STRANGER, "GetObject", person)
    grant = {"s3:acl": f"WRITE={canonical_id('AUTH_other')}"}
    assert may(STRANGER, "PutObject", grant)
    assert not may(GUEST, "PutObject", grant)


def test_unreadable_rules_deny_all_but_replacing_the_policy():
    """The cases are an invalid policy, ACL or public access block, and an unknown action."""
    for broken in ("{", '{"Statement": []}', policy(ALLOW)["s3:policy"].replace(":::b", ":::c")):
        assert not may(OWNER, "GetObject", {"s3:policy": broken})
        assert not may(NOBODY, "GetObject", {"s3:policy": broken})
        assert may(OWNER, "PutBucketPolicy", {"s3:policy": broken})
        assert not may(READER, "PutBucketPolicy", {"s3:policy": broken})
    assert not may(NOBODY, "GetObject", {}, {"s3:acl": "READ=Everyone"})
    assert not may(NOBODY, "GetObject", policy(ALLOW) | {"s3:public-access-block": "yes"})
    assert not may(OWNER, "GetObjectFaster")


def test_reason_names_the_deciding_rule():
    """It names a statement by Sid or number, and a grant by its grantee."""
    bucket = policy(statement(Sid="readers"), DENY)
    assert (
        decide(access_request(OWNER, "GetObject"), bucket).reason
        == "statement 2 of the policy denies it"
    )
    bucket = policy(statement(Sid="readers"))
    assert 'statement 1 ("readers")' in decide(access_request(NOBODY, "GetObject"), bucket).reason
    reason = decide(access_request(NOBODY, "ListBucket"), {"s3:acl": "READ=AllUsers"}).reason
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
        (NOBODY, "GetObject", {}, True),
        (NOBODY, "GetObject", {"s3:public-access-block": "0100"}, False),
        (NOBODY, "GetObject", policy(ALLOW), False),
        (NOBODY, "GetObject", policy(DENY), False),
        (NOBODY, "GetObject", {"s3:ownership": "BucketOwnerEnforced"}, False),
        (NOBODY, "PutObject", {}, False),
        (NOBODY, "PutObject", {"s3:acl": "WRITE=AllUsers"}, True),
        (STRANGER, "AbortMultipartUpload", {}, True),
    ],
)  # fmt: skip
def test_object_is_read_first_only_if_it_affects_the_decision(who, action, bucket, needed):
    """The owner's ordinary requests need no extra read."""
    assert needs_object(access_request(who, action), bucket) is needed


def test_object_tags_can_grant_access():
    """The tag values come from the object, never from the request."""
    bucket = policy(TAGGED)
    assert may(NOBODY, "GetObject", bucket, {"s3:tags": "a=b&open=yes"})
    assert not may(NOBODY, "GetObject", bucket, {"s3:tags": "open=no"})
    assert not may(NOBODY, "GetObject", bucket, {})

"""Tests that the permission summaries agree with the access rules they describe."""

from __future__ import annotations

import json
from typing import Any

import pytest

from core.aws.principal import ANONYMOUS
from proxy.access.decision import AccessRequest, decide
from proxy.access.public_access_block import ALL, ATTRIBUTE
from ringstack.dashboard.pages.storage.bucket_access import error_line_suffix
from ringstack.dashboard.pages.storage.permissions import (
    AccessSettings,
    list_permissions,
    public_read,
    statement_hash,
    statements,
    summary,
    with_statement,
    without_statement,
)

BLOCK_SETTINGS = frozenset({"IgnorePublicAcls", "RestrictPublicBuckets"})
PROJECT = "b" * 32
PUBLIC = public_read("pictures")
BUCKET_ARN = "arn:aws:s3:::pictures"
CONDITION = {"Condition": {"StringEquals": {"aws:UserAgent": "me"}}}


def sentences(*policy_statements: dict[str, Any], **rules: Any) -> list[str]:
    """Return the summary sentences for a policy."""
    lines = list_permissions(
        AccessSettings(policy_of(*policy_statements), **rules), "pictures", {PROJECT: "demo"}
    )
    return [f"{line.principal} {line.sentence}" for line in lines]


def policy_of(*policy_statements: dict[str, Any]) -> str:
    return (
        json.dumps({"Version": "2012-10-17", "Statement": policy_statements})
        if policy_statements
        else ""
    )


@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        ({}, "Everyone may read all objects"),
        ({"Effect": "Deny"}, "Everyone may not read all objects"),
        ({"Principal": {"AWS": PROJECT}}, "project demo may read all objects"),
        (
            {
                "Principal": {"AWS": f"arn:aws:iam::{PROJECT}:user/sam"},
                "Action": ["s3:DeleteObject", "s3:putobject"],
            },
            "sam of project demo may write, delete all objects",
        ),
        (
            {"Principal": {"AWS": f"arn:aws:iam::{PROJECT}:role/backup"}},
            "role/backup of project demo may read all objects",
        ),
        ({"Action": "s3:ListBucket", "Resource": BUCKET_ARN},
         "Everyone may list the bucket itself"),
        ({"Action": "s3:*", "Resource": f"{BUCKET_ARN}/a*"}, (
"Everyone may perform all actions on objects with the "
"prefix “a”"
)),
        ({"Action": "s3:Get*", **CONDITION}, (
"Everyone may use s3:Get* with all objects, with "
"conditions"
)),
        ({"Resource": f"{BUCKET_ARN}/a?b*"}, "Everyone may read “a?b*”"),
        ({"Principal": {"AWS": ["*", PROJECT]}}, "Everyone may read all objects"),
    ],
)  # fmt: skip
def test_statement_is_described_in_words(change: dict[str, Any], sentence: str) -> None:
    assert sentences(PUBLIC | change) == [sentence]


def test_acls_are_described_in_words() -> None:
    """Covers S3 and Swift ACLs, with anonymous access listed first."""
    grants = [("c" * 64, "WRITE"), ("AllUsers", "READ")]
    assert sentences(grants=grants, read=".r:*,.rlistings,x:*") == [
        "Everyone may list (bucket ACL)",
        "Everyone may read, list (container ACL)",
        "the project cccccccc… may write new objects (bucket ACL)",
        "members of project x may read, list (container ACL)",
    ]
    blocked = list_permissions(
        AccessSettings(read=".r:*,*:*,x:*", block=BLOCK_SETTINGS), "pictures", {}
    )
    assert [line.principal for line in blocked if not line.is_blocked] == ["members of project x"]


@pytest.mark.parametrize("blocked", [False, True])
@pytest.mark.parametrize(
    "given",
    [
        [],
        [PUBLIC],
        [PUBLIC | {"Effect": "Deny"}],
        [PUBLIC | {"Principal": {"AWS": PROJECT}}],
        [PUBLIC | {"Principal": {"AWS": PROJECT}}, public_read("pictures", "a")],
        [{**PUBLIC, "Action": "s3:G*t*"}],
    ],
)
def test_public_summary_matches_actual_access(given: list[dict[str, Any]], blocked: bool) -> None:
    """The reference is the real authorization decision for an anonymous request."""
    attributes = {"s3:policy": policy_of(*given)} if given else {}
    if blocked:
        attributes[ATTRIBUTE] = ALL.encoded()
    request = AccessRequest(ANONYMOUS, "s3:GetObject", "AUTH_" + "a" * 32, "pictures", "a/b")
    rules = AccessSettings(policy_of(*given), block=BLOCK_SETTINGS if blocked else frozenset())
    lines = list_permissions(rules, "pictures", {})
    is_allowed = decide(request, attributes, {}).allowed
    assert any(line.is_public for line in lines) == is_allowed
    assert summary(lines, "own").startswith("Everyone") == is_allowed


def test_statements_can_be_added_and_removed() -> None:
    """Duplicates are ignored, and removing the last statement removes the policy."""
    with_wildcards = public_read("pictures", "what?*")
    assert with_wildcards["Resource"] == f"{BUCKET_ARN}/what${{?}}${{*}}*"
    both = with_statement(
        with_statement(with_statement("", PUBLIC), with_wildcards), with_wildcards
    )
    assert statements(both) == [PUBLIC, with_wildcards]
    remaining = without_statement(both, statement_hash(PUBLIC))
    assert statements(remaining) == [with_wildcards]
    assert without_statement(remaining, statement_hash(with_wildcards)) == ""


def test_error_location_in_policy_text() -> None:
    assert error_line_suffix('{\n"a":\n"b"}', "Invalid thing: b") == " (line 3)"
    assert error_line_suffix('{\n"a" 1}', "No JSON") == " (line 2: Expecting ':' delimiter)"
    assert error_line_suffix("{}", "Missing") == ""

"""Tests that the permission summaries agree with the access rules they describe."""

from __future__ import annotations

import json
from typing import Any

import pytest

from dashboard.pages.storage.bucket_access import error_line_suffix
from dashboard.pages.storage.permissions import (
    AccessSettings,
    list_permissions,
    public_read,
    statement_hash,
    statements,
    summary,
    with_statement,
    without_statement,
)
from proxy.access.decision import AccessRequest, decide
from proxy.access.principal import ANONYMOUS
from proxy.access.public_access_block import ALL, ATTRIBUTE

SWITCHES = frozenset({"IgnorePublicAcls", "RestrictPublicBuckets"})
PROJECT = "b" * 32
PUBLIC = public_read("pictures")
PLACE = "arn:aws:s3:::pictures"
NARROW = {"Condition": {"StringEquals": {"aws:UserAgent": "me"}}}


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
        ({"Action": "s3:ListBucket", "Resource": PLACE}, "Everyone may list the bucket itself"),
        ({"Action": "s3:*", "Resource": f"{PLACE}/a*"}, (
"Everyone may perform all actions on objects with the "
"prefix “a”"
)),
        ({"Action": "s3:Get*", **NARROW}, (
"Everyone may use s3:Get* with all objects, with "
"conditions"
)),
        ({"Resource": f"{PLACE}/a?b*"}, "Everyone may read “a?b*”"),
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
    blocked = list_permissions(AccessSettings(read=".r:*,*:*,x:*", block=SWITCHES), "pictures", {})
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
    question = AccessRequest(ANONYMOUS, "s3:GetObject", "AUTH_" + "a" * 32, "pictures", "a/b")
    rules = AccessSettings(policy_of(*given), block=SWITCHES if blocked else frozenset())
    lines = list_permissions(rules, "pictures", {})
    is_open = decide(question, attributes, {}).allowed
    assert any(line.is_public for line in lines) == is_open
    assert summary(lines, "own").startswith("Everyone") == is_open


def test_statements_can_be_added_and_removed() -> None:
    """Duplicates are ignored, and removing the last statement removes the policy."""
    odd = public_read("pictures", "what?*")
    assert odd["Resource"] == f"{PLACE}/what${{?}}${{*}}*"
    both = with_statement(with_statement(with_statement("", PUBLIC), odd), odd)
    assert statements(both) == [PUBLIC, odd]
    left = without_statement(both, statement_hash(PUBLIC))
    assert statements(left) == [odd]
    assert without_statement(left, statement_hash(odd)) == ""


def test_error_location_in_policy_text() -> None:
    assert error_line_suffix('{\n"a":\n"b"}', "Invalid thing: b") == " (line 3)"
    assert error_line_suffix('{\n"a" 1}', "No JSON") == " (line 2: Expecting ':' delimiter)"
    assert error_line_suffix("{}", "Missing") == ""

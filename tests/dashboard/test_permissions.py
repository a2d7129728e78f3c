"""Who may do what, in words, against the rules that decide it."""

from __future__ import annotations

import json
from typing import Any

import pytest

from dashboard.pages.storage.bucket_access import line_of
from dashboard.pages.storage.permissions import (
    Rules,
    lines_of,
    mark_of,
    public_read,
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


def said(*given: dict[str, Any], **rules: Any) -> list[str]:
    """The sentences of a policy."""
    lines = lines_of(Rules(policy_of(*given), **rules), "pictures", {PROJECT: "demo"})
    return [f"{one.who} {one.sentence}" for one in lines]


def policy_of(*given: dict[str, Any]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": given}) if given else ""


@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        ({}, "Everybody may read anything here"),
        ({"Effect": "Deny"}, "Everybody may never read anything here"),
        ({"Principal": {"AWS": PROJECT}}, "project demo may read anything here"),
        (
            {"Principal": {"AWS": f"arn:aws:iam::{PROJECT}:user/sam"}, "Action": ["s3:DeleteObject", "s3:putobject"]},
            "sam of project demo may write, delete anything here",
        ),
        (
            {"Principal": {"AWS": f"arn:aws:iam::{PROJECT}:role/backup"}},
            "role/backup of project demo may read anything here",
        ),
        ({"Action": "s3:ListBucket", "Resource": PLACE}, "Everybody may list names in the bucket itself"),
        ({"Action": "s3:*", "Resource": f"{PLACE}/a*"}, "Everybody may do everything with what begins with “a”"),
        ({"Action": "s3:Get*", **NARROW}, "Everybody may use s3:Get* with anything here, under conditions"),
        ({"Resource": f"{PLACE}/a?b*"}, "Everybody may read “a?b*”"),
        ({"Principal": {"AWS": ["*", PROJECT]}}, "Everybody may read anything here"),
    ],
)  # fmt: skip
def test_a_statement_in_words(change: dict[str, Any], sentence: str) -> None:
    assert said(PUBLIC | change) == [sentence]


def test_lists_in_words() -> None:
    """Of S3 and of Swift, and those who are let in without a name first."""
    grants = [("c" * 64, "WRITE"), ("AllUsers", "READ")]
    assert said(grants=grants, read=".r:*,.rlistings,x:*") == [
        "Everybody may list names here, by its access control list",
        "Everybody may read, list names here, by the list of the container",
        "the project cccccccc… may write new objects here, by its access control list",
        "the people of project x may read, list names here, by the list of the container",
    ]
    blocked = lines_of(Rules(read=".r:*,*:*,x:*", block=SWITCHES), "pictures", {})
    assert [one.who for one in blocked if not one.held_back] == ["the people of project x"]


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
def test_what_is_open_is_said_to_be(given: list[dict[str, Any]], blocked: bool) -> None:
    """Asked as somebody without a name, of the code that decides."""
    attributes = {"s3:policy": policy_of(*given)} if given else {}
    if blocked:
        attributes[ATTRIBUTE] = ALL.encoded()
    question = AccessRequest(ANONYMOUS, "s3:GetObject", "AUTH_" + "a" * 32, "pictures", "a/b")
    rules = Rules(policy_of(*given), block=SWITCHES if blocked else frozenset())
    lines = lines_of(rules, "pictures", {})
    is_open = decide(question, attributes, {}).allowed
    assert any(one.is_public for one in lines) == is_open
    assert summary(lines, "own").startswith("Everybody") == is_open


def test_statements_come_and_go() -> None:
    """One at a time; the same one is there once, and without any there is no policy."""
    odd = public_read("pictures", "what?*")
    assert odd["Resource"] == f"{PLACE}/what${{?}}${{*}}*"
    both = with_statement(with_statement(with_statement("", PUBLIC), odd), odd)
    assert statements(both) == [PUBLIC, odd]
    left = without_statement(both, mark_of(PUBLIC))
    assert statements(left) == [odd]
    assert without_statement(left, mark_of(odd)) == ""


def test_where_a_fault_is() -> None:
    assert line_of('{\n"a":\n"b"}', "Invalid thing: b") == " (line 3)"
    assert line_of('{\n"a" 1}', "No JSON") == " (line 2: Expecting ':' delimiter)"
    assert line_of("{}", "Missing") == ""

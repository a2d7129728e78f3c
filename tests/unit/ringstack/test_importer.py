"""The decisions of an import. tests/api/migration compares the policies with a real MinIO."""

from __future__ import annotations

import json

import pytest

from core.aws.policy import parse_identity
from core.aws.principal import Principal
from ringstack.importer import policies
from ringstack.importer.plan import NULL, Plan, Version, oldest_first, plan_key
from store.history.version_order import new_id

A, B, C = (Version("k", name, 10**6, "etag") for name in "abc")
OLD, NEW = (Version("k", NULL, second * 10**6, "etag") for second in (1, 2))
ARN = "arn:aws:s3:::"
ALL = {"Effect": "Allow", "Action": "s3:*", "Resource": f"{ARN}*"}
UNKNOWN = {"Condition": {"StringEquals": {"jwt:groups": "a"}}}


def copy(version: Version) -> Version:
    return version._replace(id=new_id(version.modified_us, bytes.fromhex(version.nonce)).hex())


def test_equal_contents_are_distinct_versions() -> None:
    plan = plan_key([B, C], [A], [copy(A), copy(B)])
    assert plan == Plan([(B, copy(B))], [C], [], [(A, copy(A))], has_conflict=False)
    assert plan_key([A, B], [], [copy(B)]).gaps == [A]


def test_only_own_copies_are_replaced_or_deleted() -> None:
    assert plan_key([NEW], [OLD], [OLD]) == Plan([], [NEW], [], [], has_conflict=False)
    assert plan_key([NEW], [], [OLD]).has_conflict
    assert plan_key([OLD], [], [NEW]).has_conflict
    assert plan_key([A, NEW], [], [OLD, copy(A)]).has_conflict
    assert plan_key([], [OLD], [NEW]).deleted == []


def test_separately_listed_markers_are_merged() -> None:
    marker, newest = (
        B._replace(is_marker=True, modified_us=2 * 10**6),
        C._replace(modified_us=3 * 10**6),
    )
    assert (
        oldest_first([newest, A, marker])
        == oldest_first([newest, marker, A])
        == [A, marker, newest]
    )


@pytest.mark.parametrize(
    ("denial", "action", "resource"),
    [
        ({"Action": "s3:GetObject"}, "s3:GetObjectVersion", "b/k"),
        ({"Action": "s3:GetObjectVersion"}, "s3:GetObject", "b/k"),
        ({"Action": "s3:DeleteObject"}, "s3:DeleteObjectVersion", "b/k"),
        ({"Action": "s3:PutBucketPolicy"}, "s3:PutBucketWebsite", "b"),
        ({"Resource": f"{ARN}b/*"}, "s3:PutBucketPolicy", "b"),
        ({"Resource": ARN + "b/${jwt:sub}/*"}, "s3:GetObject", "b/any/k"),
        (UNKNOWN, "s3:GetObject", "b/k"),
    ],
)
def test_a_denial_covers_at_least_the_same_requests(
    denial: dict, action: str, resource: str
) -> None:
    statements = policies.from_minio({"Statement": [ALL | {"Effect": "Deny"} | denial]}, print)
    assert parse_identity(policies.document_of(statements)).denying(
        Principal(), action, resource, {}
    )


@pytest.mark.parametrize("grant", [UNKNOWN, {"Resource": ARN + "${ldap:user}"}, {"Resource": []}])
def test_an_untranslatable_grant_is_dropped_and_reported(grant: dict) -> None:
    warnings: list[str] = []
    assert policies.from_minio({"Statement": [ALL | grant]}, warnings.append) == []
    assert warnings


def test_a_bucket_is_private_if_a_denial_cannot_be_kept() -> None:
    public = ALL | {"Principal": "*"}
    denial = public | {"Effect": "Deny", "Condition": {"StringNotEquals": {"aws:SourceVpce": "v"}}}
    for statements, is_kept in (([public], True), ([public, denial], False)):
        text = json.dumps({"Statement": statements}).encode()
        assert bool(policies.bucket_policy(text, "b", print, is_minio=False)) == is_kept

"""Tests that every supported condition key has a value, and others are rejected.

The STS keys are tested in `tests/unit/ringstack/services/iam/test_sessions.py`.
"""

from __future__ import annotations

import base64
import hashlib

import pytest

from core.aws import condition, policy
from core.aws.principal import canonical_id
from core.errors import Refused
from tests.unit.proxy.harness import allow, completion_body, deny, policy_document

GRANTEE = f"id={canonical_id('AUTH_partner')}"
SSE = "x-amz-server-side-encryption"
CUSTOMER_KEY = {
    f"{SSE}-customer-algorithm": "AES256",
    f"{SSE}-customer-key": base64.b64encode(b"k" * 32).decode(),
    f"{SSE}-customer-key-md5": base64.b64encode(hashlib.md5(b"k" * 32).digest()).decode(),
}
RETENTION_HEADERS = {
    "x-amz-object-lock-mode": "GOVERNANCE",
    "x-amz-object-lock-retain-until-date": "2095-01-01T00:00:00Z",
}
COPY = {"x-amz-copy-source": "bkt/k", "x-amz-metadata-directive": "REPLACE"}
GET = ("GET", "bkt/k", {})

# Key: the pattern of its value, and the headers of an upload that produce the value
UPLOAD_CASES = {
    "s3:x-amz-acl": ("private", {"x-amz-acl": "private"}),
    **{
        f"s3:x-amz-grant-{name}": (GRANTEE, {f"x-amz-grant-{name}": GRANTEE})
        for name in ("read", "write", "read-acp", "write-acp", "full-control")
    },
    f"s3:{SSE}": ("AES256", {SSE: "AES256"}),
    f"s3:{SSE}-aws-kms-key-id": (
        "alias/aws/s3", {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "alias/aws/s3"},
    ),
    f"s3:{SSE}-customer-algorithm": ("AES256", CUSTOMER_KEY),
    "s3:x-amz-storage-class": ("STANDARD", {"x-amz-storage-class": "STANDARD"}),
    "s3:requestobjecttag/a": ("b", {"x-amz-tagging": "a=b"}),
    "s3:requestobjecttagkeys": ("a", {"x-amz-tagging": "a=b"}),
    "s3:object-lock-legal-hold": ("ON", {"x-amz-object-lock-legal-hold": "ON"}),
    "s3:object-lock-mode": ("GOVERNANCE", RETENTION_HEADERS),
    "s3:object-lock-retain-until-date": ("2095-01-01T*", RETENTION_HEADERS),
    "s3:object-lock-remaining-retention-days": ("?????", RETENTION_HEADERS),
}  # fmt: skip
# Key: the pattern of its value, and a request that produces the value
CASES = {
    **{key: (value, ("PUT", "bkt/new", headers)) for key, (value, headers) in UPLOAD_CASES.items()},
    "aws:currenttime": ("2???-*T*", GET),
    "aws:epochtime": ("??????????", GET),
    "aws:principalaccount": ("own", GET),
    "aws:principalarn": ("arn:aws:iam::own:user/olga", GET),
    "aws:referer": ("page", ("GET", "bkt/k", {"referer": "page"})),
    "aws:securetransport": ("true", GET),
    "aws:sourceip": ("10.1.2.3", GET),
    "aws:useragent": ("tool", ("GET", "bkt/k", {"user-agent": "tool"})),
    "aws:userid": ("id-olga-default", GET),
    "aws:username": ("olga", GET),
    "s3:authtype": ("REST-HEADER", GET),
    "s3:delimiter": ("-", ("GET", "bkt?delimiter=-", {})),
    "s3:existingobjecttag/colour": ("red", GET),
    "s3:if-match": ("*", ("PUT", "bkt/k", {"if-match": "*"})),
    "s3:if-none-match": ("*", ("PUT", "bkt/new", {"if-none-match": "*"})),
    "s3:locationconstraint": ("us-east-1", ("PUT", "newbucket", {})),
    "s3:max-keys": ("5", ("GET", "bkt?max-keys=5", {})),
    "s3:objectcreationoperation": ("true", ("PUT", "bkt/new", {})),
    "s3:prefix": ("p", ("GET", "bkt?prefix=p", {})),
    "s3:resourceaccount": ("own", GET),
    "s3:secondarycheck": ("true", ("PUT", "bkt/new", {"x-amz-tagging": "a=b"})),
    "s3:signatureage": ("?*", GET),
    "s3:signatureversion": ("AWS4-HMAC-SHA256", GET),
    "s3:tlsversion": ("1.3", GET),
    "s3:versionid": ("null", ("GET", "bkt/k?versionId=null", {})),
    "s3:x-amz-copy-source": ("bkt/k", ("PUT", "bkt/new", COPY)),
    "s3:x-amz-metadata-directive": ("REPLACE", ("PUT", "bkt/new", COPY)),
}
STS_KEYS = {"sts:externalid", "sts:rolesessionname"}
LOCATION = (
    b"<CreateBucketConfiguration><LocationConstraint>us-east-1</LocationConstraint>"
    b"</CreateBucketConfiguration>"
)


@pytest.fixture
def bucket(cloud):
    cloud.s3("PUT", "bkt/k", {"x-amz-tagging": "colour=red"}, b"x")
    cloud.configure({"versioning": "enabled", "s3:object-lock": "{}"})
    cloud.tls_version = "1.3"
    return cloud


def send(cloud, key: str, who: str) -> int:
    method, target, headers = CASES[key][1]
    body = LOCATION if target == "newbucket" else b""
    return cloud.s3(method, target, headers, body, who).status


def test_every_accepted_key_has_a_case():
    tags = {condition.OBJECT_TAG + "colour", condition.REQUEST_TAG + "a"}
    assert CASES.keys() | STS_KEYS == condition.KEYS | tags


@pytest.mark.parametrize("key", sorted(CASES.keys() - {"s3:locationconstraint"}))
def test_a_bucket_policy_sees_the_value(bucket, key):
    assert bucket.set_policy(deny("s3:*", StringLike={key: CASES[key][0]})).status == 204
    assert send(bucket, key, "owner") == 403
    assert bucket.set_policy(deny("s3:*", StringEquals={key: "another value"})).status == 204
    assert send(bucket, key, "owner") == 200


@pytest.mark.parametrize("key", sorted(CASES))
def test_an_iam_policy_sees_the_value(bucket, key):
    everything = {**allow("s3:*"), "Resource": "*"}
    for pattern, status in ((CASES[key][0], 403), ("another value", 200)):
        bucket.add_iam_user(
            "u", everything, {**deny("s3:*", StringLike={key: pattern}), "Resource": "*"}
        )
        assert send(bucket, key, "u") == status


@pytest.mark.parametrize(
    "key", ["aws:SourceVpc", "s3:Made-Up", "s3:LocationConstraint", *sorted(STS_KEYS)]
)
def test_a_bucket_policy_with_any_other_key_is_rejected(cloud, key):
    for values in ({key: "x"}, {"aws:Referer": f"${{{key}}}"}):
        reply = cloud.set_policy(deny("s3:*", StringEquals=values))
        assert reply.elements("Code") == ["MalformedPolicy"]


def test_an_iam_policy_with_an_unknown_key_is_rejected():
    statement = {**deny("s3:*", StringEquals={"aws:SourceVpc": "x"}), "Resource": "*"}
    with pytest.raises(Refused, match="invalid condition key"):
        policy.parse_identity(policy_document(statement))


@pytest.mark.parametrize("key", UPLOAD_CASES)
def test_parts_inherit_the_values_of_their_upload(bucket, key):
    pattern, headers = UPLOAD_CASES[key]
    unconditioned = bucket.start_upload("new")
    bucket.set_policy(deny("s3:PutObject", StringNotLike={key: pattern}))
    assert bucket.s3("POST", "bkt/new?uploads").status == 403
    assert bucket.s3("PUT", f"{unconditioned}&partNumber=1", body=b"x").status == 403
    upload = bucket.start_upload("new", headers)
    part_headers = CUSTOMER_KEY if headers is CUSTOMER_KEY else {}
    source = {"x-amz-copy-source": "bkt/k", **part_headers}
    assert bucket.s3("PUT", f"{upload}&partNumber=2", source).status == 200
    part = bucket.s3("PUT", f"{upload}&partNumber=1", part_headers, b"x")
    for _ in range(2):  # A completion may be retried.
        assert bucket.s3("POST", upload, body=completion_body(part)).status == 200


def test_a_part_cannot_supply_a_value_that_its_upload_lacks(cloud):
    upload = cloud.start_upload("k")
    cloud.set_policy(deny("s3:PutObject", Null={"s3:x-amz-acl": "true"}))
    assert cloud.s3("PUT", f"{upload}&partNumber=1", {"x-amz-acl": "private"}, b"x").status == 403


def test_a_write_once_policy_holds_in_both_apis(cloud):
    creates = {"s3:ObjectCreationOperation": "true"}
    cloud.set_policy(deny("s3:PutObject", Null={"s3:if-none-match": "true"}, Bool=creates))
    only_new = {"if-none-match": "*"}
    upload = cloud.start_upload("k")
    body = completion_body(cloud.s3("PUT", f"{upload}&partNumber=1", body=b"x"))
    assert cloud.s3("POST", upload, body=body).status == 403
    assert cloud.s3("POST", upload, only_new, body).status == 200
    assert cloud.swift("PUT", "bkt/other", only_new, b"x").status == 201
    # None of these requests would fail on an existing key, despite the header.
    assert cloud.s3("PUT", "bkt/k", {"if-none-match": '"abc"'}, b"y").status == 403
    assert cloud.swift("POST", "bkt/k", only_new).status == 403
    assert cloud.swift("COPY", "bkt/other", {"destination": "bkt/k", **only_new}).status == 403


def test_if_match_can_be_required_for_deletions(cloud):
    cloud.set_policy(deny("s3:DeleteObject", Null={"s3:if-match": "true"}))
    etag = cloud.s3("PUT", "bkt/k", body=b"x").headers["etag"]
    assert cloud.s3("DELETE", "bkt/k").status == 403
    for entry, errors in (("", ["AccessDenied"]), (f"<ETag>{etag}</ETag>", [])):
        body = f"<Delete><Object><Key>k</Key>{entry}</Object></Delete>".encode()
        assert cloud.s3("POST", "bkt?delete", {"if-match": "*"}, body).elements("Code") == errors


@pytest.mark.parametrize("api", ["s3", "swift"])
@pytest.mark.parametrize(("version", "status"), [("1.2", 403), ("1.3", 200), ("?", 403)])
def test_a_minimum_tls_version_is_enforced(bucket, api, version, status):
    """Behind a TLS-terminating proxy ("?"), only version 1.2 can be assumed."""
    bucket.set_policy(deny("s3:GetObject", NumericLessThan={"s3:TlsVersion": "1.3"}))
    bucket.tls_version = version
    assert getattr(bucket, api)("GET", "bkt/k").status == status


@pytest.mark.parametrize("api", ["s3", "swift"])
def test_a_policy_that_requires_tls_1_2_works_behind_a_proxy(bucket, api):
    bucket.set_policy(deny("s3:GetObject", NumericLessThan={"s3:TlsVersion": "1.2"}))
    bucket.tls_version = "?"
    assert getattr(bucket, api)("GET", "bkt/k").status == 200

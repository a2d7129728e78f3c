"""Tests that a bucket policy applies to every Swift access path to a container."""

from __future__ import annotations

import hmac
import json
import time

import pytest

from core.aws.principal import canonical_id
from tests.support.static_authenticator import Claims, seal


@pytest.fixture
def box(swift):
    """Create two containers, each with one object and a temporary URL key."""
    for name in ("c", "open"):
        swift("PUT", name, headers={"X-Container-Meta-Temp-Url-Key": "k"})
        swift("PUT", name, "o", body=b"x")
    return swift


@pytest.fixture
def rule(box, harness):
    """Return a function that sets a one-statement policy on container `c`."""

    def put(effect, principal, *actions, resource="*", **more):
        statement = {
            "Effect": effect,
            "Principal": principal,
            "Action": [f"s3:{action}" for action in actions],
            "Resource": ["arn:aws:s3:::c", f"arn:aws:s3:::c/{resource}"],
            **more,
        }
        text = json.dumps({"Version": "2012-10-17", "Statement": statement})
        harness.run(harness.store.update_container(box.account, "c", {"s3:policy": text}))

    return put


@pytest.fixture
def bob(harness):
    expires_s = harness.env.wall_us() // 1_000_000 + 1000
    claims = Claims("bob", "AUTH_bob", admin=False, expires_s=expires_s)
    return {"X-Auth-Token": seal(harness.credentials.token_key, claims)}


def temp_url_query(box, method, name="o", container="c"):
    expires = int(time.time()) + 60
    text = f"{method}\n{expires}\n/v1/{box.account}/{container}/{name}"
    mac = hmac.new(b"k", text.encode(), "sha256").hexdigest()
    return f"temp_url_sig={mac}&temp_url_expires={expires}"


def test_deny_applies_to_temporary_urls(box, rule):
    """A temporary URL acts as the creator of the key and does not bypass the policy."""
    assert box("GET", "c", "o", query=temp_url_query(box, "GET"), token=False).body == b"x"
    rule("Deny", "*", "GetObject")
    assert box("GET", "c", "o", query=temp_url_query(box, "GET"), token=False).status == 401
    assert (
        box("PUT", "c", "p", query=temp_url_query(box, "PUT", "p"), token=False, body=b"").status
        == 201
    )
    rule("Deny", "*", "PutObject")
    assert (
        box("PUT", "c", "p", query=temp_url_query(box, "PUT", "p"), token=False, body=b"").status
        == 401
    )


def test_deny_applies_to_form_uploads(box, rule):
    fields = {"max_file_size": "9", "max_file_count": "1", "expires": str(int(time.time()) + 60)}
    text = "\n".join([f"/v1/{box.account}/c", "", *fields.values()])
    fields["signature"] = hmac.new(b"k", text.encode(), "sha256").hexdigest()
    parts = [
        f'--b\r\nContent-Disposition: form-data; name="{k}"\r\n\r\n{v}' for k, v in fields.items()
    ]
    parts.append(
        '--b\r\nContent-Disposition: form-data; name="f"; filename="f"\r\n\r\nhi\r\n--b--\r\n'
    )
    headers = {"Content-Type": "multipart/form-data; boundary=b"}
    body = "\r\n".join(parts).encode()
    assert box("POST", "c", headers=headers, body=body, token=False).status == 201
    rule("Deny", "*", "PutObject")
    assert box("POST", "c", headers=headers, body=body, token=False).status == 401


def test_deny_applies_to_copies_segments_symlinks_and_bulk_deletes(box, rule):
    """Every indirect access to an object is authorised against that object."""
    box("PUT", "open", "dynamic", body=b"", headers={"X-Object-Manifest": "c/o"})
    body = b'[{"path": "/c/o"}]'
    box("PUT", "open", "static", query="multipart-manifest=put", body=body)
    box("PUT", "open", "link", body=b"", headers={"X-Symlink-Target": "c/o"})
    rule("Deny", "*", "GetObject", "DeleteObject", "DeleteBucket")
    for name in ("dynamic", "static", "link"):
        assert box("GET", "open", name).status == 403, name
    assert box("COPY", "c", "o", headers={"Destination": "open/p"}).status == 403
    assert box("PUT", "open", "p", headers={"X-Copy-From": "c/o"}, body=b"").status == 403
    report = box(
        "POST", query="bulk-delete", body=b"/c/o\n/c\n", headers={"Accept": "application/json"}
    ).json()
    assert [status for _, status in report["Errors"]] == ["403 Forbidden"] * 2
    assert box("DELETE", "c").status == 403
    assert box("GET", "c").body == b"o\n"


def test_each_segment_of_new_manifest_is_authorised(box, rule, bob):
    """A policy may allow access to one object in a container but not to another."""
    box("PUT", "c", "public/o", body=b"x")
    box("POST", "open", headers={"X-Container-Write": "AUTH_bob"})
    rule("Allow", {"AWS": "AUTH_bob"}, "GetObject", resource="public/*")
    for paths, status in ((["public/o"], 201), (["o", "public/o"], 400), (["public/o", "o"], 400)):
        body = json.dumps([{"path": f"/c/{path}"} for path in paths]).encode()
        put = box("PUT", "open", "big", query="multipart-manifest=put", body=body, headers=bob)
        assert put.status == status
        assert ("403 Forbidden" in put.text) == (status == 400)


def test_deny_overrides_account_level_access(box, rule, bob):
    """The denial applies to users in the account ACL and to the global administrator."""
    access = json.dumps({"admin": ["AUTH_bob"]})
    assert box("POST", headers={"X-Account-Access-Control": access}).status == 204
    assert box("GET", "c", "o", headers=bob).status == 200
    rule("Deny", "*", "GetObject")
    assert [box("GET", "c", "o", headers=caller).status for caller in (bob, {})] == [403, 403]
    rule("Allow", {"AWS": "somebody"}, "GetObject")
    assert box("GET", "c", "o", headers=bob).status == 200


def test_policy_controls_changes_to_container_settings(box, rule, bob):
    """Each header is a separate action, and only the account may set temporary URL keys."""
    read, meta = {"X-Container-Read": ".r:*"}, {"X-Container-Meta-A": "1"}
    rule("Allow", {"AWS": "AUTH_bob"}, "PutBucketAcl")
    assert box("POST", "c", headers={**bob, **read}).status == 204
    assert box("HEAD", "c").header("x-container-read") == ".r:*"
    for headers in (meta, read | meta, {"X-Container-Meta-Temp-Url-Key": "mine"}, {}):
        assert box("POST", "c", headers={**bob, **headers}).status == 403
    rule("Deny", "*", "PutBucketAcl", "PutBucketVersioning")
    assert box("POST", "c", headers=read).status == 403
    assert box("POST", "c", headers={"X-Versions-Enabled": "true"}).status == 403
    assert box("POST", "c", headers=meta).status == 204


def test_older_versions_require_a_policy_grant(box, rule, bob):
    """A read ACL grants access only to the newest version."""
    box("POST", "c", headers={"X-Versions-Enabled": "true", "X-Container-Read": "AUTH_bob"})
    box("PUT", "c", "o", body=b"new")
    assert box("GET", "c", "o", headers=bob).body == b"new"
    assert box("GET", "c", "o", query="version-id=null", headers=bob).status == 403
    assert box("GET", "c", query="versions", headers=bob).status == 403
    rule("Allow", {"AWS": "AUTH_bob"}, "GetObjectVersion", "ListBucketVersions")
    assert box("GET", "c", "o", query="version-id=null", headers=bob).body == b"x"
    assert len(box("GET", "c", query="versions", headers=bob).json()) == 2


def test_public_access_block_rejects_public_acls(box, harness):
    """With BlockPublicAcls set, a new ACL is accepted only if it is not public."""
    change = {"s3:public-access-block": "1000"}
    harness.run(harness.store.update_container(box.account, "c", change))
    for header in (".r:*", "*:*", "AUTH_bob,.r:example.com"):
        assert box("POST", "c", headers={"X-Container-Read": header}).status == 403
    assert box("POST", "c", headers={"X-Container-Read": "AUTH_bob,.r:-*"}).status == 204


def test_write_grant_allows_only_new_objects(box, harness, bob):
    """An object written through Swift belongs to the container's account, not to the writer."""
    grant = {"s3:acl": f"WRITE={canonical_id('AUTH_bob')}"}
    harness.run(harness.store.update_container(box.account, "c", grant))
    assert box("PUT", "c", "o", body=b"y", headers=bob).status == 403
    assert box("PUT", "c", "new", body=b"y", headers=bob).status == 201
    assert box("PUT", "c", "new", body=b"z", headers=bob).status == 403


def test_version_condition_applies_to_segment_not_manifest(box, harness, bob):
    """A policy denies one version of a segment that a manifest still references."""

    def set_policy(container, *statements):
        resource_arns = [f"arn:aws:s3:::{container}", f"arn:aws:s3:::{container}/*"]
        rules = [
            {"Principal": "*", "Resource": resource_arns, **statement} for statement in statements
        ]
        text = json.dumps({"Version": "2012-10-17", "Statement": rules})
        harness.run(harness.store.update_container(box.account, container, {"s3:policy": text}))

    for name in ("open", "s"):
        box("PUT", name, headers={"X-Versions-Enabled": "true"})
    old = box("PUT", "s", "a", body=b"secret").header("x-object-version-id")
    segments = json.dumps([{"path": "/s/a"}]).encode()
    assert box("PUT", "open", "big", query="multipart-manifest=put", body=segments).status == 201
    box("PUT", "s", "a", body=b"public")
    allow_reads = {"Effect": "Allow", "Action": "s3:GetObject*"}
    old_version_condition = {"StringEquals": {"s3:VersionId": old}}
    set_policy("open", allow_reads)
    set_policy("s", allow_reads)
    assert box("GET", "open", "big", headers=bob).body == b"secret"
    set_policy(
        "s",
        allow_reads,
        {"Effect": "Deny", "Action": "s3:GetObjectVersion", "Condition": old_version_condition},
    )
    assert box("GET", "open", "big", headers=bob).status == 403

"""Tests that policy conditions and principal names also apply to Swift requests."""

from __future__ import annotations

import asyncio
import json

import pytest

from core.auth.identity import Identity as Verified
from core.aws.caller import Identity
from core.http.server import Request
from proxy.large_objects import DLO
from store.record import Draft, ObjectName
from tests.unit.proxy.callers import CALLERS, HOST, OWNER_ACCOUNT, Store, create_store, policy


def send(store: Store, who: str, method: str, path: str, query: str = "", **headers: str) -> int:
    """Return the status of a Swift request."""
    http_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    http_headers = {
        "host": HOST,
        "content-length": "0",
        **({"x-auth-token": who} if who else {}),
        **http_headers,
    }
    raw = {name.encode(): value.encode() for name, value in http_headers.items()}
    request = Request(method, f"/v1/{OWNER_ACCOUNT}{path}", query, raw)
    request.peer = "10.1.2.3"
    request.body.complete = True
    return asyncio.run(store.fronts["swift"].handle(request)).status


def test_path_listing_is_checked_against_the_prefix_condition() -> None:
    """`path` overrides `prefix`, so the condition must be evaluated on `path`."""
    only_open = {"StringEquals": {"s3:prefix": "open/"}}
    store = create_store(
        policy(principal={"AWS": "partner"}, action="s3:ListBucket", Condition=only_open)
    )
    assert send(store, "other", "GET", "/b", "prefix=open/") < 300
    assert send(store, "other", "GET", "/b", "path=open") < 300
    assert send(store, "other", "GET", "/b", "prefix=open/&path=secret") == 403
    assert send(store, "other", "GET", "/b", "prefix=open/&path=") == 403


@pytest.mark.parametrize(
    ("method", "path", "headers"),
    [
        ("COPY", "/b/k", {"destination": "b/new"}),
        ("PUT", "/b/new", {"x_copy_from": "/b/%6b"}),
    ],
)
def test_swift_copy_is_checked_against_the_copy_source_condition(
    method: str, path: str, headers: dict[str, str]
) -> None:
    """The source of a Swift copy becomes the value of s3:x-amz-copy-source."""
    for source, status in (("b/k", 403), ("/b/k", 403), ("b/other", 201)):
        denied = {"StringEquals": {"s3:x-amz-copy-source": source}}
        store = create_store(policy("Deny", action="s3:PutObject", Condition=denied))
        assert send(store, "owner", method, path, **headers) == status


def test_copy_keeps_tags_only_if_the_caller_may_read_them() -> None:
    """A copy of a public object must not reveal tags that the caller cannot read."""
    for action, keeps_tags in (
        ("s3:GetObject", False),
        (["s3:GetObject", "s3:GetObjectTagging"], True),
    ):
        store = create_store(policy(action=action))
        attributes = {"s3:tags": "a=b"}
        tagged = store.store.put_bytes(
            ObjectName(OWNER_ACCOUNT, "b", "k"), b"x", Draft("a/b", attributes, etag="e" * 32)
        )
        asyncio.run(tagged)
        asyncio.run(store.store.create_container("AUTH_partner", "mine", policy=None, change={}))
        destination = {"destination": "mine/k", "destination_account": "AUTH_partner"}
        assert send(store, "other", "COPY", "/b/k", **destination) == 201
        copy = asyncio.run(store.store.get_object(ObjectName("AUTH_partner", "mine", "k")))
        assert ("s3:tags" in copy.record.attributes) is keeps_tags


def user_from_domain(name: str, domain: str) -> Identity:
    """Return a user of `domain` with access to project `partner` of the default domain."""
    verified = Verified(
        user_id=f"id-{name}-{domain}",
        user_name=name,
        user_domain_id=domain,
        project_id="partner",
        project_name="partner",
        project_domain_id="default",
    )
    return Identity(name, "AUTH_partner", verified=verified)


def test_user_with_same_name_in_another_domain_is_not_matched(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A name in a policy refers to the project's domain. Other users are named by ID."""
    monkeypatch.setitem(CALLERS, "visitor", user_from_domain("sam", "elsewhere"))
    for name, other_status, visitor_status in (("sam", 200, 403), ("id-sam-elsewhere", 403, 200)):
        principal = {"AWS": f"arn:aws:iam::partner:user/{name}"}
        store = create_store(policy(principal=principal))
        for dialect in ("s3", "swift"):
            assert store.status(dialect, "other", "GET", "k") == other_status
            assert store.status(dialect, "visitor", "GET", "k") == visitor_status
    partner_policy = policy(principal={"AWS": "partner"})
    text = partner_policy["s3:policy"].replace("arn:aws:s3:::b/*", "arn:aws:s3:::b/${aws:username}")
    store = create_store({"s3:policy": text})
    asyncio.run(
        store.store.put_bytes(
            ObjectName(OWNER_ACCOUNT, "b", "sam"), b"x", Draft("a/b", {}, etag="e" * 32)
        )
    )
    for dialect in ("s3", "swift"):
        assert store.status(dialect, "other", "GET", "sam") == 200
        assert store.status(dialect, "visitor", "GET", "sam") == 403


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_dynamic_large_object_requires_list_permission(dialect: str) -> None:
    """Read permission without list permission must not expose all objects together."""
    for action, status in (("s3:GetObject", 403), (["s3:GetObject", "s3:ListBucket"], 200)):
        store = create_store(policy(action=action))
        manifest = Draft("a/b", {DLO: "b/k"}, etag="e" * 32)
        asyncio.run(store.store.put_bytes(ObjectName(OWNER_ACCOUNT, "b", "all"), b"", manifest))
        assert store.status(dialect, "other", "GET", "all") == status


LIST_ONLY_OPEN_PREFIX = [
    {"Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"},
    {
        "Action": "s3:ListBucket",
        "Resource": "arn:aws:s3:::b",
        "Condition": {"StringLike": {"s3:prefix": "open/*"}},
    },
]


def public_policy(*statements: dict[str, object]) -> dict[str, str]:
    """Return container attributes with a policy that allows the statements to all."""
    full_statements = [
        {"Effect": "Allow", "Principal": "*", **statement} for statement in statements
    ]
    return {"s3:policy": json.dumps({"Version": "2012-10-17", "Statement": full_statements})}


def test_web_listing_is_authorized_for_the_folder_prefix() -> None:
    """The page ignores any prefix in the query, so authorization must ignore it too."""
    rules = public_policy(*LIST_ONLY_OPEN_PREFIX)
    store = create_store({**rules, "meta:web-listings": "true"})
    for folder, status in (("open", 200), ("secret", 401)):
        target = ObjectName(OWNER_ACCOUNT, "b", f"{folder}/x")
        asyncio.run(store.store.put_bytes(target, b"x", Draft("a/b", {}, etag="e" * 32)))
        for query in ("", "prefix=open/", "path=open"):
            assert send(store, "", "GET", f"/b/{folder}/", query) == status, query


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_prefix_condition_ignores_the_query_of_object_requests(dialect: str) -> None:
    """An object request cannot choose the listing prefix, so its query grants nothing."""
    store = create_store(public_policy(*LIST_ONLY_OPEN_PREFIX))
    manifest = Draft("a/b", {DLO: "b/secret/"}, etag="e" * 32)
    asyncio.run(store.store.put_bytes(ObjectName(OWNER_ACCOUNT, "b", "all"), b"", manifest))
    assert store.status(dialect, "other", "GET", "all", "prefix=open/") == 403
    store = create_store(public_policy(LIST_ONLY_OPEN_PREFIX[1]))
    for name in ("k", "none"):
        assert store.status(dialect, "other", "GET", name, "prefix=open/") == 403


def test_versioning_permission_does_not_allow_choosing_an_archive() -> None:
    """Objects move to and from the archive, so other tenants must not choose it."""
    store = create_store(policy(action=["s3:PutBucketVersioning", "s3:PutObject"]))
    asyncio.run(store.store.create_container(OWNER_ACCOUNT, "private", policy=None, change={}))
    for header in ("x_versions_location", "x_history_location"):
        assert send(store, "other", "POST", "/b", **{header: "private"}) == 403
        assert send(store, "owner", "POST", "/b", **{header: "private"}) == 204
        removal = header.replace("x_", "x_remove_")
        assert send(store, "other", "POST", "/b", **{removal: "x"}) == 204
    assert send(store, "other", "POST", "/b", x_versions_enabled="true") == 204


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_conditional_writes_reveal_nothing_without_read_permission(dialect: str) -> None:
    """Otherwise a write-only caller could guess an object's content by repeated tries."""
    for extra_actions, expected_status in (([], 403), (["s3:GetObject"], 412)):
        store = create_store(policy(action=["s3:PutObject", "s3:DeleteObject", *extra_actions]))
        for method in ("PUT", "DELETE"):
            condition_headers = {"if-match": f'"{"f" * 32}"'}
            assert (
                store.status(dialect, "other", method, "k", **condition_headers) == expected_status
            )
        assert store.status(dialect, "other", "PUT", "k", **{"if-none-match": "*"}) == 412
        if dialect == "s3":
            condition_headers = {"x-amz-if-match-size": "7"}
            assert (
                store.status(dialect, "other", "DELETE", "k", **condition_headers)
                == expected_status
            )
        assert store.status(dialect, "other", "DELETE", "k", **{"if-match": "*"}) == 204


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_role_in_acl_applies_only_in_the_containers_project(
    dialect: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise `member` would open a container to the members of every project."""
    for project, status in (("own", 200), ("partner", 403)):
        verified = Verified(user_id="i", project_id=project, roles=("member", "painter"))
        identity = Identity("i", f"AUTH_{project}", operator=False, reader=False, verified=verified)
        monkeypatch.setitem(CALLERS, "someone", identity)
        store = create_store({"swift:read": "painter"})
        assert store.status(dialect, "someone", "GET", "k") == status

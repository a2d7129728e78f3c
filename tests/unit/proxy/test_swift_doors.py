"""What a policy says on a condition holds for requests that say the same in Swift's way; and names mean one person each."""

from __future__ import annotations

import asyncio
import json

import pytest

from core.auth.identity import Identity as Verified
from core.http.server import Request
from proxy.caller import Identity
from proxy.large_objects import DLO
from store.record import Draft, ObjectName
from tests.unit.proxy.test_authorisation import HOST, OWN, PEOPLE, Store, opened, policy


def send(store: Store, who: str, method: str, path: str, query: str = "", **headers: str) -> int:
    """Status of a request to Swift's door."""
    given = {name.replace("_", "-"): value for name, value in headers.items()}
    given = {"host": HOST, "content-length": "0", **({"x-auth-token": who} if who else {}), **given}
    raw = {name.encode(): value.encode() for name, value in given.items()}
    request = Request(method, f"/v1/{OWN}{path}", query, raw)
    request.peer = "10.1.2.3"
    request.body.complete = True
    return asyncio.run(store.fronts["swift"].handle(request)).status


def test_a_listing_by_path() -> None:
    """`path` counts instead of `prefix`, so it is what the condition is asked about."""
    only_open = {"StringEquals": {"s3:prefix": "open/"}}
    store = opened(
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
def test_a_copy(method: str, path: str, headers: dict[str, str]) -> None:
    """Its source is what S3 calls so."""
    for source, status in (("b/k", 403), ("/b/k", 403), ("b/other", 201)):
        denied = {"StringEquals": {"s3:x-amz-copy-source": source}}
        store = opened(policy("Deny", action="s3:PutObject", Condition=denied))
        assert send(store, "owner", method, path, **headers) == status


def test_tags_stay_with_who_may_read_them() -> None:
    """A copy of a public object has no tags that its reader could not have seen."""
    for action, kept in (("s3:GetObject", False), (["s3:GetObject", "s3:GetObjectTagging"], True)):
        store = opened(policy(action=action))
        attributes = {"s3:tags": "a=b"}
        tagged = store.store.put_bytes(
            ObjectName(OWN, "b", "k"), b"x", Draft("a/b", attributes, etag="e" * 32)
        )
        asyncio.run(tagged)
        asyncio.run(store.store.create_container("AUTH_partner", "mine", policy=None, change={}))
        to = {"destination": "mine/k", "destination_account": "AUTH_partner"}
        assert send(store, "other", "COPY", "/b/k", **to) == 201
        copy = asyncio.run(store.store.get_object(ObjectName("AUTH_partner", "mine", "k")))
        assert ("s3:tags" in copy.record.attributes) is kept


def visitor(name: str, domain: str) -> Identity:
    """Somebody of a domain, who works in the project `partner` of the default one."""
    verified = Verified(
        user_id=f"id-{name}-{domain}",
        user_name=name,
        user_domain_id=domain,
        project_id="partner",
        project_name="partner",
        project_domain_id="default",
    )
    return Identity(name, "AUTH_partner", verified=verified)


def test_a_namesake_of_another_domain(monkeypatch: pytest.MonkeyPatch) -> None:
    """A name in a policy means a user of the project's own domain; who comes from elsewhere is named by id."""
    monkeypatch.setitem(PEOPLE, "visitor", visitor("sam", "elsewhere"))
    for name, other, guest in (("sam", 200, 403), ("id-sam-elsewhere", 403, 200)):
        named = {"AWS": f"arn:aws:iam::partner:user/{name}"}
        store = opened(policy(principal=named))
        for dialect in ("s3", "swift"):
            assert store.status(dialect, "other", "GET", "k") == other
            assert store.status(dialect, "visitor", "GET", "k") == guest
    everybody = policy(principal={"AWS": "partner"})
    text = everybody["s3:policy"].replace("arn:aws:s3:::b/*", "arn:aws:s3:::b/${aws:username}")
    store = opened({"s3:policy": text})
    asyncio.run(
        store.store.put_bytes(ObjectName(OWN, "b", "sam"), b"x", Draft("a/b", {}, etag="e" * 32))
    )
    for dialect in ("s3", "swift"):
        assert store.status(dialect, "other", "GET", "sam") == 200
        assert store.status(dialect, "visitor", "GET", "sam") == 403


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_what_is_put_together_by_a_listing(dialect: str) -> None:
    """Who may read objects, but not list them, does not get all of them at once."""
    for action, status in (("s3:GetObject", 403), (["s3:GetObject", "s3:ListBucket"], 200)):
        store = opened(policy(action=action))
        manifest = Draft("a/b", {DLO: "b/k"}, etag="e" * 32)
        asyncio.run(store.store.put_bytes(ObjectName(OWN, "b", "all"), b"", manifest))
        assert store.status(dialect, "other", "GET", "all") == status


OPEN_ALONE = [
    {"Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"},
    {
        "Action": "s3:ListBucket",
        "Resource": "arn:aws:s3:::b",
        "Condition": {"StringLike": {"s3:prefix": "open/*"}},
    },
]


def listing_open_alone(*statements: dict[str, object]) -> dict[str, str]:
    """Attributes of a container in which everybody may list `open/`."""
    told = [{"Effect": "Allow", "Principal": "*", **one} for one in statements]
    return {"s3:policy": json.dumps({"Version": "2012-10-17", "Statement": told})}


def test_pages_of_folders_are_listings_of_these() -> None:
    """Whatever prefix the query names, which a page has no use for."""
    rules = listing_open_alone(*OPEN_ALONE)
    store = opened({**rules, "meta:web-listings": "true"})
    for folder, status in (("open", 200), ("secret", 401)):
        where = ObjectName(OWN, "b", f"{folder}/x")
        asyncio.run(store.store.put_bytes(where, b"x", Draft("a/b", {}, etag="e" * 32)))
        for query in ("", "prefix=open/", "path=open"):
            assert send(store, "", "GET", f"/b/{folder}/", query) == status, query


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_the_prefix_of_a_condition_is_that_of_the_listing(dialect: str) -> None:
    """A request for an object cannot say which it is, and so opens none."""
    store = opened(listing_open_alone(*OPEN_ALONE))
    manifest = Draft("a/b", {DLO: "b/secret/"}, etag="e" * 32)
    asyncio.run(store.store.put_bytes(ObjectName(OWN, "b", "all"), b"", manifest))
    assert store.status(dialect, "other", "GET", "all", "prefix=open/") == 403
    store = opened(listing_open_alone(OPEN_ALONE[1]))
    for name in ("k", "none"):
        assert store.status(dialect, "other", "GET", name, "prefix=open/") == 403


def test_who_may_switch_versions_on_does_not_choose_an_archive() -> None:
    """What is replaced goes there, and comes back from there: other containers of the account are not theirs to name."""
    store = opened(policy(action=["s3:PutBucketVersioning", "s3:PutObject"]))
    asyncio.run(store.store.create_container(OWN, "private", policy=None, change={}))
    for header in ("x_versions_location", "x_history_location"):
        assert send(store, "other", "POST", "/b", **{header: "private"}) == 403
        assert send(store, "owner", "POST", "/b", **{header: "private"}) == 204
        removal = header.replace("x_", "x_remove_")
        assert send(store, "other", "POST", "/b", **{removal: "x"}) == 204
    assert send(store, "other", "POST", "/b", x_versions_enabled="true") == 204


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_conditions_tell_nothing_to_who_may_not_read(dialect: str) -> None:
    """Else whoever may only write or delete could try which object is there, as often as they like."""
    for more, refused in (([], 403), (["s3:GetObject"], 412)):
        store = opened(policy(action=["s3:PutObject", "s3:DeleteObject", *more]))
        for method in ("PUT", "DELETE"):
            told = {"if-match": f'"{"f" * 32}"'}
            assert store.status(dialect, "other", method, "k", **told) == refused
        assert store.status(dialect, "other", "PUT", "k", **{"if-none-match": "*"}) == 412
        if dialect == "s3":
            told = {"x-amz-if-match-size": "7"}
            assert store.status(dialect, "other", "DELETE", "k", **told) == refused
        assert store.status(dialect, "other", "DELETE", "k", **{"if-match": "*"}) == 204


@pytest.mark.parametrize("dialect", ["s3", "swift"])
def test_a_role_in_a_list_is_one_in_the_container_s_own_project(
    dialect: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else `member` would open a container to everybody who is a member of anything."""
    for project, status in (("own", 200), ("partner", 403)):
        verified = Verified(user_id="i", project_id=project, roles=("member", "painter"))
        someone = Identity("i", f"AUTH_{project}", operator=False, reader=False, verified=verified)
        monkeypatch.setitem(PEOPLE, "someone", someone)
        store = opened({"swift:read": "painter"})
        assert store.status(dialect, "someone", "GET", "k") == status

"""Temporary URLs, access rules and ACLs grant nothing beyond their own scope."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from functools import partial

import pytest

from core.auth.access_rules import AccessRule, permits
from core.auth.identity import Identity as Verified
from core.aws.caller import caller_of
from core.http.server import Body, Request
from core.real import RealEnv
from proxy.swift.app import SwiftApi
from ring.policy import Policy
from tests.model.memory_store import MemoryStore
from tests.support.static_authenticator import RootCredentials, StaticAuthenticator

CREDENTIALS = RootCredentials("A", "S", "admin", "key", "AUTH_admin", b"k" * 32)
FAR_FUTURE = 2**33
SECRET = b"the secret list"


def verified_user(user: str, project: str, domain: str = "default", *roles: str) -> Verified:
    """Return a user and project in one domain, with IDs prefixed by the domain."""
    return Verified(
        user_id=f"{domain}-{user}",
        user_name=user,
        user_domain_id=domain,
        project_id=f"{domain}-{project}",
        project_name=project,
        project_domain_id=domain,
        roles=roles or ("member",),
    )


class Cloud:
    """The Swift API over an in-memory store. Each caller's token is its name."""

    def __init__(self) -> None:
        env = RealEnv()
        policy = Policy(0, "gold", "replicated", replicas=3, is_default=True)
        self.gate = StaticAuthenticator(env, CREDENTIALS)
        self.front = SwiftApi(MemoryStore(env.wall_us, (policy,)), env, self.gate)

    def add_caller(self, token: str, verified: Verified, *rules: tuple[str, str]) -> None:
        """Register a caller. `rules` are (method, path) access rules for its token."""
        caller = caller_of(verified)
        if rules:
            access_rules = [AccessRule("object-store", *rule) for rule in rules]
            caller = caller._replace(
                access_rules_allow=partial(permits, access_rules, "object-store")
            )
        self.gate.callers[token] = caller
        if verified.project_domain_id != "default":
            self.gate.domains[caller.account] = verified.project_domain_id

    def __call__(
        self, who: str, method: str, path: str, body: bytes = b"", **headers: str
    ) -> tuple[int, bytes]:
        path, _, query = path.partition("?")
        sent = {name.replace("_", "-").encode(): text.encode() for name, text in headers.items()}
        if who:
            sent[b"x-auth-token"] = who.encode()
        request = Request(method, path, query, {b"host": b"h", **sent})
        request.headers.setdefault(b"content-length", b"%d" % len(body))
        request.body = Body(None, len(body))
        if body:
            request.body.feed(body)
        request.body.finish()
        request.peer = "127.0.0.1"

        async def work() -> tuple[int, bytes]:
            response = await self.front.handle(request)
            data = response.body
            if not isinstance(data, bytes):
                data = b"".join([chunk async for chunk in data])
            return response.status, data

        return asyncio.run(work())


@pytest.fixture
def cloud() -> Cloud:
    """Return a cloud whose owner has a private object and an inbox container."""
    swift = Cloud()
    swift.add_caller("owner", verified_user("ada", "team"))
    for container in ("private", "inbox"):
        assert swift("owner", "PUT", f"/v1/AUTH_default-team/{container}")[0] == 201
    assert swift("owner", "PUT", "/v1/AUTH_default-team/private/list", SECRET)[0] == 201
    return swift


TEAM = "/v1/AUTH_default-team"


def temp_url(method: str, path: str, key: str = "k1") -> str:
    """Return a signed temporary URL."""
    text = f"{method}\n{FAR_FUTURE}\n{path}".encode()
    signature = hmac.new(key.encode(), text, hashlib.sha256).hexdigest()
    return f"{path}?temp_url_sig={signature}&temp_url_expires={FAR_FUTURE}"


@pytest.mark.parametrize("scope", ["account", "container"])
def test_upload_url_cannot_read_other_objects(cloud: Cloud, scope: str) -> None:
    """No header, query or method reaches another object, even in the same container."""
    where = TEAM if scope == "account" else f"{TEAM}/inbox"
    key_header = {f"x_{scope}_meta_temp_url_key": "k1"}
    assert cloud("owner", "POST", where, **key_header)[0] == 204
    assert cloud("owner", "PUT", f"{TEAM}/inbox/other", SECRET)[0] == 201
    for source in ("private/list", "inbox/other"):
        for headers in (
            {"x_copy_from": source},
            {"x_copy_from": f"/{source}", "x_copy_from_account": "AUTH_default-team"},
            {"x_object_manifest": source},
            {"x_symlink_target": source},
        ):
            for method in ("PUT", "POST"):
                cloud("", method, temp_url(method, f"{TEAM}/inbox/upload"), **headers)
        manifest = b'[{"path": "/%s"}]' % source.encode()
        url = temp_url("PUT", f"{TEAM}/inbox/upload")
        cloud("", "PUT", url + "&multipart-manifest=put", manifest)
        cloud("", "COPY", temp_url("PUT", f"{TEAM}/{source}"), destination="inbox/upload")
        assert SECRET not in cloud("", "GET", temp_url("GET", f"{TEAM}/inbox/upload"))[1]
    assert cloud("", "PUT", temp_url("PUT", f"{TEAM}/inbox/upload"), b"mine")[0] == 201
    assert cloud("", "GET", temp_url("GET", f"{TEAM}/inbox/upload")) == (200, b"mine")


def test_access_rules_apply_to_every_referenced_object(cloud: Cloud) -> None:
    """An inbox token cannot escape through a copy, manifest, symlink or bulk delete."""
    inbox = f"{TEAM}/inbox/**"
    rules = [(method, inbox) for method in ("GET", "PUT", "POST", "DELETE")]
    cloud.add_caller("limited", verified_user("ada", "team"), *rules, ("POST", TEAM), ("PUT", TEAM))
    assert cloud("limited", "GET", f"{TEAM}/private/list")[0] == 401
    assert cloud("limited", "GET", f"{TEAM}/private")[0] == 401
    assert cloud("limited", "PUT", f"{TEAM}/inbox/a", x_copy_from="private/list")[0] == 403
    manifest = b'[{"path": "/private/list"}]'
    assert cloud("limited", "PUT", f"{TEAM}/inbox/a?multipart-manifest=put", manifest)[0] == 400
    for header in ("x_symlink_target", "x_object_manifest"):
        cloud("limited", "PUT", f"{TEAM}/inbox/a", **{header: "private/list"})
        assert SECRET not in cloud("limited", "GET", f"{TEAM}/inbox/a")[1]
    names = b"/private/list\n/inbox\n"
    report = cloud("limited", "POST", f"{TEAM}?bulk-delete", names, content_type="text/plain")[1]
    assert b"Number Deleted: 0" in report
    assert cloud("owner", "GET", f"{TEAM}/private/list") == (200, SECRET)
    assert cloud("limited", "PUT", f"{TEAM}/inbox/b", b"mine")[0] == 201
    assert cloud("limited", "PUT", f"{TEAM}/inbox/c", x_copy_from="inbox/b")[0] == 201
    assert cloud("limited", "GET", f"{TEAM}/inbox/c") == (200, b"mine")


def test_access_rules_treat_encoded_slash_as_separator(cloud: Cloud) -> None:
    """`*` matches one segment of the decoded path. Rules may be plain or encoded."""
    cloud.add_caller("lister", verified_user("ada", "team"), ("GET", f"{TEAM}/*"))
    assert cloud("lister", "GET", f"{TEAM}/private")[0] == 200
    assert cloud("lister", "GET", f"{TEAM}/private%2Flist")[0] == 401
    assert cloud("owner", "PUT", f"{TEAM}/inbox/a%20b", b"x")[0] == 201
    for number, path in enumerate((f"{TEAM}/inbox/a b", f"{TEAM}/inbox/a%20b")):
        cloud.add_caller(f"reader{number}", verified_user("ada", "team"), ("GET", path))
        assert cloud(f"reader{number}", "GET", f"{TEAM}/inbox/a%20b") == (200, b"x")


def test_names_in_acls_apply_only_in_default_domain(cloud: Cloud) -> None:
    """For an account in another domain, `team:ada` matches no user, and only IDs do."""
    cloud.add_caller("stranger", verified_user("ada", "team"))
    cloud.add_caller("boss", verified_user("bob", "lab", "east"))
    cloud.add_caller("colleague", verified_user("ada", "team", "east"))
    lab = "/v1/AUTH_east-lab"
    assert cloud("boss", "PUT", f"{lab}/c", x_container_read="team:ada")[0] == 201
    assert cloud("boss", "PUT", f"{lab}/c/o", b"x")[0] == 201
    assert cloud("stranger", "GET", f"{lab}/c/o")[0] == 403
    assert cloud("colleague", "GET", f"{lab}/c/o")[0] == 403
    acl = '{"admin": ["team:ada"]}'
    assert cloud("boss", "POST", lab, x_account_access_control=acl)[0] == 204
    assert cloud("stranger", "GET", f"{lab}/c/o")[0] == 403
    ids = "east-team:east-ada"
    assert cloud("boss", "POST", f"{lab}/c", x_container_read=ids)[0] == 204
    assert cloud("colleague", "GET", f"{lab}/c/o")[0] == 200
    cloud.add_caller("friend", verified_user("eve", "friends"))
    assert cloud("owner", "POST", f"{TEAM}/private", x_container_read="friends:eve")[0] == 204
    assert cloud("friend", "GET", f"{TEAM}/private/list") == (200, SECRET)


def test_acls_without_names_work_while_identity_is_down(cloud: Cloud) -> None:
    """Only a grant by name needs to look up the account's domain."""
    cloud.add_caller("friend", verified_user("eve", "friends"))
    private = f"{TEAM}/private"
    cloud.gate.cut_off = True
    for granted, status in {
        ".r:*": 200,
        "default-friends:*": 200,
        "others:bob": 403,
        "friends:eve": 503,
    }.items():
        assert cloud("owner", "POST", private, x_container_read=granted)[0] == 204
        assert cloud("friend", "GET", f"{private}/list")[0] == status
    for acl, status in {
        '{"read-only": ["default-friends:default-eve"]}': 200,
        '{"admin": ["friends:eve"]}': 503,
    }.items():
        assert cloud("owner", "POST", TEAM, x_account_access_control=acl)[0] == 204
        assert cloud("friend", "GET", f"{private}/list")[0] == status


def test_only_owner_can_change_acls_and_temp_url_keys(cloud: Cloud) -> None:
    """Write access to an account allows neither setting nor removing them."""
    cloud.add_caller("writer", verified_user("eve", "friends"))
    acl = '{"read-write": ["default-friends:default-eve"]}'
    assert cloud("owner", "POST", TEAM, x_account_access_control=acl)[0] == 204
    access_headers = {
        "x_container_read": ".r:*",
        "x_container_write": "*:*",
        "x_container_meta_temp_url_key": "k1",
        "x_container_meta_temp_url_key_2": "k1",
    }
    for method in ("POST", "PUT"):
        assert cloud("writer", method, f"{TEAM}/private", **access_headers)[0] in {202, 204}
    assert cloud("writer", "PUT", f"{TEAM}/new", **access_headers)[0] == 201
    assert cloud("writer", "PUT", f"{TEAM}/new/o", SECRET)[0] == 201
    for path in (f"{TEAM}/private/list", f"{TEAM}/new/o"):
        assert cloud("", "GET", path)[0] == 401
        assert cloud("", "GET", temp_url("GET", path))[0] == 401
    assert cloud("owner", "POST", f"{TEAM}/private", **access_headers)[0] == 204
    removal = {"x_remove_container_read": "x", "x_container_write": ""}
    assert cloud("writer", "POST", f"{TEAM}/private", **removal)[0] == 204
    assert cloud("", "GET", f"{TEAM}/private/list") == (200, SECRET)

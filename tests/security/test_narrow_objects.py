"""Rights that open one thing of an account open nothing else of it: temporary URLs, access rules, ACLs."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from functools import partial

import pytest

from core.auth.access_rules import AccessRule, permits
from core.auth.identity import Identity as Verified
from core.http.server import Body, Request
from core.real import RealEnv
from proxy.caller import caller_of
from proxy.swift.app import SwiftFront
from ring.policy import Policy
from tests.model.memory_store import MemoryStore
from tests.support.static_authenticator import RootCredentials, StaticGate

CREDENTIALS = RootCredentials("A", "S", "admin", "key", "AUTH_admin", b"k" * 32)
FAR = 2**33
SECRET = b"the secret list"


def person(user: str, project: str, domain: str = "default", *roles: str) -> Verified:
    """A user of a project, both of one domain; their ids are their names with the domain's."""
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
    """The Swift dialect over a store in memory; a caller is named by a token of that name."""

    def __init__(self) -> None:
        env = RealEnv()
        policy = Policy(0, "gold", "replicated", replicas=3, is_default=True)
        self.gate = StaticGate(env, CREDENTIALS)
        self.front = SwiftFront(MemoryStore(env.wall_us, (policy,)), env, self.gate)

    def let_in(self, token: str, verified: Verified, *rules: tuple[str, str]) -> None:
        """Know a caller; `rules` (method, path) limit their token."""
        caller = caller_of(verified)
        if rules:
            known = [AccessRule("object-store", *rule) for rule in rules]
            caller = caller._replace(covers=partial(permits, known, "object-store"))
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
    """The owner has a private object and an inbox."""
    made = Cloud()
    made.let_in("owner", person("ada", "team"))
    for container in ("private", "inbox"):
        assert made("owner", "PUT", f"/v1/AUTH_default-team/{container}")[0] == 201
    assert made("owner", "PUT", "/v1/AUTH_default-team/private/list", SECRET)[0] == 201
    return made


TEAM = "/v1/AUTH_default-team"


def signed(method: str, path: str, key: str = "k1") -> str:
    """A temporary URL."""
    text = f"{method}\n{FAR}\n{path}".encode()
    signature = hmac.new(key.encode(), text, hashlib.sha256).hexdigest()
    return f"{path}?temp_url_sig={signature}&temp_url_expires={FAR}"


@pytest.mark.parametrize("scope", ["account", "container"])
def test_an_upload_url_reads_nothing(cloud: Cloud, scope: str) -> None:
    """Not by any header, query or method that names another object, whichever key signed; even in its own container."""
    where = TEAM if scope == "account" else f"{TEAM}/inbox"
    named = {f"x_{scope}_meta_temp_url_key": "k1"}
    assert cloud("owner", "POST", where, **named)[0] == 204
    assert cloud("owner", "PUT", f"{TEAM}/inbox/other", SECRET)[0] == 201
    for source in ("private/list", "inbox/other"):
        for headers in (
            {"x_copy_from": source},
            {"x_copy_from": f"/{source}", "x_copy_from_account": "AUTH_default-team"},
            {"x_object_manifest": source},
            {"x_symlink_target": source},
        ):
            for method in ("PUT", "POST"):
                cloud("", method, signed(method, f"{TEAM}/inbox/upload"), **headers)
        manifest = b'[{"path": "/%s"}]' % source.encode()
        url = signed("PUT", f"{TEAM}/inbox/upload")
        cloud("", "PUT", url + "&multipart-manifest=put", manifest)
        cloud("", "COPY", signed("PUT", f"{TEAM}/{source}"), destination="inbox/upload")
        assert SECRET not in cloud("", "GET", signed("GET", f"{TEAM}/inbox/upload"))[1]
    assert cloud("", "PUT", signed("PUT", f"{TEAM}/inbox/upload"), b"mine")[0] == 201
    assert cloud("", "GET", signed("GET", f"{TEAM}/inbox/upload")) == (200, b"mine")


def test_access_rules_hold_for_every_object_a_request_names(cloud: Cloud) -> None:
    """A token for the inbox reads, replaces and deletes nothing else: by a copy, a manifest, a link or many names at once."""
    inbox = f"{TEAM}/inbox/**"
    rules = [(method, inbox) for method in ("GET", "PUT", "POST", "DELETE")]
    cloud.let_in("limited", person("ada", "team"), *rules, ("POST", TEAM), ("PUT", TEAM))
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


def test_an_encoded_slash_is_a_slash_to_access_rules_too(cloud: Cloud) -> None:
    """`*` stands for one segment of the path as it is served; names may be written plainly or encoded."""
    cloud.let_in("lister", person("ada", "team"), ("GET", f"{TEAM}/*"))
    assert cloud("lister", "GET", f"{TEAM}/private")[0] == 200
    assert cloud("lister", "GET", f"{TEAM}/private%2Flist")[0] == 401
    assert cloud("owner", "PUT", f"{TEAM}/inbox/a%20b", b"x")[0] == 201
    for number, path in enumerate((f"{TEAM}/inbox/a b", f"{TEAM}/inbox/a%20b")):
        cloud.let_in(f"reader{number}", person("ada", "team"), ("GET", path))
        assert cloud(f"reader{number}", "GET", f"{TEAM}/inbox/a%20b") == (200, b"x")


def test_names_in_acls_stay_in_the_default_domain(cloud: Cloud) -> None:
    """`team:ada` of another domain's owner lets in neither Default's `team:ada` nor their own: only ids do."""
    cloud.let_in("stranger", person("ada", "team"))
    cloud.let_in("boss", person("bob", "lab", "east"))
    cloud.let_in("colleague", person("ada", "team", "east"))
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
    cloud.let_in("friend", person("eve", "friends"))
    assert cloud("owner", "POST", f"{TEAM}/private", x_container_read="friends:eve")[0] == 204
    assert cloud("friend", "GET", f"{TEAM}/private/list") == (200, SECRET)


def test_acls_without_names_hold_while_the_identity_service_is_away(cloud: Cloud) -> None:
    """Only a grant by name depends on whose domain an account is in."""
    cloud.let_in("friend", person("eve", "friends"))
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


def test_only_an_owner_lets_others_in(cloud: Cloud) -> None:
    """Who may write in an account sets neither a container's ACLs nor the key of its temporary URLs, nor takes them away."""
    cloud.let_in("writer", person("eve", "friends"))
    acl = '{"read-write": ["default-friends:default-eve"]}'
    assert cloud("owner", "POST", TEAM, x_account_access_control=acl)[0] == 204
    opening = {
        "x_container_read": ".r:*",
        "x_container_write": "*:*",
        "x_container_meta_temp_url_key": "k1",
        "x_container_meta_temp_url_key_2": "k1",
    }
    for method in ("POST", "PUT"):
        assert cloud("writer", method, f"{TEAM}/private", **opening)[0] in {202, 204}
    assert cloud("writer", "PUT", f"{TEAM}/new", **opening)[0] == 201
    assert cloud("writer", "PUT", f"{TEAM}/new/o", SECRET)[0] == 201
    for path in (f"{TEAM}/private/list", f"{TEAM}/new/o"):
        assert cloud("", "GET", path)[0] == 401
        assert cloud("", "GET", signed("GET", path))[0] == 401
    assert cloud("owner", "POST", f"{TEAM}/private", **opening)[0] == 204
    removal = {"x_remove_container_read": "x", "x_container_write": ""}
    assert cloud("writer", "POST", f"{TEAM}/private", **removal)[0] == 204
    assert cloud("", "GET", f"{TEAM}/private/list") == (200, SECRET)

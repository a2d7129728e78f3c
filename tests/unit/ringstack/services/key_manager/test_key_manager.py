"""Tests of the Key Manager API, and of its interface for the load-balancing service."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from core.errors import NotFound, Refused
from core.http.server import Request
from core.sql import rows
from core.timestamps import format_seconds
from ringstack.dashboard.request_context import PageRequest, Reply
from ringstack.services.key_manager import entities, service
from ringstack.services.key_manager.certificates import parse_certificate
from ringstack.services.key_manager.secret_api import SecretAPI, TlsCertificate
from ringstack.services.key_manager.tables import EntityRow, entity
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser
from tests.support.tls_certificates import self_signed

BINARY = "application/octet-stream"
SERVER = self_signed("shop.example.org")


class Client:
    """A user of the Key Manager API."""

    def __init__(self, harness: ConsoleHarness, *login: str) -> None:
        self.harness, self.user = harness, ConsoleUser(harness, *login)
        [mark] = self.user.get("/console/account").values("//body/@data-mark")
        self.user_id, self.project_id = mark.split(".")

    def send(self, method: str, path: str, data: bytes = b"", **headers: str) -> Reply:
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        page = PageRequest(self.harness.console_context, Request("GET", "/", "", {}), {})
        target, headers["x-auth-token"] = (
            f"/key-manager/v1/{path.rsplit('/v1/', maxsplit=1)[-1]}",
            self.user.token,
        )
        reply: Reply = self.harness.run(page.send_to_api(method, target, data, headers))
        return reply

    def call(self, method: str, path: str, body: Any = None, status: int = 200) -> Any:
        reply = self.send(method, path, b"" if body is None else json.dumps(body).encode())
        assert reply.status == status, reply.body
        return json.loads(reply.body or "null")

    def store(self, payload: str | bytes, **fields: Any) -> str:
        body = {"payload": payload, "payload_content_type": "text/plain"}
        if isinstance(payload, bytes):
            body = {"payload": base64.encodebytes(payload).decode(), "payload_content_type": BINARY}
            body["payload_content_encoding"] = "base64"
        return str(self.call("POST", "secrets", body | fields, 201)["secret_ref"])

    def container(self, **payloads: str) -> str:
        references = [
            {"name": name, "secret_ref": self.store(pem)} for name, pem in payloads.items()
        ]
        body = {"type": "certificate", "secret_refs": references}
        return str(self.call("POST", "containers", body, 201)["container_ref"])

    def certificate(self, reference: str) -> TlsCertificate:
        async def load() -> TlsCertificate:
            async with self.harness.database.read() as db:
                api = self.harness.context.require(SecretAPI)
                return await api.load_certificate(db, self.project_id, reference)

        certificate: TlsCertificate = self.harness.run(load())
        return certificate

    def stored_rows(self) -> list[EntityRow]:
        async def load() -> list[EntityRow]:
            async with self.harness.database.read() as db:
                return await rows.filter_by(db, entity, project_id=self.project_id)

        stored: list[EntityRow] = self.harness.run(load())
        return stored


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("secrets"))
    yield Client(harness)
    harness.close()


@pytest.fixture(scope="module")
def demo(admin: Client) -> Client:
    return Client(admin.harness, "demo", "demo")


def add_user(admin: Client, name: str, project_id: str, role: str) -> Client:
    def call(method: str, path: str, body: Any = None) -> Any:
        return admin.harness.call_api(admin.user, method, f"/identity/v3/{path}", body).body

    user = call("POST", "users", {"user": {"name": name, "password": "a-long-password"}})["user"]
    role_id = call("GET", f"roles?name={role}")["roles"][0]["id"]
    call("PUT", f"projects/{project_id}/users/{user['id']}/roles/{role_id}")
    return Client(admin.harness, name, "a-long-password")


def test_payloads_are_returned_unchanged_and_stored_encrypted(demo: Client) -> None:
    text, binary = demo.store("pässword"), demo.store(b"\xff\0key")
    assert demo.send("GET", f"{text}/payload", accept="text/plain").body == "pässword".encode()
    assert demo.send("GET", f"{binary}/payload", accept=BINARY).body == b"\xff\0key"
    assert demo.send("GET", f"{binary}/payload", accept="text/plain").status == 406
    assert demo.call("GET", binary)["content_types"] == {"default": BINARY}
    stored = repr(demo.stored_rows())
    assert "ssword" not in stored
    assert base64.b64encode("pässword".encode()).decode() not in stored


def test_payload_can_be_added_once(demo: Client) -> None:
    secret = demo.call("POST", "secrets/", {"name": "later"}, 201)["secret_ref"]
    assert "content_types" not in demo.call("GET", secret)
    demo.call("GET", f"{secret}/payload", status=404)
    assert demo.send("PUT", secret, b"x", content_type="image/png").status == 415
    for status in (204, 409):
        reply = demo.send("PUT", secret, b"AAE=", content_type=BINARY, content_encoding="base64")
        assert reply.status == status
    assert demo.send("GET", f"{secret}/payload").body == b"\0\1"


def test_invalid_requests_are_rejected(demo: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    text = {"payload_content_type": "text/plain"}
    binary = {"payload_content_type": BINARY, "payload_content_encoding": "base64"}
    for body in (
        *({"payload": "x"}, text, text | {"payload": ""}, binary | {"payload": "!"}),
        *({"payload": "x", "payload_content_type": BINARY}, {"transport_key_id": "x"}),
        *({"expiration": "2001-01-01"}, {"expiration": "soon"}, {"secret_type": "other"}),
    ):
        assert demo.call("POST", "secrets", body, 400)["title"] == "Bad Request"
    demo.call("POST", "secrets", text | {"payload": "x" * 20_001}, 413)
    demo.call("POST", "containers", {"type": "certificate"}, 400)
    demo.call("GET", "secrets?acl_only=true", status=400)
    demo.call("GET", "orders", status=501)
    monkeypatch.setattr(entities, "ENTITIES_MAX", 0)
    demo.call("POST", "secrets", {}, 403)


def test_lists_are_filtered_and_paged(demo: Client) -> None:
    for name in "cab":
        demo.store("x", name=name, algorithm="paged", bit_length=7)
    page = demo.call("GET", "secrets?alg=paged&bits=7&limit=2&sort=name:desc&created=gt:2020-01-01")
    assert ([secret["name"] for secret in page["secrets"]], page["total"]) == (["c", "b"], 3)
    page = demo.call("GET", page["next"])
    assert [secret["name"] for secret in page["secrets"]] == ["a"]
    assert ("next" in page, "previous" in page) == (False, True)
    assert demo.call("GET", "secrets?created=lt:2020-01-01T00:00:00")["total"] == 0


def test_metadata(demo: Client) -> None:
    path = f"{demo.store('x')}/metadata"
    demo.call("PUT", path, {"metadata": {"A": "1", "b": "2"}}, 201)
    demo.call("POST", path, {"key": "a", "value": "3"}, 409)
    demo.call("POST", path, {"key": "c", "value": "3"}, 201)
    demo.call("PUT", f"{path}/a", {"key": "a", "value": "4"})
    demo.call("DELETE", f"{path}/b", status=204)
    assert demo.call("GET", path) == {"metadata": {"a": "4", "c": "3"}}


def test_expired_secret_is_hidden_and_then_deleted(demo: Client) -> None:
    expiration = format_seconds(demo.harness.env.wall_us() + 60_000_000)
    secret = demo.store("x", name="brief", expiration=expiration)
    demo.harness.env.advance(61)
    demo.call("GET", f"{secret}/payload", status=404)
    demo.store("x")
    assert "brief" not in {row["name"] for row in demo.stored_rows()}


def test_only_members_of_the_project_read_payloads(admin: Client, demo: Client) -> None:
    secret = demo.store("x")
    member, reader = (add_user(admin, role, demo.project_id, role) for role in ("member", "reader"))
    admin.call("GET", f"{secret}/payload", status=404)
    admin.call(
        "POST", "containers", {"type": "generic", "secret_refs": [{"secret_ref": secret}]}, 404
    )
    reader.call("GET", secret)
    reader.call("GET", f"{secret}/payload", status=403)
    assert member.send("GET", f"{secret}/payload").status == 200
    demo.call("PUT", f"{secret}/acl", {"read": {"project-access": False}})
    assert [user.send("GET", f"{secret}/payload").status for user in (demo, member)] == [200, 403]
    member.call("DELETE", f"{secret}/acl", status=403)
    demo.call("PATCH", f"{secret}/acl", {"read": {"users": [member.user_id]}})
    assert member.call("GET", f"{secret}/acl")["read"]["project-access"] is False
    with pytest.raises(NotFound):
        demo.certificate(secret)


def test_certificates_are_loaded_from_bundles_and_containers(admin: Client, demo: Client) -> None:
    expected = TlsCertificate(SERVER.chain, SERVER.key)
    secret = demo.store(SERVER.bundle)
    container = demo.container(certificate=f"comment\n{SERVER.chain}", private_key=SERVER.key)
    for reference in (secret, container, secret[-36:]):
        assert demo.certificate(reference) == expected
        with pytest.raises(NotFound):
            admin.certificate(reference)
    api = demo.harness.context.require(SecretAPI)
    assert api.unseal("listener", api.seal("listener", expected)) == expected
    assert "PRIVATE" not in repr(expected)


def test_unusable_certificates_are_refused(demo: Client) -> None:
    with pytest.raises(Refused, match="PKCS#12"):
        demo.certificate(demo.store(SERVER.bundle[:-40]))
    with pytest.raises(Refused, match="without a passphrase"):
        demo.certificate(demo.container(certificate=SERVER.chain))
    with pytest.raises(Refused, match="does not match"):
        parse_certificate(SERVER.chain.encode(), self_signed("other").key.encode())
    weak = self_signed("weak", ec.SECP224R1)
    with pytest.raises(Refused, match="keys must be"):
        parse_certificate(weak.chain.encode(), weak.key.encode())


def test_slow_key_is_refused_without_loading_it(monkeypatch: pytest.MonkeyPatch) -> None:
    # The start of a DSA key in PKCS#8. With a modulus of 20,000 bits, loading one took 4 s.
    start = base64.b64encode(bytes.fromhex("30821000020100301006072a8648ce380401"))
    key = b"-----BEGIN PRIVATE KEY-----\n%b\n-----END PRIVATE KEY-----\n" % start
    monkeypatch.delattr(serialization, "load_pem_private_key")
    with pytest.raises(Refused, match="keys must be"):
        parse_certificate(SERVER.chain.encode(), key + SERVER.key.encode())


def test_slow_bundle_is_interrupted(demo: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "PKCS12_TIMEOUT_S", 0)
    secret = demo.call("POST", "secrets", {}, 201)["secret_ref"]
    assert demo.send("PUT", secret, SERVER.bundle, content_type=BINARY).status == 503


def test_deleted_project_leaves_no_rows(admin: Client) -> None:
    path, harness = "/identity/v3/projects", admin.harness
    project = harness.call_api(admin.user, "POST", path, {"project": {"name": "brief"}}).body[
        "project"
    ]
    member = add_user(admin, "brief", project["id"], "member")
    member.container(certificate="x")
    assert len(member.stored_rows()) == 2
    harness.call_api(admin.user, "DELETE", f"{path}/{project['id']}")
    assert member.stored_rows() == []

"""Credentials, including EC2 keys: encrypted storage and access by their owner."""

from __future__ import annotations

import json
from typing import Any

import sqlalchemy as sa

from authd.credential import credentials
from tests.support.services.identity_harness import IdentityHarness


def demo_ids(harness: IdentityHarness) -> tuple[str, str]:
    """Return the demo user's user ID and project ID."""
    token = harness.demo("GET", "/v3/auth/tokens", headers=subject_header(harness)).body["token"]
    return token["user"]["id"], token["project"]["id"]


def subject_header(harness: IdentityHarness) -> dict[str, str]:
    """Return a header that makes the demo user's token the subject token."""
    return {"x-subject-token": harness.token("demo")}


def create_ec2_credential(harness: IdentityHarness) -> dict[str, Any]:
    """Create an EC2 credential for the demo user."""
    user_id, project_id = demo_ids(harness)
    path = f"/v3/users/{user_id}/credentials/OS-EC2"
    reply = harness.demo("POST", path, {"tenant_id": project_id})
    assert reply.status == 201, reply
    credential: dict[str, Any] = reply.body["credential"]
    return credential


def test_user_manages_their_own_credential(harness: IdentityHarness) -> None:
    """The owner can create, list, update and delete it, but not transfer it."""
    user_id, _ = demo_ids(harness)
    body = {"credential": {"type": "cert", "blob": "hidden words", "user_id": user_id}}
    created = harness.demo("POST", "/v3/credentials", body).body["credential"]
    path = f"/v3/credentials/{created['id']}"
    assert created["blob"] == "hidden words"
    assert harness.demo("PATCH", path, {"credential": {"blob": "others"}}).status == 200
    listed = harness.demo("GET", f"/v3/credentials?user_id={user_id}&type=cert").body["credentials"]
    assert [credential["blob"] for credential in listed] == ["others"]
    other_user = harness.create("user", name="stranger", password="p" * 8)
    transfer = {"credential": {"user_id": other_user["id"]}}
    assert harness.demo("PATCH", path, transfer).status == 403
    assert harness.demo("DELETE", path).status == 204
    assert harness.admin("GET", path).status == 404
    assert harness.demo("GET", path).status == 403


def test_blobs_are_not_stored_in_plaintext(harness: IdentityHarness) -> None:
    created = create_ec2_credential(harness)

    async def read() -> bytes:
        async with harness.database.read() as db:
            statement = sa.select(credentials.TABLE.c.encrypted_blob).where(
                credentials.TABLE.c.id == credentials.ec2_id(created["access"])
            )
            return bytes((await db.execute(statement)).scalar_one())

    assert created["secret"].encode() not in harness.run(read())


def test_ec2_credential_is_looked_up_by_access_key(harness: IdentityHarness) -> None:
    """Signature verification uses this lookup, and both API views show the same secret."""
    created = create_ec2_credential(harness)

    async def look_up(access: str) -> Any:
        async with harness.database.read() as db:
            return await credentials.get_ec2(db, harness.authority.vault, access)

    stored = harness.run(look_up(created["access"]))
    assert stored["secret"] == created["secret"]
    assert stored["project_id"] == created["tenant_id"]
    assert harness.run(look_up("none")) is None
    path = f"/v3/users/{created['user_id']}/credentials/OS-EC2/{created['access']}"
    assert harness.demo("GET", path).body["credential"]["secret"] == created["secret"]
    general = harness.demo("GET", f"/v3/credentials/{credentials.ec2_id(created['access'])}").body
    assert json.loads(general["credential"]["blob"])["secret"] == created["secret"]
    assert harness.demo("DELETE", path).status == 204
    assert harness.run(look_up(created["access"])) is None


def test_ec2_blob_without_a_key_or_with_a_new_binding_is_rejected(
    harness: IdentityHarness,
) -> None:
    """The blob must be an object with an access key, and its type and trust cannot change."""
    user_id, project_id = demo_ids(harness)
    fields = {"type": "ec2", "user_id": user_id, "project_id": project_id}
    for blob in (
        "",
        "[]",
        "{}",
        '{"secret": "s"}',
        '{"access": 7}',
        '{"access":"a","trust_id":"t"}',
    ):
        reply = harness.demo("POST", "/v3/credentials", {"credential": {**fields, "blob": blob}})
        assert reply.status == 400, blob
    good = {"credential": {**fields, "blob": '{"access": "a1", "secret": "s"}'}}
    created = harness.demo("POST", "/v3/credentials", good).body["credential"]
    assert created["id"] == credentials.ec2_id("a1")
    assert harness.demo("POST", "/v3/credentials", good).status == 409
    path = f"/v3/credentials/{created['id']}"
    bound = {"credential": {"blob": '{"access": "a1", "trust_id": "t"}'}}
    assert harness.demo("PATCH", path, bound).status == 400
    assert harness.demo("PATCH", path, {"credential": {"type": "cert"}}).status == 400


def test_ec2_credential_keys_can_be_replaced(harness: IdentityHarness) -> None:
    """The new keys replace the old ones, unless another credential has that access key."""
    first, second = create_ec2_credential(harness), create_ec2_credential(harness)
    path = f"/v3/credentials/{credentials.ec2_id(first['access'])}"

    def keys(access: str) -> dict[str, Any]:
        return {"credential": {"blob": json.dumps({"access": access, "secret": "new"})}}

    assert harness.demo("PATCH", path, keys(second["access"])).status == 409
    fresh_key = f"{first['access']}-new"
    assert harness.demo("PATCH", path, keys(fresh_key)).status == 200
    ec2_path = f"/v3/users/{first['user_id']}/credentials/OS-EC2"
    assert harness.demo("GET", f"{ec2_path}/{fresh_key}").body["credential"]["secret"] == "new"
    assert harness.demo("GET", f"{ec2_path}/{first['access']}").status == 404


def test_other_users_ec2_credentials_are_not_readable(harness: IdentityHarness) -> None:
    """Authorization depends on the owner, not on the user in the path; admins have access."""
    created = create_ec2_credential(harness)
    harness.create("user", name="thief", password="thief-pass")
    admin = harness.create("user", name="owner", password="p" * 8)
    access = created["access"]
    other = f"/v3/users/{admin['id']}/credentials/OS-EC2"
    assert harness.demo("GET", other).status == 403
    assert harness.demo("POST", other, {"tenant_id": created["tenant_id"]}).status == 403
    assert harness.admin("GET", f"{other}/{access}").status == 200
    thief = harness.login("thief", "thief-pass")
    thief_path = f"/v3/users/{thief.body['token']['user']['id']}/credentials/OS-EC2"
    token = thief.headers["x-subject-token"]
    assert harness.call("GET", f"{thief_path}/{access}", token=token).status == 403
    assert harness.call("DELETE", f"{thief_path}/{access}", token=token).status == 403

"""Tests of quotas and volume transfers."""

from __future__ import annotations

import asyncio
import json

import pytest

from core.http.server import Request
from tests.support.services.block_harness import PROJECTS, BlockStorageHarness
from tests.support.services.identity_harness import reply_of

DEMO_QUOTA_PATH = f"/os-quota-sets/{PROJECTS['demo']}"


def set_quotas(harness: BlockStorageHarness, **limits: int) -> None:
    """Set quotas of the demo project."""
    assert harness.admin("PUT", DEMO_QUOTA_PATH, {"quota_set": limits}).status == 200


def test_quotas_apply_to_volumes_snapshots_and_backups(harness: BlockStorageHarness) -> None:
    """Requests over quota get 413 and do not change the usage."""
    set_quotas(harness, volumes=1, gigabytes=4, snapshots=1, backups=0)
    row = harness.create("volume", size=2)
    assert harness.call("POST", "/volumes", {"volume": {"size": 1}}).status == 413
    harness.create("snapshot", volume_id=row["id"])
    rejected = harness.call("POST", "/snapshots", {"snapshot": {"volume_id": row["id"]}})
    assert rejected.status == 413
    assert rejected.body["overLimit"]["code"] == 413
    assert harness.call("POST", "/backups", {"backup": {"volume_id": row["id"]}}).status == 413
    action = f"/volumes/{row['id']}/action"
    assert harness.call("POST", action, {"os-extend": {"new_size": 3}}).status == 413
    used = harness.call("GET", f"{DEMO_QUOTA_PATH}?usage=true").body["quota_set"]
    assert used["volumes"] == {"limit": 1, "in_use": 1, "reserved": 0}
    assert used["gigabytes"]["in_use"] == 4
    absolute = harness.call("GET", "/limits").body["limits"]["absolute"]
    assert (absolute["maxTotalVolumes"], absolute["totalVolumesUsed"]) == (1, 1)


def test_volume_types_have_separate_quotas(harness: BlockStorageHarness) -> None:
    """A per-type quota applies even if the project's total allows more."""
    harness.admin("POST", "/types", {"volume_type": {"name": "rare"}})
    set_quotas(harness, volumes_rare=1, gigabytes_rare=5)
    harness.create("volume", size=2, volume_type="rare")
    body = {"volume": {"size": 1, "volume_type": "rare"}}
    assert harness.call("POST", "/volumes", body).status == 413
    harness.create("volume", size=1)
    set_quotas(harness, per_volume_gigabytes=3)
    assert harness.call("POST", "/volumes", {"volume": {"size": 4}}).status == 413


@pytest.mark.parametrize(
    "fields",
    [{"apples": 1}, {"volumes": -2}, {"volumes": "many"}, {"volumes": True}, {"volumes": 2**31}],
)
def test_invalid_quota_values_return_400(harness: BlockStorageHarness, fields: object) -> None:
    assert harness.admin("PUT", DEMO_QUOTA_PATH, {"quota_set": fields}).status == 400


def test_only_admin_can_set_quotas(harness: BlockStorageHarness) -> None:
    """A project can read its own quotas. The `default` class applies to all projects."""
    assert harness.call("PUT", DEMO_QUOTA_PATH, {"quota_set": {"volumes": 99}}).status == 403
    assert harness.call("GET", DEMO_QUOTA_PATH).status == 200
    assert harness.call("GET", DEMO_QUOTA_PATH, who="other").status == 403
    invalid_path = f"/os-quota-sets/{'x' * 65}"
    assert harness.admin("PUT", invalid_path, {"quota_set": {"volumes": 1}}).status == 400
    body = {"quota_class_set": {"volumes": 7}}
    assert harness.admin("PUT", "/os-quota-class-sets/default", body).status == 200
    assert harness.call("GET", DEMO_QUOTA_PATH).body["quota_set"]["volumes"] == 7
    set_quotas(harness, volumes=3)
    assert harness.admin("DELETE", DEMO_QUOTA_PATH).status == 200
    assert harness.call("GET", f"{DEMO_QUOTA_PATH}/defaults").body["quota_set"]["volumes"] == 7


def test_concurrent_requests_cannot_exceed_quota(harness: BlockStorageHarness) -> None:
    set_quotas(harness, volumes=3)
    harness.settles = False

    async def create_volume() -> int:
        data = json.dumps({"volume": {"size": 1}}).encode()
        sent = {b"host": b"cloud.test", b"content-type": b"application/json"}
        sent[b"x-auth-token"] = harness.token("demo").encode()
        request = Request("POST", "/volume/v3/volumes", "", sent)
        request.body.length = len(data)
        request.body.feed(data)
        request.body.finish()
        return reply_of(await harness.app.handle(request)).status

    async def storm() -> list[int]:
        return list(await asyncio.gather(*(create_volume() for _ in range(10))))

    assert sorted(harness.run(storm())) == [202] * 3 + [413] * 7


@pytest.mark.parametrize("path", ["/os-volume-transfer", "/volume-transfers"])
def test_volume_transfer_requires_auth_key_and_quota(
    harness: BlockStorageHarness, path: str
) -> None:
    """A transfer can be accepted once, and the old owner then loses access."""
    row = harness.create("volume", size=1)
    reply = harness.call("POST", path, {"transfer": {"volume_id": row["id"]}})
    assert reply.status == 202
    transfer_id, key = reply.body["transfer"]["id"], reply.body["transfer"]["auth_key"]
    assert harness.status("volume", row["id"]) == "awaiting-transfer"
    assert harness.call("POST", path, {"transfer": {"volume_id": row["id"]}}).status == 400
    accept = f"{path}/{transfer_id}/accept"
    wrong = {"accept": {"auth_key": "0" * 32}}
    assert harness.call("POST", accept, wrong, who="other").status == 400
    harness.admin("PUT", f"/os-quota-sets/{PROJECTS['other']}", {"quota_set": {"volumes": 0}})
    right = {"accept": {"auth_key": key}}
    assert harness.call("POST", accept, right, who="other").status == 413
    harness.admin("PUT", f"/os-quota-sets/{PROJECTS['other']}", {"quota_set": {"volumes": 1}})
    assert harness.call("POST", accept, right, who="other").status == 202
    assert harness.call("POST", accept, right).status == 404
    assert harness.call("GET", f"/volumes/{row['id']}").status == 404
    assert harness.call("GET", f"/volumes/{row['id']}", who="other").status == 200


def test_transfer_can_be_cancelled(harness: BlockStorageHarness) -> None:
    """The volume becomes available again. Other projects cannot see the transfer."""
    row = harness.create("volume", size=1)
    reply = harness.call("POST", "/volume-transfers", {"transfer": {"volume_id": row["id"]}})
    path = f"/volume-transfers/{reply.body['transfer']['id']}"
    assert harness.call("GET", path, who="other").status == 404
    assert "auth_key" not in harness.call("GET", path).body["transfer"]
    assert harness.call("DELETE", path).status == 202
    assert harness.status("volume", row["id"]) == "available"

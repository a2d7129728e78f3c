"""The abort of the multipart uploads that a service's grant started."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from core.auth.identity import Identity
from core.aws.caller import AccessKey, IamAttributes
from proxy.s3 import upload_cleanup
from proxy.s3.upload_cleanup import abort_uploads_of
from store import upload_journal
from store.record import PARTS, ListQuery
from tests.unit.proxy.callers import CALLERS, OWNER_ACCOUNT
from tests.unit.proxy.harness import BUCKET, Harness, allow, completion_body, policy_document

GRANT = upload_journal.GRANT_PREFIX + "run"


@pytest.fixture
def harness() -> Iterator[Harness]:
    """A store with two sessions of one role, `run` and `sibling`, in another project."""
    with asyncio.Runner() as runner:
        harness = Harness(runner)
        iam = IamAttributes(((policy_document(allow("s3:*") | {"Resource": "*"}),),), "job")
        for name in ("run", "sibling"):
            grant = upload_journal.GRANT_PREFIX + name
            verified = Identity(user_id="role", access_key=grant)
            identity = CALLERS["other"]._replace(operator=False, verified=verified, iam=iam)
            harness.gate.keys[f"KEY{name}"] = AccessKey("secret", identity)
            harness.run(upload_journal.create(harness.memory, grant))
        assert harness.set_policy({"Effect": "Allow", "Action": "s3:*"}).status in {200, 204}
        harness.rebuild_apis()
        yield harness


def open_keys(harness: Harness) -> list[str]:
    return harness.s3("GET", f"{BUCKET}?uploads").elements("Key")


def test_only_the_unfinished_uploads_of_the_grant_are_aborted(harness: Harness) -> None:
    for who in ("owner", "sibling"):
        harness.start_upload(who, who=who)
    unfinished, finished = (harness.start_upload(key, who="run") for key in ("a", "b"))
    assert harness.s3("PUT", f"{unfinished}&partNumber=1", body=b"x", who="run").status == 200
    part = harness.s3("PUT", f"{finished}&partNumber=1", body=b"y", who="run")
    assert harness.s3("POST", finished, body=completion_body(part), who="run").status == 200
    for _ in range(2):
        harness.run(abort_uploads_of(harness.memory, harness.env, GRANT))
    assert open_keys(harness) == ["owner", "sibling"]
    assert not harness.run(
        harness.memory.list_objects(OWNER_ACCOUNT, BUCKET, ListQuery(), space=PARTS)
    ).rows
    assert harness.s3("GET", f"{BUCKET}/b", who="run").body == b"y"
    assert harness.s3("POST", f"{BUCKET}/late?uploads", who="run").status == 403


def test_an_upload_that_starts_during_the_cleanup_is_aborted(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_bucket = upload_journal.add_bucket

    async def add_and_clean_up(*arguments: Any) -> None:
        await add_bucket(*arguments)
        await abort_uploads_of(harness.memory, harness.env, GRANT)

    monkeypatch.setattr(upload_journal, "add_bucket", add_and_clean_up)
    assert harness.s3("POST", f"{BUCKET}/a?uploads", who="run").status == 403
    assert open_keys(harness) == []


def test_each_call_examines_a_bounded_number_of_uploads(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upload_cleanup, "PAGE_ROWS", 2)
    for key in "abcd":
        harness.start_upload(key, who="owner")
    harness.start_upload("e", who="run")
    results = [harness.run(abort_uploads_of(harness.memory, harness.env, GRANT)) for _ in range(3)]
    assert (results, open_keys(harness)) == ([False, False, True], list("abcd"))

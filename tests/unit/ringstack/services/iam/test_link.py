"""Tests of how IAM changes reach the object store, and how quickly."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from core.errors import Unavailable
from tests.support.services.iam_harness import IamHarness, Key
from tests.unit.authd.feed_harness import PUSH_TIMEOUT_S, FeedHarness, connected_feed
from tests.unit.ringstack.services.iam.iam_resources import create_role, key_of


@pytest.fixture
def line(harness: IamHarness) -> Iterator[FeedHarness]:
    """A service link that follows the harness's identity service."""
    stack = contextlib.AsyncExitStack()
    yield harness.run(stack.enter_async_context(connected_feed(harness)))
    harness.run(stack.aclose())


def wait_for_key(line: FeedHarness, key: Key, condition: Callable[[Any], bool]) -> None:
    """Look up a key as a request would, until `condition` accepts the result."""

    async def poll() -> None:
        async with asyncio.timeout(PUSH_TIMEOUT_S):
            while not condition(await line.link.access_key(key.access, key.token or "")):
                await asyncio.sleep(0.005)

    line.harness.run(poll())


def test_policy_change_reaches_a_cached_key(harness: IamHarness, line: FeedHarness) -> None:
    """It applies to the user's key and to sessions derived from it, and ends none of them."""
    ann = harness.user("ann", Action="s3:GetObject")
    session = key_of(harness.aws("GetSessionToken", ann))
    for key in (ann, session):
        wait_for_key(line, key, lambda key_holder: "GetObject" in key_holder.policies[0][0])
    harness.allow("ann", Action="s3:ListBucket")
    for key in (ann, session):
        wait_for_key(line, key, lambda key_holder: "ListBucket" in key_holder.policies[0][0])


def test_policy_change_does_not_affect_keystone_users(
    harness: IamHarness, line: FeedHarness
) -> None:
    """Their tokens stay valid, and their keys work even if the API process is down."""
    token = harness.token("admin")
    wait_for_key(line, harness.root, lambda key_holder: key_holder is not None)
    ann = harness.user("ann", Action="s3:GetObject")
    wait_for_key(line, ann, lambda key_holder: key_holder is not None)
    harness.allow("ann", Action="s3:ListBucket")
    # Wait for the event without looking up Ann's key, so that its cached policy is outdated.
    wait_for_key(
        line, Key("X", ""), lambda _: line.link.revoked.last == harness.authority.revoked.last
    )
    line.die()
    assert harness.run(line.link.access_key(harness.root.access)) is not None
    assert line.link.verify(token)
    with pytest.raises(Unavailable):
        harness.run(line.link.access_key(ann.access))
    harness.run(line.serve())


def test_role_session_ends_with_the_key_that_assumed_it(
    harness: IamHarness, line: FeedHarness
) -> None:
    """The session ends even though it represents the role and not the user."""
    ann = harness.user("ann")
    arn = create_role(harness, harness.aws("GetCallerIdentity", ann)["Arn"])
    role_key = key_of(harness.aws("AssumeRole", ann, RoleArn=arn, RoleSessionName="one"))
    wait_for_key(
        line, role_key, lambda key_holder: key_holder is not None and key_holder.role == "r"
    )
    harness.aws("DeleteAccessKey", UserName="ann", AccessKeyId=ann.access)
    wait_for_key(line, role_key, lambda key_holder: key_holder is None)

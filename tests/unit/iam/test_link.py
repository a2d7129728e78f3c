"""Tests of how IAM changes reach the object store, and how quickly."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from core.errors import Unavailable
from tests.support.iam_harness import IamHarness, Key
from tests.unit.authd.feed_harness import PUSH_TIMEOUT_S, FeedHarness, connected_feed
from tests.unit.iam.iam_resources import create_role, key_of


@pytest.fixture
def line(site: IamHarness) -> Iterator[FeedHarness]:
    """A service link that follows the harness's identity service."""
    stack = contextlib.AsyncExitStack()
    yield site.run(stack.enter_async_context(connected_feed(site)))
    site.run(stack.aclose())


def wait_for_key(line: FeedHarness, key: Key, holds: Callable[[Any], bool]) -> None:
    """Look up a key as a request would, until `holds` accepts the result."""

    async def poll() -> None:
        async with asyncio.timeout(PUSH_TIMEOUT_S):
            while not holds(await line.link.access_key(key.access, key.token or "")):
                await asyncio.sleep(0.005)

    line.site.run(poll())


def test_policy_change_applies_immediately(site: IamHarness, line: FeedHarness) -> None:
    """It applies to the user's key and to sessions derived from it, and ends none of them."""
    ann = site.user("ann", Action="s3:GetObject")
    session = key_of(site.aws("GetSessionToken", ann))
    for key in (ann, session):
        wait_for_key(line, key, lambda key_holder: "GetObject" in key_holder.policies[0][0])
    site.allow("ann", Action="s3:ListBucket")
    for key in (ann, session):
        wait_for_key(line, key, lambda key_holder: "ListBucket" in key_holder.policies[0][0])


def test_policy_change_does_not_affect_keystone_users(site: IamHarness, line: FeedHarness) -> None:
    """Their tokens stay valid, and their keys work even if the API process is down."""
    token = site.token("admin")
    wait_for_key(line, site.root, lambda key_holder: key_holder is not None)
    ann = site.user("ann", Action="s3:GetObject")
    wait_for_key(line, ann, lambda key_holder: key_holder is not None)
    site.allow("ann", Action="s3:ListBucket")
    # Wait for the event without looking up Ann's key, so that its cached policy is outdated.
    wait_for_key(
        line, Key("X", ""), lambda _: line.link.revoked.last == site.authority.revoked.last
    )
    line.die()
    assert site.run(line.link.access_key(site.root.access)) is not None
    assert line.link.verify(token)
    with pytest.raises(Unavailable):
        site.run(line.link.access_key(ann.access))
    site.run(line.serve())


def test_role_session_ends_with_the_key_that_assumed_it(
    site: IamHarness, line: FeedHarness
) -> None:
    """The session ends even though it represents the role and not the user."""
    ann = site.user("ann")
    arn = create_role(site, site.aws("GetCallerIdentity", ann)["Arn"])
    role_key = key_of(site.aws("AssumeRole", ann, RoleArn=arn, RoleSessionName="one"))
    wait_for_key(
        line, role_key, lambda key_holder: key_holder is not None and key_holder.role == "r"
    )
    site.aws("DeleteAccessKey", UserName="ann", AccessKeyId=ann.access)
    wait_for_key(line, role_key, lambda key_holder: key_holder is None)

"""What the object store hears of IAM, and how fast."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from core.errors import Unavailable
from tests.support.iam_harness import IamSite, Key
from tests.unit.authd.test_followers import WITHIN_S, Line, following
from tests.unit.iam.test_sessions import key_of, role


@pytest.fixture
def line(site: IamSite) -> Iterator[Line]:
    """A service that follows the site."""
    stack = contextlib.AsyncExitStack()
    yield site.run(stack.enter_async_context(following(site)))
    site.run(stack.aclose())


def until(line: Line, key: Key, holds: Callable[[Any], bool]) -> None:
    """Ask for a key as every request does, until the answer is as it should be."""

    async def ask() -> None:
        async with asyncio.timeout(WITHIN_S):
            while not holds(await line.link.access_key(key.access, key.token or "")):
                await asyncio.sleep(0.005)

    line.site.run(ask())


def test_a_change_of_policy_counts_at_once(site: IamSite, line: Line) -> None:
    """For the user's own key and for the sessions that came of it, none of which ends."""
    ann = site.user("ann", Action="s3:GetObject")
    session = key_of(site.aws("GetSessionToken", ann))
    for key in (ann, session):
        until(line, key, lambda found: "GetObject" in found.policies[0][0])
    site.allow("ann", Action="s3:ListBucket")
    for key in (ann, session):
        until(line, key, lambda found: "ListBucket" in found.policies[0][0])


def test_people_do_not_notice_a_change_of_policy(site: IamSite, line: Line) -> None:
    """Neither does a token end that they made, nor their key when the API process is away just then."""
    token = site.token("admin")
    until(line, site.root, lambda found: found is not None)
    ann = site.user("ann", Action="s3:GetObject")
    until(line, ann, lambda found: found is not None)
    site.allow("ann", Action="s3:ListBucket")
    until(line, ann, lambda found: "ListBucket" in found.policies[0][0])
    line.die()
    assert site.run(line.link.access_key(site.root.access)) is not None
    assert line.link.verify(token)
    with pytest.raises(Unavailable):
        site.run(line.link.access_key(ann.access))
    site.run(line.serve())


def test_the_session_of_a_role_ends_with_the_key_that_asked(site: IamSite, line: Line) -> None:
    """Although it stands for somebody else."""
    ann = site.user("ann")
    arn = role(site, site.aws("GetCallerIdentity", ann)["Arn"])
    lent = key_of(site.aws("AssumeRole", ann, RoleArn=arn, RoleSessionName="one"))
    until(line, lent, lambda found: found is not None and found.role == "r")
    site.aws("DeleteAccessKey", UserName="ann", AccessKeyId=ann.access)
    until(line, lent, lambda found: found is None)

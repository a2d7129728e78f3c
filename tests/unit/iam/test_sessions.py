"""Temporary keys: what they may do, and when they end."""

from __future__ import annotations

from typing import Any

import pytest

from authd.accounts import sessions
from authd.credential.access_keys import holder_of
from proxy.access.condition import KEYS
from tests.support.iam_harness import IamSite, Key, document_of
from tests.unit.iam.test_iam import code, manager


def key_of(answer: dict[str, Any]) -> Key:
    """The key in an answer."""
    given = answer["Credentials"]
    return Key(given["AccessKeyId"], given["SecretAccessKey"], given["SessionToken"])


def holder(site: IamSite, key: Key) -> Any:
    return site.run(holder_of(site.authority, key.access, key.token or ""))


def role(site: IamSite, trusted: str, key: Key | None = None, **more: Any) -> str:
    """The ARN of a new role that may read."""
    trust = document_of(Principal={"AWS": trusted}, Action="sts:AssumeRole")
    made = site.aws("CreateRole", key, RoleName="r", AssumeRolePolicyDocument=trust, **more)
    policy = document_of(Action="s3:GetObject")
    site.aws("PutRolePolicy", key, RoleName="r", PolicyName="p", PolicyDocument=policy)
    return str(made["Role"]["Arn"])


def test_a_session_ends_with_its_parent(site: IamSite) -> None:
    """With the key that it was asked for with, and at its own time."""
    parent = site.user("ann", Action="s3:*")
    site.env.advance(-880)  # clients sign by the real clock
    first, second = (
        key_of(site.aws("GetSessionToken", parent, DurationSeconds=900)) for _ in range(2)
    )
    assert holder(site, first).policies == holder(site, parent).policies
    site.env.advance(901)
    assert code(site.aws("GetCallerIdentity", first)) == "ExpiredToken"
    site.env.advance(-21)
    assert site.aws("GetCallerIdentity", first)["Arn"].endswith(":user/ann")
    site.aws("DeleteAccessKey", UserName="ann", AccessKeyId=parent.access)
    assert holder(site, second) is None


def test_a_session_makes_nothing_that_outlives_it(site: IamSite) -> None:
    """Neither another session of the same rights nor a user, whoever asked for it."""
    session = key_of(site.aws("GetSessionToken", DurationSeconds=900))
    assert code(site.aws("GetSessionToken", session)) == "AccessDenied"
    assert code(site.aws("CreateUser", session, UserName="x")) == "AccessDenied"
    ends_us = holder(site, session).ends_us
    arn = role(site, site.aws("GetCallerIdentity")["Account"])
    lent = key_of(site.aws("AssumeRole", session, RoleArn=arn, RoleSessionName="one"))
    assert holder(site, lent).ends_us == ends_us


@pytest.mark.parametrize("part", ["access", "secret", "token"])
def test_a_token_opens_nothing_but_its_own_key(site: IamSite, part: str) -> None:
    """Each part of a key belongs to the others."""
    one, other = (key_of(site.aws("GetSessionToken")) for _ in range(2))
    mixed = one._replace(**{part: getattr(other, part)})
    expected = "SignatureDoesNotMatch" if part == "secret" else "InvalidClientTokenId"
    assert code(site.aws("GetCallerIdentity", mixed)) == expected
    assert sessions.opened(site.authority.vault, one.access, "x" * 9000) is None


def test_a_role_of_another_account_needs_both(site: IamSite) -> None:
    """That it trusts the account, and that the account's own policy lets its user."""
    other = manager(site, "other")
    arn = role(site, site.aws("GetCallerIdentity", other)["Account"])
    ask = {"RoleArn": arn, "RoleSessionName": "one"}
    ann = site.user("ann", key=other)
    assert code(site.aws("AssumeRole", ann, **ask)) == "AccessDenied"
    site.allow("ann", key=other, Action="sts:AssumeRole", Resource=arn)
    found = site.aws("AssumeRole", ann, **ask)
    assert found["AssumedRoleUser"]["Arn"].endswith(":assumed-role/r/one")
    lent = holder(site, key_of(found))
    assert lent.identity.project_id == site.plan.admin_project_id
    assert (lent.role, lent.identity.roles) == ("r", ())
    bob = site.user("bob", Action="*")
    assert code(site.aws("AssumeRole", bob, **ask)) == "AccessDenied"


def test_a_role_trusts_people_and_not_their_names(site: IamSite) -> None:
    """Who is called like somebody who has gone is somebody else."""
    account = site.aws("GetCallerIdentity")["Account"]
    ask = {"RoleSessionName": "one"}
    ann = site.user("ann")
    ask["RoleArn"] = role(site, f"arn:aws:iam::{account}:user/ann")
    assert code(site.aws("AssumeRole", ann, **ask)) == ""
    site.aws("DeleteAccessKey", UserName="ann", AccessKeyId=ann.access)
    site.aws("DeleteUser", UserName="ann")
    assert code(site.aws("AssumeRole", site.user("ann"), **ask)) == "AccessDenied"


def test_a_role_may_ask_for_more_than_a_name(site: IamSite) -> None:
    """An external id, against a confused deputy."""
    condition = {"StringEquals": {"sts:ExternalId": "agreed"}}
    account = site.aws("GetCallerIdentity")["Account"]
    trust = document_of(Principal={"AWS": account}, Action="sts:AssumeRole", Condition=condition)
    arn = site.aws("CreateRole", RoleName="r", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    ask = {"RoleArn": arn, "RoleSessionName": "one"}
    assert code(site.aws("AssumeRole", **ask)) == "AccessDenied"
    assert code(site.aws("AssumeRole", ExternalId="other", **ask)) == "AccessDenied"
    assert code(site.aws("AssumeRole", ExternalId="agreed", **ask)) == ""
    assert code(site.aws("AssumeRole", **{**ask, "RoleArn": arn + "x"})) == "AccessDenied"


def test_a_narrow_session_finds_no_way_out(site: IamSite) -> None:
    """What its own policy does not allow, it cannot assume either, though the other role trusts this one."""
    first = role(site, site.aws("GetCallerIdentity")["Account"])
    trust = document_of(Principal={"AWS": first}, Action="sts:AssumeRole")
    made = site.aws("CreateRole", RoleName="more", AssumeRolePolicyDocument=trust)
    ask = {"RoleArn": made["Role"]["Arn"], "RoleSessionName": "two"}
    for policy, expected in (
        ({}, ""),
        ({"Policy": document_of(Action="s3:GetObject")}, "AccessDenied"),
    ):
        given = site.aws("AssumeRole", RoleArn=first, RoleSessionName="one", **policy)
        assert code(site.aws("AssumeRole", key_of(given), **ask)) == expected, policy


def test_what_is_signed_for_another_service_opens_nothing(site: IamSite) -> None:
    """A signature is for one service."""
    body = b"Action=GetCallerIdentity&Version=2011-06-15"
    for service in ("s3", "iam", "cloudformation"):
        answer = site.read("GetCallerIdentity", site.send("sts", body, site.root, service))
        assert code(answer) == "SignatureDoesNotMatch"


def test_every_condition_key_of_a_trust_policy_has_a_value(site: IamSite) -> None:
    """AssumeRole has no value for the keys of S3, so a trust policy may not name them."""
    account = site.aws("GetCallerIdentity")["Account"]
    for number, key in enumerate(sorted(KEYS)):
        trust = document_of(
            Principal={"AWS": account}, Action="sts:AssumeRole", Condition={"Null": {key: "false"}}
        )
        created = site.aws("CreateRole", RoleName=f"r{number}", AssumeRolePolicyDocument=trust)
        if key.startswith("s3:"):
            assert code(created) == "MalformedPolicyDocument", key
            continue
        request = {"RoleArn": created["Role"]["Arn"], "RoleSessionName": "job", "ExternalId": "id"}
        assert code(site.aws("AssumeRole", **request)) == "", key

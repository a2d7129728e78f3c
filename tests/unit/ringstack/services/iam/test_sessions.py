"""Tests of temporary keys: their permissions and their expiry."""

from __future__ import annotations

from typing import Any

import pytest

from authd.accounts import sessions
from authd.credential.access_keys import get_key_holder
from core.aws.condition import KEYS
from tests.support.services.iam_harness import IamHarness, Key, document_of
from tests.unit.ringstack.services.iam.iam_resources import (
    create_manager,
    create_role,
    error_code,
    key_of,
)


def look_up_key(harness: IamHarness, key: Key) -> Any:
    return harness.run(get_key_holder(harness.authority, key.access, key.token or ""))


def test_session_ends_with_its_parent_key(harness: IamHarness) -> None:
    """A session ends at its expiry time, or when the key that requested it is deleted."""
    parent = harness.user("ann", Action="s3:*")
    harness.env.advance(-880)  # Clients sign with the real clock.
    first, second = (
        key_of(harness.aws("GetSessionToken", parent, DurationSeconds=900)) for _ in range(2)
    )
    assert look_up_key(harness, first).policies == look_up_key(harness, parent).policies
    harness.env.advance(901)
    assert error_code(harness.aws("GetCallerIdentity", first)) == "ExpiredToken"
    harness.env.advance(-21)
    assert harness.aws("GetCallerIdentity", first)["Arn"].endswith(":user/ann")
    harness.aws("DeleteAccessKey", UserName="ann", AccessKeyId=parent.access)
    assert look_up_key(harness, second) is None


def test_session_cannot_create_anything_that_outlives_it(harness: IamHarness) -> None:
    """Regardless of its owner, it can create neither an equivalent session nor a user."""
    session = key_of(harness.aws("GetSessionToken", DurationSeconds=900))
    assert error_code(harness.aws("GetSessionToken", session)) == "AccessDenied"
    assert error_code(harness.aws("CreateUser", session, UserName="x")) == "AccessDenied"
    expires_us = look_up_key(harness, session).ends_us
    arn = create_role(harness, harness.aws("GetCallerIdentity")["Account"])
    role_session = key_of(harness.aws("AssumeRole", session, RoleArn=arn, RoleSessionName="one"))
    assert look_up_key(harness, role_session).ends_us == expires_us


@pytest.mark.parametrize("part", ["access", "secret", "token"])
def test_session_token_works_only_with_its_own_key(harness: IamHarness, part: str) -> None:
    """The access key, secret and token are bound to each other."""
    first, other = (key_of(harness.aws("GetSessionToken")) for _ in range(2))
    mixed = first._replace(**{part: getattr(other, part)})
    expected = "SignatureDoesNotMatch" if part == "secret" else "InvalidClientTokenId"
    assert error_code(harness.aws("GetCallerIdentity", mixed)) == expected
    assert sessions.decrypt_session(harness.authority.vault, first.access, "x" * 9000) is None


def test_cross_account_role_needs_trust_and_permission(harness: IamHarness) -> None:
    """The role must trust the account, and that account's policy must allow its user."""
    other = create_manager(harness, "other")
    arn = create_role(harness, harness.aws("GetCallerIdentity", other)["Account"])
    assume_args = {"RoleArn": arn, "RoleSessionName": "one"}
    ann = harness.user("ann", key=other)
    assert error_code(harness.aws("AssumeRole", ann, **assume_args)) == "AccessDenied"
    harness.allow("ann", key=other, Action="sts:AssumeRole", Resource=arn)
    response = harness.aws("AssumeRole", ann, **assume_args)
    assert response["AssumedRoleUser"]["Arn"].endswith(":assumed-role/r/one")
    role_session = look_up_key(harness, key_of(response))
    assert role_session.identity.project_id == harness.plan.admin_project_id
    assert (role_session.role, role_session.identity.roles) == ("r", ())
    bob = harness.user("bob", Action="*")
    assert error_code(harness.aws("AssumeRole", bob, **assume_args)) == "AccessDenied"


def test_role_trusts_a_user_and_not_the_user_name(harness: IamHarness) -> None:
    """A new user with the name of a deleted user is a different principal."""
    account = harness.aws("GetCallerIdentity")["Account"]
    assume_args = {"RoleSessionName": "one"}
    ann = harness.user("ann")
    assume_args["RoleArn"] = create_role(harness, f"arn:aws:iam::{account}:user/ann")
    assert error_code(harness.aws("AssumeRole", ann, **assume_args)) == ""
    harness.aws("DeleteAccessKey", UserName="ann", AccessKeyId=ann.access)
    harness.aws("DeleteUser", UserName="ann")
    assert (
        error_code(harness.aws("AssumeRole", harness.user("ann"), **assume_args)) == "AccessDenied"
    )


def test_trust_policy_can_require_an_external_id(harness: IamHarness) -> None:
    """An external ID prevents the confused deputy problem."""
    condition = {"StringEquals": {"sts:ExternalId": "agreed"}}
    account = harness.aws("GetCallerIdentity")["Account"]
    trust = document_of(Principal={"AWS": account}, Action="sts:AssumeRole", Condition=condition)
    arn = harness.aws("CreateRole", RoleName="r", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    assume_args = {"RoleArn": arn, "RoleSessionName": "one"}
    assert error_code(harness.aws("AssumeRole", **assume_args)) == "AccessDenied"
    assert (
        error_code(harness.aws("AssumeRole", ExternalId="other", **assume_args)) == "AccessDenied"
    )
    assert error_code(harness.aws("AssumeRole", ExternalId="agreed", **assume_args)) == ""
    assert (
        error_code(harness.aws("AssumeRole", **{**assume_args, "RoleArn": arn + "x"}))
        == "AccessDenied"
    )


def test_session_policy_restricts_role_chaining(harness: IamHarness) -> None:
    """A session cannot assume a role unless its own policy allows it.

    This holds even if the other role trusts it.
    """
    first = create_role(harness, harness.aws("GetCallerIdentity")["Account"])
    trust = document_of(Principal={"AWS": first}, Action="sts:AssumeRole")
    created = harness.aws("CreateRole", RoleName="more", AssumeRolePolicyDocument=trust)
    assume_args = {"RoleArn": created["Role"]["Arn"], "RoleSessionName": "two"}
    for policy, expected in (
        ({}, ""),
        ({"Policy": document_of(Action="s3:GetObject")}, "AccessDenied"),
    ):
        session = harness.aws("AssumeRole", RoleArn=first, RoleSessionName="one", **policy)
        assert error_code(harness.aws("AssumeRole", key_of(session), **assume_args)) == expected, (
            policy
        )


def test_signature_for_another_service_is_rejected(harness: IamHarness) -> None:
    body = b"Action=GetCallerIdentity&Version=2011-06-15"
    for service in ("s3", "iam", "cloudformation"):
        response = harness.read(
            "GetCallerIdentity", harness.send("sts", body, harness.root, service)
        )
        assert error_code(response) == "SignatureDoesNotMatch"


def test_every_condition_key_of_a_trust_policy_has_a_value(harness: IamHarness) -> None:
    """AssumeRole has no value for the keys of S3, so a trust policy may not name them."""
    account = harness.aws("GetCallerIdentity")["Account"]
    for number, key in enumerate(sorted(KEYS)):
        trust = document_of(
            Principal={"AWS": account}, Action="sts:AssumeRole", Condition={"Null": {key: "false"}}
        )
        created = harness.aws("CreateRole", RoleName=f"r{number}", AssumeRolePolicyDocument=trust)
        if key.startswith("s3:"):
            assert error_code(created) == "MalformedPolicyDocument", key
            continue
        request = {"RoleArn": created["Role"]["Arn"], "RoleSessionName": "job", "ExternalId": "id"}
        assert error_code(harness.aws("AssumeRole", **request)) == "", key

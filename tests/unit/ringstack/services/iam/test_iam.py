"""Tests of IAM actions, with botocore building requests and parsing responses."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import unquote

import pytest

from authd.credential.access_keys import get_key_holder, get_signer
from tests.support.services.iam_harness import IamHarness, Key, document_of
from tests.unit.ringstack.services.iam.iam_resources import create_manager, error_code

READ_POLICY = document_of(Action="s3:GetObject")


def policies_of(harness: IamHarness, key: Key) -> Any:
    """Return the policy documents that apply to a key, or None if the key is invalid."""
    key_holder = harness.run(get_key_holder(harness.authority, key.access, key.token or ""))
    return None if key_holder is None else key_holder.policies


def test_user_has_inline_attached_and_group_policies(harness: IamHarness) -> None:
    """Attached policies apply in their default version. Each policy applies until it is removed."""
    key = harness.user("ann", Action="s3:ListBucket")
    policy = harness.aws("CreatePolicy", PolicyName="read", PolicyDocument=READ_POLICY)["Policy"]
    harness.aws("AttachUserPolicy", UserName="ann", PolicyArn=policy["Arn"])
    harness.aws("CreateGroup", GroupName="staff")
    harness.aws(
        "PutGroupPolicy",
        GroupName="staff",
        PolicyName="g",
        PolicyDocument=document_of(Action="s3:PutObject"),
    )
    harness.aws("AddUserToGroup", GroupName="staff", UserName="ann")
    (documents,) = policies_of(harness, key)
    assert {json.loads(document)["Statement"][0]["Action"] for document in documents} == {
        "s3:ListBucket",
        "s3:GetObject",
        "s3:PutObject",
    }
    new = document_of(Action="s3:DeleteObject")
    harness.aws(
        "CreatePolicyVersion", PolicyArn=policy["Arn"], PolicyDocument=new, SetAsDefault=True
    )
    harness.aws("RemoveUserFromGroup", GroupName="staff", UserName="ann")
    harness.aws("DeleteUserPolicy", UserName="ann", PolicyName="p")
    assert policies_of(harness, key) == ((new,),)


def test_iam_users_have_no_rights_in_other_services(harness: IamHarness) -> None:
    """Services that require roles do not recognise IAM users, and they cannot manage IAM."""
    key = harness.user("eve", Action="*")
    assert harness.run(get_signer(harness.authority, key.access)) is None
    assert harness.aws("GetUser", key)["User"]["UserName"] == "eve"
    for action, parameters in (
        ("ListUsers", {}),
        ("CreateUser", {"UserName": "eve2"}),
        ("CreateAccessKey", {"UserName": "eve"}),
        (
            "AttachUserPolicy",
            {"UserName": "eve", "PolicyArn": "arn:aws:iam::aws:policy/AdministratorAccess"},
        ),
    ):
        assert error_code(harness.aws(action, key, **parameters)) == "AccessDenied"


def test_project_members_cannot_create_users(harness: IamHarness) -> None:
    """IAM resources outlive the key that created them, so creation needs a manager.

    Any caller may query its own identity.
    """
    demo = harness.login(
        "demo", "demo-secret", {"project": {"name": "demo", "domain": {"id": "default"}}}
    )
    user, project = (demo.body["token"][section]["id"] for section in ("user", "project"))
    created = harness.demo(
        "POST", f"/v3/users/{user}/credentials/OS-EC2", {"tenant_id": project}
    ).body
    key = Key(created["credential"]["access"], created["credential"]["secret"])
    assert harness.aws("GetCallerIdentity", key)["Arn"].endswith(":user/demo")
    assert error_code(harness.aws("CreateUser", key, UserName="x")) == "AccessDenied"
    assert harness.aws("ListUsers", key)["Users"] == []


def test_access_key_can_be_deactivated_and_deleted(harness: IamHarness) -> None:
    """An inactive key cannot sign, and a user has at most two keys."""
    key = harness.user("kim", Action="*")
    change = {"UserName": "kim", "AccessKeyId": key.access}
    harness.aws("UpdateAccessKey", Status="Inactive", **change)
    assert policies_of(harness, key) is None
    assert (
        harness.aws("ListAccessKeys", UserName="kim")["AccessKeyMetadata"][0]["Status"]
        == "Inactive"
    )
    harness.aws("UpdateAccessKey", Status="Active", **change)
    assert policies_of(harness, key)
    harness.aws("CreateAccessKey", UserName="kim")
    assert error_code(harness.aws("CreateAccessKey", UserName="kim")) == "LimitExceeded"
    harness.aws("DeleteAccessKey", **change)
    assert policies_of(harness, key) is None


@pytest.mark.parametrize(
    ("action", "fields", "expected"),
    [
        ("CreateUser", {"UserName": "Ann"}, "EntityAlreadyExists"),
        ("CreateUser", {"UserName": "a/b"}, "ValidationError"),
        (
            "CreateUser", {"UserName": "b", "PermissionsBoundary": "arn:aws:iam::aws:policy/x"},
            "NotImplemented",
        ),
        ("GetUser", {"UserName": "nobody"}, "NoSuchEntity"),
        ("DeleteUser", {"UserName": "ann"}, "DeleteConflict"),
        (
            "PutUserPolicy", {"UserName": "ann", "PolicyName": "p", "PolicyDocument": "{}"},
            "MalformedPolicyDocument",
        ),
        (
            "PutUserPolicy",
            {
                "UserName": "ann", "PolicyName": "p",
                "PolicyDocument": document_of(Action=["s3:GetObject"] * 200),
            },
            "LimitExceeded",
        ),
        (
            "AttachUserPolicy",
            {"UserName": "ann", "PolicyArn": "arn:aws:iam::123456789012:policy/x"}, "NoSuchEntity",
        ),
        (
            "DeletePolicy", {"PolicyArn": "arn:aws:iam::aws:policy/AmazonS3FullAccess"},
            "AccessDenied",
        ),
        ("GetLoginProfile", {"UserName": "ann"}, "NoSuchEntity"),
        ("CreateLoginProfile", {"UserName": "ann", "Password": "x"}, "NotImplemented"),
        ("ListUsers", {"Marker": "é"}, "ValidationError"),
    ],
)  # fmt: skip
def test_error_codes_match_aws(
    harness: IamHarness, action: str, fields: dict[str, Any], expected: str
) -> None:
    """The cases cover duplicates, missing entities, conflicts, limits and invalid input.

    They also cover unimplemented features.
    """
    harness.user("ann")
    assert error_code(harness.aws(action, **fields)) == expected


def test_policies_too_expensive_in_combination_are_rejected(harness: IamHarness) -> None:
    """The check runs when a policy is added, and a rejected request changes nothing."""
    harness.user("ann")
    for name, count, expected in (("a", 15, ""), ("b", 15, "LimitExceeded"), ("c", 5, "")):
        document = document_of(
            Action="s3:*", Resource=[f"arn:aws:s3:::{name}{n}?" for n in range(count)]
        )
        parameters = {"UserName": "ann", "PolicyName": name, "PolicyDocument": document}
        assert error_code(harness.aws("PutUserPolicy", **parameters)) == expected
    assert harness.aws("ListUserPolicies", UserName="ann")["PolicyNames"] == ["a", "c"]


def test_lists_are_paginated(harness: IamHarness) -> None:
    """Each page has the marker of the next, and no user is repeated or omitted."""
    names = [f"u{number}" for number in range(5)]
    for name in names:
        harness.aws("CreateUser", UserName=name, Path="/few/" if name > "u2" else "/")
    listed, page_args = [], {}
    while True:
        response = harness.aws("ListUsers", MaxItems=2, **page_args)
        listed += [user["UserName"] for user in response["Users"]]
        if not response["IsTruncated"]:
            break
        page_args = {"Marker": response["Marker"]}
    assert listed == names
    assert len(harness.aws("ListUsers", PathPrefix="/few/")["Users"]) == 2


def test_key_actions_without_a_user_name_point_to_ec2_credentials(harness: IamHarness) -> None:
    """On AWS these act on the caller's keys, which here are not IAM keys."""
    for action in ("CreateAccessKey", "ListAccessKeys"):
        assert "openstack ec2 credentials" in harness.aws(action)["Error"]["Message"]


def test_trust_policy_with_an_unknown_principal_is_rejected(harness: IamHarness) -> None:
    trust = document_of(Principal={"AWS": "arn:aws:iam::1:user/samm"}, Action="sts:AssumeRole")
    response = harness.aws("CreateRole", RoleName="nobody", AssumeRolePolicyDocument=trust)
    assert error_code(response) == "MalformedPolicyDocument"


def test_accounts_are_isolated(harness: IamHarness) -> None:
    """A manager sees nothing of another project and may reuse its names."""
    harness.user("ann")
    policy = harness.aws("CreatePolicy", PolicyName="read", PolicyDocument=READ_POLICY)["Policy"][
        "Arn"
    ]
    other = create_manager(harness, "other")
    assert harness.aws("ListUsers", other)["Users"] == []
    assert error_code(harness.aws("GetUser", other, UserName="ann")) == "NoSuchEntity"
    harness.user("ann", key=other)
    parameters = {"UserName": "ann", "PolicyArn": policy}
    assert error_code(harness.aws("AttachUserPolicy", other, **parameters)) == "NoSuchEntity"


def test_deleting_a_project_deletes_its_users(harness: IamHarness) -> None:
    """The users' keys also stop working."""
    other = create_manager(harness, "gone")
    key = harness.user("ann", key=other, Action="*")
    project = harness.run(get_key_holder(harness.authority, other.access)).identity.project_id
    assert harness.admin("DELETE", f"/v3/projects/{project}").status == 204
    assert policies_of(harness, key) is None
    assert error_code(harness.aws("GetCallerIdentity", key)) == "InvalidClientTokenId"


def test_terraform_provider_requests_succeed(harness: IamHarness) -> None:
    """The test runs the lifecycle requests for users, keys, policies, groups and roles."""
    harness.aws("CreateUser", UserName="ci", Tags=[{"Key": "team", "Value": "a"}])
    harness.aws("TagUser", UserName="ci", Tags=[{"Key": "more", "Value": "b"}])
    harness.aws("UntagUser", UserName="ci", TagKeys=["team"])
    assert harness.aws("GetUser", UserName="ci")["User"]["Tags"] == [{"Key": "more", "Value": "b"}]
    arn = harness.aws("CreatePolicy", PolicyName="p", PolicyDocument=READ_POLICY)["Policy"]["Arn"]
    version = harness.aws("GetPolicy", PolicyArn=arn)["Policy"]["DefaultVersionId"]
    policy_version = harness.aws("GetPolicyVersion", PolicyArn=arn, VersionId=version)[
        "PolicyVersion"
    ]
    assert unquote(policy_version["Document"]) == READ_POLICY
    harness.aws("AttachUserPolicy", UserName="ci", PolicyArn=arn)
    attached = harness.aws("ListAttachedUserPolicies", UserName="ci")["AttachedPolicies"]
    assert attached == [{"PolicyName": "p", "PolicyArn": arn}]
    entities = harness.aws("ListEntitiesForPolicy", PolicyArn=arn)
    assert [user["UserName"] for user in entities["PolicyUsers"]] == ["ci"]
    assert error_code(harness.aws("DeletePolicy", PolicyArn=arn)) == "DeleteConflict"
    harness.aws("CreateGroup", GroupName="g")
    harness.aws("AddUserToGroup", GroupName="g", UserName="ci")
    assert [user["UserName"] for user in harness.aws("GetGroup", GroupName="g")["Users"]] == ["ci"]
    assert [
        group["GroupName"] for group in harness.aws("ListGroupsForUser", UserName="ci")["Groups"]
    ] == ["g"]
    trust = document_of(Principal={"Service": "ec2.amazonaws.com"}, Action="sts:AssumeRole")
    harness.aws("CreateRole", RoleName="r", AssumeRolePolicyDocument=trust, MaxSessionDuration=7200)
    assert harness.aws("GetRole", RoleName="r")["Role"]["MaxSessionDuration"] == 7200
    assert harness.aws("ListInstanceProfilesForRole", RoleName="r")["InstanceProfiles"] == []
    assert (
        harness.aws("ListVirtualMFADevices", AssignmentStatus="Assigned")["VirtualMFADevices"] == []
    )
    for action, parameters in (
        ("DeleteRole", {"RoleName": "r"}),
        ("RemoveUserFromGroup", {"GroupName": "g", "UserName": "ci"}),
        ("DeleteGroup", {"GroupName": "g"}),
        ("DetachUserPolicy", {"UserName": "ci", "PolicyArn": arn}),
        ("DeletePolicy", {"PolicyArn": arn}),
        ("DeleteUser", {"UserName": "ci"}),
    ):
        assert error_code(harness.aws(action, **parameters)) == "", action

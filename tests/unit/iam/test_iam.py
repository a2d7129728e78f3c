"""Tests of IAM actions, with botocore building requests and parsing responses."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import unquote

import pytest

from authd.credential.access_keys import get_key_holder, get_signer
from tests.support.iam_harness import IamHarness, Key, document_of
from tests.unit.iam.iam_resources import create_manager, error_code

READ_POLICY = document_of(Action="s3:GetObject")


def policies_of(site: IamHarness, key: Key) -> Any:
    """Return the policy documents that apply to a key, or None if the key is invalid."""
    key_holder = site.run(get_key_holder(site.authority, key.access, key.token or ""))
    return None if key_holder is None else key_holder.policies


def test_user_has_inline_attached_and_group_policies(site: IamHarness) -> None:
    """Attached policies apply in their default version. Each policy applies until it is removed."""
    key = site.user("ann", Action="s3:ListBucket")
    policy = site.aws("CreatePolicy", PolicyName="read", PolicyDocument=READ_POLICY)["Policy"]
    site.aws("AttachUserPolicy", UserName="ann", PolicyArn=policy["Arn"])
    site.aws("CreateGroup", GroupName="staff")
    site.aws(
        "PutGroupPolicy",
        GroupName="staff",
        PolicyName="g",
        PolicyDocument=document_of(Action="s3:PutObject"),
    )
    site.aws("AddUserToGroup", GroupName="staff", UserName="ann")
    (documents,) = policies_of(site, key)
    assert {json.loads(document)["Statement"][0]["Action"] for document in documents} == {
        "s3:ListBucket",
        "s3:GetObject",
        "s3:PutObject",
    }
    new = document_of(Action="s3:DeleteObject")
    site.aws("CreatePolicyVersion", PolicyArn=policy["Arn"], PolicyDocument=new, SetAsDefault=True)
    site.aws("RemoveUserFromGroup", GroupName="staff", UserName="ann")
    site.aws("DeleteUserPolicy", UserName="ann", PolicyName="p")
    assert policies_of(site, key) == ((new,),)


def test_iam_users_have_no_rights_in_other_services(site: IamHarness) -> None:
    """Services that require roles do not recognise IAM users, and they cannot manage IAM."""
    key = site.user("eve", Action="*")
    assert site.run(get_signer(site.authority, key.access)) is None
    assert site.aws("GetUser", key)["User"]["UserName"] == "eve"
    for action, parameters in (
        ("ListUsers", {}),
        ("CreateUser", {"UserName": "eve2"}),
        ("CreateAccessKey", {"UserName": "eve"}),
        (
            "AttachUserPolicy",
            {"UserName": "eve", "PolicyArn": "arn:aws:iam::aws:policy/AdministratorAccess"},
        ),
    ):
        assert error_code(site.aws(action, key, **parameters)) == "AccessDenied"


def test_project_members_cannot_create_users(site: IamHarness) -> None:
    """IAM resources outlive the key that created them, so creation needs a manager.

    Any caller may query its own identity.
    """
    demo = site.login(
        "demo", "demo-secret", {"project": {"name": "demo", "domain": {"id": "default"}}}
    )
    user, project = (demo.body["token"][section]["id"] for section in ("user", "project"))
    created = site.demo("POST", f"/v3/users/{user}/credentials/OS-EC2", {"tenant_id": project}).body
    key = Key(created["credential"]["access"], created["credential"]["secret"])
    assert site.aws("GetCallerIdentity", key)["Arn"].endswith(":user/demo")
    assert error_code(site.aws("CreateUser", key, UserName="x")) == "AccessDenied"
    assert site.aws("ListUsers", key)["Users"] == []


def test_access_key_can_be_deactivated_and_deleted(site: IamHarness) -> None:
    """An inactive key cannot sign, and a user has at most two keys."""
    key = site.user("kim", Action="*")
    change = {"UserName": "kim", "AccessKeyId": key.access}
    site.aws("UpdateAccessKey", Status="Inactive", **change)
    assert policies_of(site, key) is None
    assert (
        site.aws("ListAccessKeys", UserName="kim")["AccessKeyMetadata"][0]["Status"] == "Inactive"
    )
    site.aws("UpdateAccessKey", Status="Active", **change)
    assert policies_of(site, key)
    site.aws("CreateAccessKey", UserName="kim")
    assert error_code(site.aws("CreateAccessKey", UserName="kim")) == "LimitExceeded"
    site.aws("DeleteAccessKey", **change)
    assert policies_of(site, key) is None


@pytest.mark.parametrize(
    ("action", "given", "expected"),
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
    site: IamHarness, action: str, given: dict[str, Any], expected: str
) -> None:
    """The cases cover duplicates, missing entities, conflicts, limits and invalid input.

    They also cover unimplemented features.
    """
    site.user("ann")
    assert error_code(site.aws(action, **given)) == expected


def test_policies_too_expensive_in_combination_are_rejected(site: IamHarness) -> None:
    """The check runs when a policy is added, and a rejected request changes nothing."""
    site.user("ann")
    for name, count, expected in (("a", 15, ""), ("b", 15, "LimitExceeded"), ("c", 5, "")):
        document = document_of(
            Action="s3:*", Resource=[f"arn:aws:s3:::{name}{n}?" for n in range(count)]
        )
        parameters = {"UserName": "ann", "PolicyName": name, "PolicyDocument": document}
        assert error_code(site.aws("PutUserPolicy", **parameters)) == expected
    assert site.aws("ListUserPolicies", UserName="ann")["PolicyNames"] == ["a", "c"]


def test_lists_are_paginated(site: IamHarness) -> None:
    """Each page has the marker of the next, and no user is repeated or omitted."""
    names = [f"u{number}" for number in range(5)]
    for name in names:
        site.aws("CreateUser", UserName=name, Path="/few/" if name > "u2" else "/")
    listed, page_args = [], {}
    while True:
        response = site.aws("ListUsers", MaxItems=2, **page_args)
        listed += [user["UserName"] for user in response["Users"]]
        if not response["IsTruncated"]:
            break
        page_args = {"Marker": response["Marker"]}
    assert listed == names
    assert len(site.aws("ListUsers", PathPrefix="/few/")["Users"]) == 2


def test_key_actions_without_a_user_name_point_to_ec2_credentials(site: IamHarness) -> None:
    """On AWS these act on the caller's keys, which here are not IAM keys."""
    for action in ("CreateAccessKey", "ListAccessKeys"):
        assert "openstack ec2 credentials" in site.aws(action)["Error"]["Message"]


def test_trust_policy_with_an_unknown_principal_is_rejected(site: IamHarness) -> None:
    trust = document_of(Principal={"AWS": "arn:aws:iam::1:user/samm"}, Action="sts:AssumeRole")
    response = site.aws("CreateRole", RoleName="nobody", AssumeRolePolicyDocument=trust)
    assert error_code(response) == "MalformedPolicyDocument"


def test_accounts_are_isolated(site: IamHarness) -> None:
    """A manager sees nothing of another project and may reuse its names."""
    site.user("ann")
    policy = site.aws("CreatePolicy", PolicyName="read", PolicyDocument=READ_POLICY)["Policy"][
        "Arn"
    ]
    other = create_manager(site, "other")
    assert site.aws("ListUsers", other)["Users"] == []
    assert error_code(site.aws("GetUser", other, UserName="ann")) == "NoSuchEntity"
    site.user("ann", key=other)
    parameters = {"UserName": "ann", "PolicyArn": policy}
    assert error_code(site.aws("AttachUserPolicy", other, **parameters)) == "NoSuchEntity"


def test_deleting_a_project_deletes_its_users(site: IamHarness) -> None:
    """The users' keys also stop working."""
    other = create_manager(site, "gone")
    key = site.user("ann", key=other, Action="*")
    project = site.run(get_key_holder(site.authority, other.access)).identity.project_id
    assert site.admin("DELETE", f"/v3/projects/{project}").status == 204
    assert policies_of(site, key) is None
    assert error_code(site.aws("GetCallerIdentity", key)) == "InvalidClientTokenId"


def test_terraform_provider_requests_succeed(site: IamHarness) -> None:
    """The test runs the lifecycle requests for users, keys, policies, groups and roles."""
    site.aws("CreateUser", UserName="ci", Tags=[{"Key": "team", "Value": "a"}])
    site.aws("TagUser", UserName="ci", Tags=[{"Key": "more", "Value": "b"}])
    site.aws("UntagUser", UserName="ci", TagKeys=["team"])
    assert site.aws("GetUser", UserName="ci")["User"]["Tags"] == [{"Key": "more", "Value": "b"}]
    arn = site.aws("CreatePolicy", PolicyName="p", PolicyDocument=READ_POLICY)["Policy"]["Arn"]
    version = site.aws("GetPolicy", PolicyArn=arn)["Policy"]["DefaultVersionId"]
    policy_version = site.aws("GetPolicyVersion", PolicyArn=arn, VersionId=version)["PolicyVersion"]
    assert unquote(policy_version["Document"]) == READ_POLICY
    site.aws("AttachUserPolicy", UserName="ci", PolicyArn=arn)
    attached = site.aws("ListAttachedUserPolicies", UserName="ci")["AttachedPolicies"]
    assert attached == [{"PolicyName": "p", "PolicyArn": arn}]
    entities = site.aws("ListEntitiesForPolicy", PolicyArn=arn)
    assert [user["UserName"] for user in entities["PolicyUsers"]] == ["ci"]
    assert error_code(site.aws("DeletePolicy", PolicyArn=arn)) == "DeleteConflict"
    site.aws("CreateGroup", GroupName="g")
    site.aws("AddUserToGroup", GroupName="g", UserName="ci")
    assert [user["UserName"] for user in site.aws("GetGroup", GroupName="g")["Users"]] == ["ci"]
    assert [
        group["GroupName"] for group in site.aws("ListGroupsForUser", UserName="ci")["Groups"]
    ] == ["g"]
    trust = document_of(Principal={"Service": "ec2.amazonaws.com"}, Action="sts:AssumeRole")
    site.aws("CreateRole", RoleName="r", AssumeRolePolicyDocument=trust, MaxSessionDuration=7200)
    assert site.aws("GetRole", RoleName="r")["Role"]["MaxSessionDuration"] == 7200
    assert site.aws("ListInstanceProfilesForRole", RoleName="r")["InstanceProfiles"] == []
    assert site.aws("ListVirtualMFADevices", AssignmentStatus="Assigned")["VirtualMFADevices"] == []
    for action, parameters in (
        ("DeleteRole", {"RoleName": "r"}),
        ("RemoveUserFromGroup", {"GroupName": "g", "UserName": "ci"}),
        ("DeleteGroup", {"GroupName": "g"}),
        ("DetachUserPolicy", {"UserName": "ci", "PolicyArn": arn}),
        ("DeletePolicy", {"PolicyArn": arn}),
        ("DeleteUser", {"UserName": "ci"}),
    ):
        assert error_code(site.aws(action, **parameters)) == "", action

"""IAM's actions as botocore asks and reads them."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import unquote

import pytest

from authd.credential.access_keys import holder_of, signer_of
from tests.support.iam_harness import IamSite, Key, document_of

READ = document_of(Action="s3:GetObject")


def code(answer: dict[str, Any]) -> str:
    """Of an error, "" for none."""
    return str(answer.get("Error", {}).get("Code", ""))


def rights(site: IamSite, key: Key) -> Any:
    """The documents that say what a key may do; None for one that signs for nobody."""
    found = site.run(holder_of(site.authority, key.access, key.token or ""))
    return None if found is None else found.policies


def test_a_user_has_the_policies_of_all_that_give_some(site: IamSite) -> None:
    """Their own, attached ones in their default version, and those of their groups; until they are taken away."""
    key = site.user("ann", Action="s3:ListBucket")
    made = site.aws("CreatePolicy", PolicyName="read", PolicyDocument=READ)["Policy"]
    site.aws("AttachUserPolicy", UserName="ann", PolicyArn=made["Arn"])
    site.aws("CreateGroup", GroupName="staff")
    site.aws(
        "PutGroupPolicy",
        GroupName="staff",
        PolicyName="g",
        PolicyDocument=document_of(Action="s3:PutObject"),
    )
    site.aws("AddUserToGroup", GroupName="staff", UserName="ann")
    (given,) = rights(site, key)
    assert {json.loads(one)["Statement"][0]["Action"] for one in given} == {
        "s3:ListBucket",
        "s3:GetObject",
        "s3:PutObject",
    }
    new = document_of(Action="s3:DeleteObject")
    site.aws("CreatePolicyVersion", PolicyArn=made["Arn"], PolicyDocument=new, SetAsDefault=True)
    site.aws("RemoveUserFromGroup", GroupName="staff", UserName="ann")
    site.aws("DeleteUserPolicy", UserName="ann", PolicyName="p")
    assert rights(site, key) == ((new,),)


def test_users_of_iam_have_no_rights_elsewhere(site: IamSite) -> None:
    """They are nobody to every service that asks for roles, and cannot use IAM."""
    key = site.user("eve", Action="*")
    assert site.run(signer_of(site.authority, key.access)) is None
    assert site.aws("GetUser", key)["User"]["UserName"] == "eve"
    for action, given in (
        ("ListUsers", {}),
        ("CreateUser", {"UserName": "eve2"}),
        ("CreateAccessKey", {"UserName": "eve"}),
        (
            "AttachUserPolicy",
            {"UserName": "eve", "PolicyArn": "arn:aws:iam::aws:policy/AdministratorAccess"},
        ),
    ):
        assert code(site.aws(action, key, **given)) == "AccessDenied"


def test_members_of_a_project_make_no_users(site: IamSite) -> None:
    """What is made here outlives the key that made it, so it takes a manager; everybody may ask who they are."""
    demo = site.login(
        "demo", "demo-secret", {"project": {"name": "demo", "domain": {"id": "default"}}}
    )
    user, project = (demo.body["token"][one]["id"] for one in ("user", "project"))
    made = site.demo("POST", f"/v3/users/{user}/credentials/OS-EC2", {"tenant_id": project}).body
    key = Key(made["credential"]["access"], made["credential"]["secret"])
    assert site.aws("GetCallerIdentity", key)["Arn"].endswith(":user/demo")
    assert code(site.aws("CreateUser", key, UserName="x")) == "AccessDenied"
    assert site.aws("ListUsers", key)["Users"] == []


def test_a_key_rests_and_ends(site: IamSite) -> None:
    """An inactive key signs nothing; there are two at most."""
    key = site.user("kim", Action="*")
    change = {"UserName": "kim", "AccessKeyId": key.access}
    site.aws("UpdateAccessKey", Status="Inactive", **change)
    assert rights(site, key) is None
    assert (
        site.aws("ListAccessKeys", UserName="kim")["AccessKeyMetadata"][0]["Status"] == "Inactive"
    )
    site.aws("UpdateAccessKey", Status="Active", **change)
    assert rights(site, key)
    site.aws("CreateAccessKey", UserName="kim")
    assert code(site.aws("CreateAccessKey", UserName="kim")) == "LimitExceeded"
    site.aws("DeleteAccessKey", **change)
    assert rights(site, key) is None


@pytest.mark.parametrize(
    ("action", "given", "expected"),
    [
        ("CreateUser", {"UserName": "Ann"}, "EntityAlreadyExists"),
        ("CreateUser", {"UserName": "a/b"}, "ValidationError"),
        ("CreateUser", {"UserName": "b", "PermissionsBoundary": "arn:aws:iam::aws:policy/x"}, "NotImplemented"),
        ("GetUser", {"UserName": "nobody"}, "NoSuchEntity"),
        ("DeleteUser", {"UserName": "ann"}, "DeleteConflict"),
        ("PutUserPolicy", {"UserName": "ann", "PolicyName": "p", "PolicyDocument": "{}"}, "MalformedPolicyDocument"),
        ("PutUserPolicy", {"UserName": "ann", "PolicyName": "p", "PolicyDocument": document_of(Action=["s3:GetObject"] * 200)}, "LimitExceeded"),
        ("AttachUserPolicy", {"UserName": "ann", "PolicyArn": "arn:aws:iam::123456789012:policy/x"}, "NoSuchEntity"),
        ("DeletePolicy", {"PolicyArn": "arn:aws:iam::aws:policy/AmazonS3FullAccess"}, "AccessDenied"),
        ("GetLoginProfile", {"UserName": "ann"}, "NoSuchEntity"),
        ("CreateLoginProfile", {"UserName": "ann", "Password": "x"}, "NotImplemented"),
        ("ListUsers", {"Marker": "é"}, "ValidationError"),
    ],
)  # fmt: skip
def test_errors_are_those_of_amazon(
    site: IamSite, action: str, given: dict[str, Any], expected: str
) -> None:
    """By code, for what is taken, absent, in use, malformed, too much or not built."""
    site.user("ann")
    assert code(site.aws(action, **given)) == expected


def test_policies_that_are_too_slow_together_are_refused(site: IamSite) -> None:
    """When they are given; nothing of what was asked for is done."""
    site.user("ann")
    for name, count, expected in (("a", 15, ""), ("b", 15, "LimitExceeded"), ("c", 5, "")):
        document = document_of(
            Action="s3:*", Resource=[f"arn:aws:s3:::{name}{n}?" for n in range(count)]
        )
        given = {"UserName": "ann", "PolicyName": name, "PolicyDocument": document}
        assert code(site.aws("PutUserPolicy", **given)) == expected
    assert site.aws("ListUserPolicies", UserName="ann")["PolicyNames"] == ["a", "c"]


def test_lists_come_in_pages(site: IamSite) -> None:
    """Each tells where the next begins; nobody is shown twice or left out."""
    names = [f"u{number}" for number in range(5)]
    for name in names:
        site.aws("CreateUser", UserName=name, Path="/few/" if name > "u2" else "/")
    found, more = [], {}
    while True:
        answer = site.aws("ListUsers", MaxItems=2, **more)
        found += [user["UserName"] for user in answer["Users"]]
        if not answer["IsTruncated"]:
            break
        more = {"Marker": answer["Marker"]}
    assert found == names
    assert len(site.aws("ListUsers", PathPrefix="/few/")["Users"]) == 2


def test_keys_without_a_name_lead_to_ones_own(site: IamSite) -> None:
    """Which are the caller's at Amazon, and are no keys of IAM here."""
    for action in ("CreateAccessKey", "ListAccessKeys"):
        assert "openstack ec2 credentials" in site.aws(action)["Error"]["Message"]


def test_a_trust_in_nobody_is_refused(site: IamSite) -> None:
    trust = document_of(Principal={"AWS": "arn:aws:iam::1:user/samm"}, Action="sts:AssumeRole")
    made = site.aws("CreateRole", RoleName="nobody", AssumeRolePolicyDocument=trust)
    assert code(made) == "MalformedPolicyDocument"


def test_accounts_do_not_see_each_other(site: IamSite) -> None:
    """A manager of one project finds nothing of another's, and may use the same names."""
    site.user("ann")
    policy = site.aws("CreatePolicy", PolicyName="read", PolicyDocument=READ)["Policy"]["Arn"]
    other = manager(site, "other")
    assert site.aws("ListUsers", other)["Users"] == []
    assert code(site.aws("GetUser", other, UserName="ann")) == "NoSuchEntity"
    site.user("ann", key=other)
    given = {"UserName": "ann", "PolicyArn": policy}
    assert code(site.aws("AttachUserPolicy", other, **given)) == "NoSuchEntity"


def manager(site: IamSite, name: str) -> Key:
    """The key of somebody who manages a new project."""
    project, user = site.make("project", name=name)["id"], site.make("user", name=name)["id"]
    roles = {one["name"]: one["id"] for one in site.admin("GET", "/v3/roles").body["roles"]}
    site.admin("PUT", f"/v3/projects/{project}/users/{user}/roles/{roles['manager']}")
    path = f"/v3/users/{user}/credentials/OS-EC2"
    made = site.admin("POST", path, {"tenant_id": project}).body["credential"]
    return Key(made["access"], made["secret"])


def test_a_project_takes_its_users_with_it(site: IamSite) -> None:
    """Their keys too."""
    other = manager(site, "gone")
    key = site.user("ann", key=other, Action="*")
    project = site.run(holder_of(site.authority, other.access)).identity.project_id
    assert site.admin("DELETE", f"/v3/projects/{project}").status == 204
    assert rights(site, key) is None
    assert code(site.aws("GetCallerIdentity", key)) == "InvalidClientTokenId"


def test_what_the_terraform_provider_asks_is_answered(site: IamSite) -> None:
    """The requests of its resources for users, keys, policies, groups and roles, from making them to their end."""
    site.aws("CreateUser", UserName="ci", Tags=[{"Key": "team", "Value": "a"}])
    site.aws("TagUser", UserName="ci", Tags=[{"Key": "more", "Value": "b"}])
    site.aws("UntagUser", UserName="ci", TagKeys=["team"])
    assert site.aws("GetUser", UserName="ci")["User"]["Tags"] == [{"Key": "more", "Value": "b"}]
    arn = site.aws("CreatePolicy", PolicyName="p", PolicyDocument=READ)["Policy"]["Arn"]
    version = site.aws("GetPolicy", PolicyArn=arn)["Policy"]["DefaultVersionId"]
    shown = site.aws("GetPolicyVersion", PolicyArn=arn, VersionId=version)["PolicyVersion"]
    assert unquote(shown["Document"]) == READ
    site.aws("AttachUserPolicy", UserName="ci", PolicyArn=arn)
    attached = site.aws("ListAttachedUserPolicies", UserName="ci")["AttachedPolicies"]
    assert attached == [{"PolicyName": "p", "PolicyArn": arn}]
    holders = site.aws("ListEntitiesForPolicy", PolicyArn=arn)
    assert [one["UserName"] for one in holders["PolicyUsers"]] == ["ci"]
    assert code(site.aws("DeletePolicy", PolicyArn=arn)) == "DeleteConflict"
    site.aws("CreateGroup", GroupName="g")
    site.aws("AddUserToGroup", GroupName="g", UserName="ci")
    assert [one["UserName"] for one in site.aws("GetGroup", GroupName="g")["Users"]] == ["ci"]
    assert [one["GroupName"] for one in site.aws("ListGroupsForUser", UserName="ci")["Groups"]] == [
        "g"
    ]
    trust = document_of(Principal={"Service": "ec2.amazonaws.com"}, Action="sts:AssumeRole")
    site.aws("CreateRole", RoleName="r", AssumeRolePolicyDocument=trust, MaxSessionDuration=7200)
    assert site.aws("GetRole", RoleName="r")["Role"]["MaxSessionDuration"] == 7200
    assert site.aws("ListInstanceProfilesForRole", RoleName="r")["InstanceProfiles"] == []
    assert site.aws("ListVirtualMFADevices", AssignmentStatus="Assigned")["VirtualMFADevices"] == []
    for action, given in (
        ("DeleteRole", {"RoleName": "r"}),
        ("RemoveUserFromGroup", {"GroupName": "g", "UserName": "ci"}),
        ("DeleteGroup", {"GroupName": "g"}),
        ("DetachUserPolicy", {"UserName": "ci", "PolicyArn": arn}),
        ("DeletePolicy", {"PolicyArn": arn}),
        ("DeleteUser", {"UserName": "ci"}),
    ):
        assert code(site.aws(action, **given)) == "", action

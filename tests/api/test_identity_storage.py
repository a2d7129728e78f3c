"""Tests of object store authorization through the identity service.

Projects are accounts, roles and ACLs control access, and EC2 keys sign requests.
"""

from __future__ import annotations

import json
from typing import Any

import boto3
import pytest
import requests
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.support import load_clock
from tests.support.plugins.cost_limit import CostLimit
from tests.support.running_cloud import RunningCloud

REVOKED_WITHIN_S = 1.0
TIMEOUT_S = 30


class User:
    """A logged-in user, with helpers for identity and object store requests."""

    def __init__(self, cloud: RunningCloud, user: str, password: str, scope: Any) -> None:
        self.identity = cloud.env["OS_AUTH_URL"]
        self.store = cloud.env["AWS_ENDPOINT_URL"]
        self.user, self.password = user, password
        reply = requests.post(
            f"{self.identity}/auth/tokens", json=login_body(user, password, scope), timeout=30
        )
        assert reply.status_code == 201, reply.text
        self.token = reply.headers["X-Subject-Token"]
        self.body = reply.json()["token"]
        self.user_id = self.body["user"]["id"]
        self.project_id = self.body.get("project", {}).get("id", "")
        self.account = f"AUTH_{self.project_id}"

    def api(self, method: str, path: str, body: Any = None) -> Any:
        """Send an identity request that must succeed, and return its body."""
        reply = requests.request(
            method,
            self.identity + path,
            json=body,
            headers={"X-Auth-Token": self.token},
            timeout=30,
        )
        assert reply.status_code < 300, reply.text
        return reply.json() if reply.content else None

    def swift(
        self, method: str, path: str, *, account: str = "", headers: Any = None, data: Any = None
    ) -> requests.Response:
        """Send a Swift request, by default to the user's account."""
        return requests.request(
            method,
            f"{self.store}/v1/{account or self.account}{path}",
            headers={"X-Auth-Token": self.token, **(headers or {})},
            data=data,
            timeout=30,
        )


def login_body(user: str, password: str, scope: Any) -> Any:
    domain = {"id": "default"}
    user_ref = {"name": user, "domain": domain, "password": password}
    return {
        "auth": {
            "identity": {"methods": ["password"], "password": {"user": user_ref}},
            "scope": scope,
        }
    }


def project_scope(name: str) -> Any:
    return {"project": {"name": name, "domain": {"id": "default"}}}


@pytest.fixture(scope="module")
def admin(cloud: RunningCloud) -> User:
    env = cloud.env
    return User(
        cloud, env["OS_USERNAME"], env["OS_PASSWORD"], project_scope(env["OS_PROJECT_NAME"])
    )


class UserFactory:
    """A factory for test projects and users with roles on them."""

    def __init__(self, cloud: RunningCloud, admin: User) -> None:
        self._cloud = cloud
        self._admin = admin
        self.roles = {role["name"]: role["id"] for role in admin.api("GET", "/roles")["roles"]}
        self._number = 0

    def project(self) -> str:
        self._number += 1
        name = f"shelf-{self._number}"
        return str(
            self._admin.api("POST", "/projects", {"project": {"name": name}})["project"]["id"]
        )

    def person(self, project_id: str, *roles: str) -> User:
        self._number += 1
        name, password = f"keeper-{self._number}", "open-sesame"
        user = {"name": name, "password": password}
        user_id = self._admin.api("POST", "/users", {"user": user})["user"]["id"]
        for role in roles:
            self.grant(user_id, project_id, role)
        return User(self._cloud, name, password, {"project": {"id": project_id}})

    def grant(self, user_id: str, project_id: str, role: str, method: str = "PUT") -> None:
        path = f"/projects/{project_id}/users/{user_id}/roles/{self.roles[role]}"
        self._admin.api(method, path)


@pytest.fixture(scope="module")
def maker(cloud: RunningCloud, admin: User) -> UserFactory:
    return UserFactory(cloud, admin)


def s3_client(person: User, key: Any) -> Any:
    return boto3.client(
        "s3",
        endpoint_url=person.store,
        aws_access_key_id=key["access"],
        aws_secret_access_key=key["secret"],
        region_name="us-east-1",
        config=Config(retries={"total_max_attempts": 1}),
    )


def create_ec2_key(person: User) -> Any:
    path = f"/users/{person.user_id}/credentials/OS-EC2"
    return person.api("POST", path, {"tenant_id": person.project_id})["credential"]


def test_member_can_access_only_own_account(maker: UserFactory) -> None:
    owner, outsider = (
        maker.person(maker.project(), "member"),
        maker.person(maker.project(), "member"),
    )
    assert owner.swift("PUT", "/c").status_code == 201
    assert owner.swift("PUT", "/c/o", data=b"x").status_code == 201
    assert owner.swift("GET", "/c/o").content == b"x"
    for method, path in (
        ("GET", ""),
        ("GET", "/c"),
        ("GET", "/c/o"),
        ("PUT", "/c/p"),
        ("PUT", "/d"),
    ):
        reply = outsider.swift(method, path, account=owner.account)
        assert reply.status_code == 403, (method, path)


def test_reader_can_read_but_not_write(maker: UserFactory) -> None:
    project = maker.project()
    member, reader = maker.person(project, "member"), maker.person(project, "reader")
    assert member.swift("PUT", "/reading").status_code == 201
    assert member.swift("PUT", "/reading/o", data=b"x").status_code == 201
    assert reader.swift("GET", "").status_code == 200
    assert reader.swift("GET", "/reading/o").content == b"x"
    for method, path in (
        ("PUT", "/new"),
        ("PUT", "/reading/p"),
        ("POST", ""),
        ("DELETE", "/reading/o"),
    ):
        assert reader.swift(method, path).status_code == 403, (method, path)


def test_user_without_operator_role_is_denied(maker: UserFactory) -> None:
    """A role that the object store does not recognise grants no access."""
    person = maker.person(maker.project(), "service")
    for method in ("GET", "PUT", "POST"):
        assert person.swift(method, "").status_code == 403
    assert person.swift("PUT", "/c").status_code == 403


def test_container_acls_name_users_projects_and_roles(maker: UserFactory) -> None:
    """Covers `project:user`, wildcards, role names, referrers and `.rlistings`.

    Role names apply only in the container's project.
    """
    owner = maker.person(maker.project(), "member")
    guest = maker.person(maker.project(), "member")
    assert owner.swift("PUT", "/acl").status_code == 201
    assert owner.swift("PUT", "/acl/o", data=b"x").status_code == 201

    def guest_status(acl: str, *, write: bool = False) -> int:
        header = "X-Container-Write" if write else "X-Container-Read"
        assert owner.swift("POST", "/acl", headers={header: acl}).status_code == 204
        method, path = ("PUT", "/acl/by-guest") if write else ("GET", "/acl/o")
        return guest.swift(method, path, account=owner.account, data=b"y").status_code

    project, user = guest.project_id, guest.user_id
    for acl in (f"{project}:{user}", f"{project}:*", f"*:{user}", "*:*"):
        assert guest_status(acl) == 200, acl
        assert guest_status(acl, write=True) == 201, acl
    for acl in ("", f"{owner.project_id}:*", f"{project}:nobody", "member", user, project, "*"):
        assert guest_status(acl) == 403, acl
        assert guest_status(acl, write=True) == 403, acl
    url = f"{owner.store}/v1/{owner.account}/acl"
    assert requests.get(f"{url}/o", timeout=30).status_code == 401
    assert owner.swift("POST", "/acl", headers={"X-Container-Read": ".r:*"}).status_code == 204
    assert requests.get(f"{url}/o", timeout=30).status_code == 200
    assert requests.get(url, timeout=30).status_code == 401
    both = {"X-Container-Read": ".r:*,.rlistings"}
    assert owner.swift("POST", "/acl", headers=both).status_code == 204
    assert requests.get(url, timeout=30).status_code == 200


def test_reseller_admin_and_system_reader_reach_all_accounts(
    cloud: RunningCloud, maker: UserFactory, admin: User
) -> None:
    """ResellerAdmin can write to all accounts, and a system reader can read them."""
    owner = maker.person(maker.project(), "member")
    assert owner.swift("PUT", "/c").status_code == 201
    reseller = maker.person(maker.project(), "ResellerAdmin")
    assert reseller.swift("PUT", "/c/o", account=owner.account, data=b"x").status_code == 201
    user = {"user": {"name": "auditor", "password": "open-sesame"}}
    user_id = admin.api("POST", "/users", user)["user"]["id"]
    admin.api("PUT", f"/system/users/{user_id}/roles/{maker.roles['reader']}")
    auditor = User(cloud, "auditor", "open-sesame", {"system": {"all": True}})
    assert auditor.swift("GET", "/c/o", account=owner.account).content == b"x"
    assert auditor.swift("PUT", "/c/o", account=owner.account, data=b"y").status_code == 403


def test_ec2_credentials_are_s3_keys(maker: UserFactory, cost: CostLimit) -> None:
    """An S3 bucket is also the project's Swift container, and a deleted key stops working."""
    person = maker.person(maker.project(), "member")
    key = create_ec2_key(person)
    s3 = s3_client(person, key)
    s3.create_bucket(Bucket="one-bucket")
    s3.put_object(Bucket="one-bucket", Key="k", Body=b"from s3")
    assert person.swift("GET", "/one-bucket/k").content == b"from s3"
    person.api("DELETE", f"/users/{person.user_id}/credentials/OS-EC2/{key['access']}")
    with cost.within(REVOKED_WITHIN_S):
        wait_until_rejected(s3.list_buckets, "InvalidAccessKeyId")


def test_reader_s3_key_is_read_only(maker: UserFactory, cost: CostLimit) -> None:
    """A reader cannot create keys, so the key is created before the role is reduced."""
    project = maker.project()
    person = maker.person(project, "member")
    s3 = s3_client(person, create_ec2_key(person))
    s3.create_bucket(Bucket="shrinking")
    maker.grant(person.user_id, project, "reader")
    maker.grant(person.user_id, project, "member", "DELETE")
    with cost.within(REVOKED_WITHIN_S):
        wait_until_rejected(
            lambda: s3.put_object(Bucket="shrinking", Key="k", Body=b""), "AccessDenied"
        )
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["shrinking"]


def wait_until_rejected(action: Any, code: str) -> None:
    """Repeat an S3 call until it is rejected with the error `code`."""
    deadline = load_clock.now_s() + TIMEOUT_S
    while load_clock.now_s() < deadline:
        try:
            action()
        except ClientError as error:
            actual_code = error.response["Error"]["Code"]
        else:
            continue
        assert actual_code == code
        return
    raise AssertionError(f"never refused with {code}")


@pytest.mark.parametrize("how", ["token", "role", "user", "project"])
def test_revocation_reaches_the_object_store(
    maker: UserFactory, admin: User, how: str, cost: CostLimit
) -> None:
    """Covers revoking a token or a role, and disabling a user or a project."""
    project = maker.project()
    person = maker.person(project, "member")
    assert person.swift("GET", "").status_code == 204
    deadline = load_clock.now_s() + TIMEOUT_S
    with cost.within(REVOKED_WITHIN_S):
        if how == "token":
            headers = {"X-Auth-Token": person.token, "X-Subject-Token": person.token}
            reply = requests.delete(f"{person.identity}/auth/tokens", headers=headers, timeout=30)
            assert reply.status_code == 204
        elif how == "role":
            maker.grant(person.user_id, project, "member", "DELETE")
        elif how == "user":
            admin.api("PATCH", f"/users/{person.user_id}", {"user": {"enabled": False}})
        else:
            admin.api("PATCH", f"/projects/{project}", {"project": {"enabled": False}})
        while person.swift("GET", "").status_code != 401:
            assert load_clock.now_s() < deadline


def test_object_store_enforces_access_rules(maker: UserFactory) -> None:
    """The application credential may only GET the objects of one container."""
    person = maker.person(maker.project(), "member")
    for container in ("open", "closed"):
        assert person.swift("PUT", f"/{container}").status_code == 201
        assert person.swift("PUT", f"/{container}/o", data=b"x").status_code == 201
    rule = {
        "service": "object-store",
        "method": "GET",
        "path": f"/v1/{person.account}/open/**",
    }
    body = {"application_credential": {"name": "narrow", "access_rules": [rule]}}
    created = person.api("POST", f"/users/{person.user_id}/application_credentials", body)
    credential = created["application_credential"]
    auth = {
        "identity": {
            "methods": ["application_credential"],
            "application_credential": {"id": credential["id"], "secret": credential["secret"]},
        }
    }
    reply = requests.post(f"{person.identity}/auth/tokens", json={"auth": auth}, timeout=30)
    assert reply.status_code == 201, reply.text
    restricted = {"X-Auth-Token": reply.headers["X-Subject-Token"]}
    url = f"{person.store}/v1/{person.account}"
    assert requests.get(f"{url}/open/o", headers=restricted, timeout=30).content == b"x"
    assert requests.get(f"{url}/closed/o", headers=restricted, timeout=30).status_code == 401
    assert requests.put(f"{url}/open/p", headers=restricted, timeout=30).status_code == 401
    assert requests.get(url, headers=restricted, timeout=30).status_code == 401


def test_swift_v1_auth_issues_identity_token(cloud: RunningCloud, maker: UserFactory) -> None:
    """/auth/v1.0 accepts `project:user` in the default domain and returns a normal token."""
    person = maker.person(maker.project(), "member")
    name = person.body["project"]["name"]
    headers = {"X-Auth-User": f"{name}:{person.user}", "X-Auth-Key": person.password}
    reply = requests.get(cloud.env["ST_AUTH"], headers=headers, timeout=30)
    assert reply.status_code == 200
    assert reply.headers["X-Storage-Url"].endswith(person.account)
    subject = {"X-Auth-Token": person.token, "X-Subject-Token": reply.headers["X-Auth-Token"]}
    validation = requests.get(f"{person.identity}/auth/tokens", headers=subject, timeout=30)
    assert validation.json()["token"]["project"]["id"] == person.project_id
    wrong = {**headers, "X-Auth-Key": "wrong"}
    assert requests.get(cloud.env["ST_AUTH"], headers=wrong, timeout=30).status_code == 401


def test_openstack_cli_reaches_object_store(cloud: RunningCloud) -> None:
    """python-openstackclient finds the object store in the catalog."""
    cloud.run("openstack", "container", "create", "from-openstack")
    listed = json.loads(cloud.run("openstack", "container", "list", "-f", "json").stdout)
    assert "from-openstack" in {row["Name"] for row in listed}
    cloud.run("swift", "stat")

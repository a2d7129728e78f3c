"""Identity tests with python-openstackclient, keystoneauth and openstacksdk.

They cover common workflows and every login method.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import os
import struct
import subprocess
import sys
import time
from base64 import b32encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import openstack
import pytest
import yaml
from keystoneauth1 import exceptions
from keystoneauth1.identity import v3
from keystoneauth1.session import Session

from tests.support.running_cloud import RunningCloud

PASSWORD = "Some-Password-1"
# All commands share one process, because starting the client takes longer than running a command.
DRIVER_SCRIPT = """
import contextlib, io, json, sys
from openstackclient import shell
for line in sys.stdin:
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        try:
            code = shell.OpenStackShell().run(json.loads(line))
        except SystemExit as end:
            code = end.code
    print(json.dumps([code, out.getvalue(), err.getvalue()]), flush=True)
"""


class OpenStackCli:
    """The `openstack` command, run as the administrator by default."""

    def __init__(self, env: dict[str, str]) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-W", "ignore", "-c", DRIVER_SCRIPT],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, **env},
        )

    def run(self, command: str, *extra_args: str) -> tuple[int, str, str]:
        """Run a command and return its exit code, stdout and stderr.

        `command` is split at spaces, so pass arguments that contain spaces separately.
        """
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps([*command.split(), *extra_args]) + "\n")
        self._process.stdin.flush()
        code, out, err = json.loads(self._process.stdout.readline())
        return code, out, err

    def do(self, command: str, *extra_args: str) -> None:
        """Run a command that must succeed."""
        code, out, err = self.run(command, *extra_args)
        assert code == 0, (command, out, err)

    def run_json(self, command: str, *extra_args: str) -> Any:
        """Run a command that must succeed, and return its JSON output."""
        code, out, err = self.run(command, *extra_args, "-f", "json")
        assert code == 0, (command, out, err)
        return json.loads(out)

    def refused(self, command: str, *extra_args: str) -> str:
        """Run a command that must fail, and return its output."""
        code, out, err = self.run(command, *extra_args)
        assert code != 0, (command, out)
        return out + err

    def close(self) -> None:
        """Stop the client process."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._process.wait(timeout=30)


@pytest.fixture(scope="module")
def client(cloud: RunningCloud) -> Iterator[OpenStackCli]:
    """A client logged in as the administrator."""
    admin_client = OpenStackCli(cloud.env)
    yield admin_client
    admin_client.close()


def names(rows: list[dict[str, Any]], column: str = "Name") -> set[str]:
    """Return the values of one column of a listing."""
    return {row[column] for row in rows}


@pytest.mark.long
def test_domains_projects_and_tags(client: OpenStackCli) -> None:
    """Covers create, nest, tag, update and delete. Deleting a resource in use is rejected."""
    domain = client.run_json("domain create day --description", "a day's domain")
    assert client.run_json("domain show day")["id"] == domain["id"]
    client.do("project create --domain day top --tag red --tag blue")
    client.do("project create --domain day --parent top low")
    assert client.run_json("project show --domain day top --children")["tags"] == ["blue", "red"]
    assert names(client.run_json("project list --domain day")) == {"top", "low"}
    assert names(client.run_json("project list --domain day --tags red")) == {"top"}
    client.do("project set --domain day top --name summit --property colour=green")
    assert client.run_json("project show --domain day summit")["colour"] == "green"
    assert "leaf" in client.refused("project delete --domain day summit")
    assert "409" in client.refused("project create --domain day low")
    assert "403" in client.refused("domain delete day")
    client.do("project delete --domain day low")
    client.do("project delete --domain day summit")
    client.do("domain set --disable day")
    client.do("domain delete day")
    assert "No Domain" in client.refused("domain show day")


@pytest.mark.long
def test_users_groups_and_roles(client: OpenStackCli) -> None:
    """Covers project, domain and system grants, including inherited and implied ones."""
    domain = client.run_json("domain create staff")
    client.do("project create --domain staff work")
    client.do(f"user create --domain staff --password {PASSWORD} --email a@b.c ann")
    client.do("group create --domain staff crew")
    client.do("group add user --group-domain staff --user-domain staff crew ann")
    client.do("group contains user --group-domain staff --user-domain staff crew ann")
    assert names(client.run_json(f"user list --domain {domain['id']} --group crew")) == {"ann"}
    client.do("role create cook")
    client.do("role create taste")
    client.do("implied role create cook --implied-role taste")
    grant = "--project work --project-domain staff --group crew --group-domain staff cook"
    client.do(f"role add {grant}")
    effective = client.run_json(
        "role assignment list --names --effective --user ann --user-domain staff --project work"
        " --project-domain staff"
    )
    assert names(effective, "Role") == {"cook", "taste"}
    client.do("role add --domain staff --user ann --user-domain staff --inherited reader")
    client.do("role add --system all --user ann --user-domain staff reader")
    assignments = client.run_json("role assignment list --names --user ann --user-domain staff")
    assert {(row["Domain"], row["System"], row["Inherited"]) for row in assignments} == {
        ("staff", "", True),
        ("", "all", False),
    }
    client.do("role remove --system all --user ann --user-domain staff reader")
    client.do(f"role remove {grant}")
    client.do("implied role delete cook --implied-role taste")
    client.do("role delete cook taste")
    client.do("group remove user --group-domain staff --user-domain staff crew ann")
    client.do("user set --domain staff --disable ann")
    assert client.run_json("user show --domain staff ann")["enabled"] is False
    client.do("user delete --domain staff ann")
    client.do("group delete --domain staff crew")
    client.do("domain set --disable staff")
    client.do("domain delete staff")


@pytest.mark.long
def test_catalog_and_limits(client: OpenStackCli) -> None:
    """Covers regions, services, endpoints, registered limits and limits."""
    assert {"identity", "object-store"} <= names(client.run_json("catalog list"), "Type")
    client.do("region create north --description", "up there")
    client.do("region create north-1 --parent-region north")
    assert {"north", "north-1"} <= names(client.run_json("region list"), "Region")
    client.do("service create --name snacks --description food snacks")
    client.do("endpoint create --region north-1 snacks public http://127.0.0.1/%(project_id)s")
    listed = client.run_json("endpoint list --service snacks")
    assert [row["URL"] for row in listed] == ["http://127.0.0.1/%(project_id)s"]
    assert "endpoints" in client.refused("region delete north")
    client.do("registered limit create --service snacks --region north-1 --default-limit 10 cakes")
    limit = client.run_json(
        "limit create --service snacks --region north-1 --project demo --resource-limit 5 cakes"
    )
    assert limit["resource_limit"] == 5
    client.do(f"limit set {limit['id']} --resource-limit 7")
    assert client.run_json(f"limit show {limit['id']}")["resource_limit"] == 7
    registered = client.run_json("registered limit list --resource-name cakes")
    assert "403" in client.refused(f"registered limit delete {registered[0]['ID']}")
    client.do(f"limit delete {limit['id']}")
    client.do(f"registered limit delete {registered[0]['ID']}")
    client.do("service delete snacks")
    client.do("region delete north-1")
    client.do("region delete north")


def test_tokens_and_credentials(client: OpenStackCli, cloud: RunningCloud) -> None:
    """Covers token issue and revocation, all credential types, and trusts."""
    issued = client.run_json("token issue")
    token, project = issued["id"], issued["project_id"]
    assert len(token) <= 400
    ec2 = client.run_json("ec2 credentials create")
    assert client.run_json(f"ec2 credentials show {ec2['access']}")["secret"] == ec2["secret"]
    assert ec2["access"] in names(client.run_json("ec2 credentials list"), "Access")
    client.do(f"ec2 credentials delete {ec2['access']}")
    credential = client.run_json(
        f"credential create --type cert --project {project} admin secret-words"
    )
    assert client.run_json(f"credential show {credential['id']}")["blob"] == "secret-words"
    client.do(f"credential delete {credential['id']}")
    rule = '[{"service": "object-store", "method": "GET", "path": "/v1/**"}]'
    created = client.run_json(
        "application credential create robot --role member --access-rules", rule
    )
    assert created["Project ID"] == project
    details = client.run_json("application credential show robot")
    assert "Secret" not in details
    rules = client.run_json("access rule list")
    assert {row["Path"] for row in rules} == {"/v1/**"}
    assert "403" in client.refused(f"access rule delete {rules[0]['ID']}")
    client.do("application credential delete robot")
    client.do(f"access rule delete {rules[0]['ID']}")
    trust = client.run_json(f"trust create --project {project} --role member admin demo")
    assert trust["id"] in names(client.run_json("trust list"), "ID")
    client.do(f"trust delete {trust['id']}")
    client.do(f"token revoke {token}")
    assert "404" in client.refused(f"token revoke {token}")


def test_errors_match_keystone(client: OpenStackCli) -> None:
    """Covers unknown, overlong and duplicate names, and wrong passwords."""
    assert "No Domain" in client.refused("domain show nowhere")
    assert "400" in client.refused(f"project create {'x' * 65}")
    assert "409" in client.refused("user create admin")
    assert "401" in client.refused("--os-password wrong token issue")
    assert "401" in client.refused("--os-user-domain-id none token issue")
    assert "403" in client.refused("role delete admin")


class Login:
    """The login parameters that all keystoneauth plugins in these tests share."""

    def __init__(self, cloud: RunningCloud) -> None:
        env = cloud.env
        self.url = env["OS_AUTH_URL"]
        self.user = {
            "username": env["OS_USERNAME"],
            "user_domain_id": env["OS_USER_DOMAIN_ID"],
        }
        self.password = env["OS_PASSWORD"]
        self.project = {
            "project_name": env["OS_PROJECT_NAME"],
            "project_domain_id": env["OS_PROJECT_DOMAIN_ID"],
        }

    def by_password(self, **scope: Any) -> Session:
        """Return an administrator session that uses a password."""
        plugin = v3.Password(self.url, password=self.password, **self.user, **scope)
        return Session(auth=plugin)


@pytest.fixture(scope="module")
def login(cloud: RunningCloud) -> Login:
    """The administrator's login parameters."""
    return Login(cloud)


def count_users(session: Session) -> int:
    """Return the number of users that a session can list."""
    endpoint = {"service_type": "identity", "interface": "public", "version": (3, 0)}
    return len(session.get("/users", endpoint_filter=endpoint).json()["users"])


def test_keystoneauth_password_login_for_every_scope(login: Login) -> None:
    """Covers project, domain, system and unscoped tokens."""
    for scope in (login.project, {"domain_id": "default"}, {"system_scope": "all"}):
        assert count_users(login.by_password(**scope)) >= 2
    unscoped = login.by_password(unscoped=True)
    access = unscoped.auth.get_access(unscoped)
    assert not access.scoped
    with pytest.raises(exceptions.Unauthorized):
        login.by_password(project_name="none", project_domain_id="default").get_token()


def test_keystoneauth_rescopes_token(login: Login) -> None:
    """Rescoping an unscoped token to a project preserves its expiry."""
    first = login.by_password(unscoped=True)
    access = first.auth.get_access(first)
    second = Session(auth=v3.Token(login.url, access.auth_token, **login.project))
    assert count_users(second) >= 2
    assert second.auth.get_access(second).expires == access.expires


def test_keystoneauth_logs_in_with_an_application_credential(login: Login) -> None:
    """The credential works by ID, and by name together with its user."""
    session = login.by_password(**login.project)
    user_id = session.get_user_id()
    path = f"{login.url}/users/{user_id}/application_credentials"
    body = {"application_credential": {"name": "from-keystoneauth"}}
    credential = session.post(path, json=body).json()["application_credential"]
    secret = {"application_credential_secret": credential["secret"]}
    for reference in (
        {"application_credential_id": credential["id"]},
        {"application_credential_name": credential["name"], **login.user},
    ):
        plugin = v3.ApplicationCredential(login.url, **secret, **reference)
        assert count_users(Session(auth=plugin)) >= 2
    session.delete(f"{path}/{credential['id']}")
    plugin = v3.ApplicationCredential(
        login.url, application_credential_id=credential["id"], **secret
    )
    with pytest.raises(exceptions.Unauthorized):
        Session(auth=plugin).get_token()


def test_keystoneauth_logs_in_with_trust(login: Login, cloud: RunningCloud) -> None:
    """The trustee gets the delegated role in the trustor's project."""
    session = login.by_password(**login.project)
    demo = session.get(f"{login.url}/users?name=demo").json()["users"][0]
    trust = {
        "trustor_user_id": session.get_user_id(),
        "trustee_user_id": demo["id"],
        "project_id": session.get_project_id(),
        "impersonation": False,
        "roles": [{"name": "reader"}],
    }
    created = session.post(f"{login.url}/OS-TRUST/trusts", json={"trust": trust}).json()["trust"]
    clouds = yaml.safe_load(cloud.command("env", "--format", "clouds.yaml"))["clouds"]
    demo_auth = clouds["ringstack-demo"]["auth"]
    plugin = v3.Password(
        login.url,
        username="demo",
        user_domain_id="default",
        password=demo_auth["password"],
        trust_id=created["id"],
    )
    trusted = Session(auth=plugin)
    access = trusted.auth.get_access(trusted)
    assert access.trust_scoped
    assert access.project_id == trust["project_id"]
    assert access.role_names == ["reader"]


def passcode(seed: bytes, at: float) -> str:
    """Return an RFC 6238 passcode with the defaults: SHA-1, 30 seconds, six digits."""
    digest = hmac.new(seed, struct.pack(">Q", int(at) // 30), hashlib.sha1).digest()
    offset = digest[-1] & 15
    number = struct.unpack(">I", digest[offset : offset + 4])[0] & 0x7FFFFFFF
    return f"{number % 1_000_000:06}"


def test_keystoneauth_logs_in_with_two_factors(login: Login) -> None:
    """If the rules require a password and a passcode, the password alone fails."""
    session = login.by_password(**login.project)
    user = {"name": "careful", "password": PASSWORD}
    created = session.post(f"{login.url}/users", json={"user": user}).json()["user"]
    seed = os.urandom(20)
    credential = {
        "type": "totp",
        "blob": b32encode(seed).decode(),
        "user_id": created["id"],
    }
    session.post(f"{login.url}/credentials", json={"credential": credential})
    rules = {
        "multi_factor_auth_enabled": True,
        "multi_factor_auth_rules": [["password", "totp"]],
    }
    session.patch(f"{login.url}/users/{created['id']}", json={"user": {"options": rules}})
    user_ref = {"username": "careful", "user_domain_id": "default"}
    password_only = v3.Password(login.url, password=PASSWORD, unscoped=True, **user_ref)
    with pytest.raises(exceptions.auth.MissingAuthMethods):
        Session(auth=password_only).get_token()
    both = v3.MultiFactor(
        login.url,
        auth_methods=["v3password", "v3totp"],
        password=PASSWORD,
        passcode=passcode(seed, time.time()),
        unscoped=True,
        **user_ref,
    )
    both_session = Session(auth=both)
    assert both_session.get_user_id() == created["id"]


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.filterwarnings("ignore::PendingDeprecationWarning")
def test_openstacksdk_works_with_clouds_yaml(cloud: RunningCloud, tmp_path: Path) -> None:
    """Covers the administrator, system-scoped and demo user entries."""
    path = tmp_path / "clouds.yaml"
    path.write_text(cloud.command("env", "--format", "clouds.yaml"))

    def connect(name: str) -> Any:
        config = openstack.config.OpenStackConfig(config_files=[str(path)])
        return openstack.connection.Connection(config=config.get_one(cloud=name))

    admin = connect("ringstack")
    project = admin.identity.create_project(name="from-sdk", tags=["sdk"])
    assert admin.identity.find_project("from-sdk").id == project.id
    user = admin.identity.create_user(name="sdk", password=PASSWORD)
    role = admin.identity.find_role("member")
    admin.identity.assign_project_role_to_user(project, user, role)
    assignments = list(admin.identity.role_assignments(user_id=user.id))
    assert [assignment.role["id"] for assignment in assignments] == [role.id]
    assert "Default" in {domain.name for domain in connect("ringstack-system").identity.domains()}
    demo = connect("ringstack-demo")
    assert demo.current_project.name == "demo"
    with pytest.raises(openstack.exceptions.ForbiddenException):
        list(demo.identity.users())
    admin.identity.delete_user(user)
    admin.identity.delete_project(project)

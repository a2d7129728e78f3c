"""Tests of the user, group, project, limit and application credential pages.

They run on an in-process control plane.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest
import yaml

from authd.assignment import grants, roles
from authd.identity import users
from ringstack.dashboard.pages.identity.project_members import grants_of, roles_of
from ringstack.dashboard.pages.identity.projects import RESOURCES, Limit, heading
from store.record import Draft, ObjectName
from tests.dashboard.api_setup import add_user, login_details
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

API_CALLS_MAX = 6


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("people"))
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def admin(harness: ConsoleHarness) -> ConsoleUser:
    return ConsoleUser(harness)


def test_user_is_added_with_one_form(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """A generated password is shown once and works. An existing user keeps theirs."""
    created = admin.post("/console/people", name="ada", role="member")
    password = login_details(created)["Password"]
    assert password not in admin.get("/console/people").text
    ada = ConsoleUser(harness, "ada", password)
    assert "Your role in admin: member" in ada.get("/console/people").main
    again = admin.post("/console/people", name="ada", role="reader")
    assert again.values("//section[@role='status']") == []
    assert again.main.count("ada") == 2  # One row per role.
    rejected = admin.post("/console/people", name="ada", role="reader", password="other-secret")
    assert "already exists" in rejected.values("//p[@role='alert']/text()")[0]
    set_by_admin = admin.post("/console/people", name="grace", role="reader", password="of-my-own")
    assert login_details(set_by_admin)["Password"] == "of-my-own"


def test_failed_grant_leaves_no_user_behind(admin: ConsoleUser) -> None:
    """An unknown role is reported, and the new account is removed again."""
    rejected = admin.post("/console/people", name="nobody", role="nonsense")
    assert (rejected.status, rejected.values("//input[@name='name']/@value")) == (400, ["nobody"])
    assert "nobody" not in admin.get("/console/users").main
    unknown = admin.post("/console/people", name="no-crew", role="member", kind="group")
    assert "There is no group named no-crew." in unknown.main


def test_roles_can_be_revoked(admin: ConsoleUser) -> None:
    """A malformed grant path is rejected."""
    add_user(admin, "leaver")
    page = admin.get("/console/people")
    [grant] = page.values("//tr[contains(., 'leaver')]//input[@name='grant']/@value")
    left = admin.post("/console/people/take", grant=[grant], back="/console/people")
    assert "leaver" not in left.main
    assert admin.post("/console/people/take", grant=["users/x"]).status == 400
    assert (
        page.values("//tr[contains(., 'ResellerAdmin')]//input") == []
    )  # Users cannot lock themselves out.


def test_user_can_be_disabled_and_enabled(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """The user's page also resets the password."""
    old = add_user(admin, "margaret")
    user_path = admin.get("/console/users").values("//a[text()='margaret']/@href")[0]
    assert "Disabled" in admin.post(f"{user_path}/lock").main
    assert "Log in" in ConsoleUser(harness, "margaret", old).get("/console/keys").text
    assert "Enabled" in admin.post(f"{user_path}/unlock").main
    new = login_details(admin.post(f"{user_path}/password"))["Password"]
    assert "margaret" in ConsoleUser(harness, "margaret", new).get("/console/account").main
    user = user_path.rpartition("/")[2]
    assert "Delete this user" in admin.post("/console/users/delete", kind="user", user=[user]).main
    admin.post("/console/users/delete", kind="user", user=[user], sure="yes")
    assert "margaret" not in admin.get("/console/users").main


def test_group_role_gives_members_project_access(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """The group is created, filled, granted a role on another project, and emptied."""
    password = add_user(admin, "valentina")
    group_path = admin.post("/console/groups", name="crew").path
    assert "There is no user named who." in admin.post(f"{group_path}/add", name="who").main
    assert "1 user in this group" in admin.post(f"{group_path}/add", name="valentina").main
    project = admin.post("/console/projects", name="vostok").path
    assert "crew member" in admin.post(project, name="crew", role="member", kind="group").main
    assert "vostok" in ConsoleUser(harness, "valentina", password).get("/console/projects").main
    [member] = admin.get(group_path).values("//input[@name='user']/@value")
    assert "No users in this group" in admin.post(f"{group_path}/remove", user=[member]).main


def test_user_can_change_own_password(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """The browser that changes it stays logged in, and all other sessions end."""
    old = add_user(admin, "yuri")
    session, other_session = ConsoleUser(harness, "yuri", old), ConsoleUser(harness, "yuri", old)
    fields = {"old": old, "password": "a new secret", "again": "a new secret"}
    assert "do not match" in session.post("/console/account", **{**fields, "again": "x"}).main
    assert (
        "current password is incorrect"
        in session.post("/console/account", **{**fields, "old": "x"}).main
    )
    assert "password was changed" in session.post("/console/account", **fields).main
    assert other_session.get("/console/account").path == "/console/login"


def test_expired_password_is_changed_at_login(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """The user then continues to the requested page."""
    password = add_user(admin, "alexei")
    harness.env.advance(91 * 86_400)
    user = ConsoleUser(harness, "alexei", "wrong")
    rejected = user.log_in("alexei", password)
    assert "Your password has expired" in rejected.main
    [expired] = rejected.values("//input[@name='expired']/@value")
    fields = {"name": "alexei", "expired": expired, "next": "/console/account"}
    wrong = user.post("/console/login", **fields, password="wrong", new="a new secret")
    assert wrong.values("//input[@name='expired']/@value") == [expired]
    landing = user.post("/console/login", **fields, password=password, new="a new secret")
    harness.env.ahead_us = 0
    assert landing.path == "/console/account"


def test_domain_manager_can_manage_users(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """The domain role applies, not the project role. The admin role cannot be granted."""
    password = add_user(admin, "boss")
    harness.run(_grant_domain_manager(harness, "boss"))
    boss = ConsoleUser(harness, "boss", password)
    page = boss.get("/console/people")
    assert len(harness.calls) <= API_CALLS_MAX
    assert "Add member" in page.main
    assert (
        login_details(boss.post("/console/people", name="svetlana", role="reader"))["Name"]
        == "svetlana"
    )
    assert "admin" in boss.get("/console/users").main
    rejected = boss.post("/console/people", name="rasputin", role="admin")
    assert rejected.status == 400
    assert "rasputin" not in boss.get("/console/users").main


def test_domain_manager_needs_no_project(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    password = add_user(admin, "steward")
    page = admin.get("/console/people")
    grants = page.values("//tr[contains(., 'steward')]//input[@name='grant']/@value")
    admin.post("/console/people/take", grant=grants, back="/console/people")
    harness.run(_grant_domain_manager(harness, "steward"))
    steward = ConsoleUser(harness, "steward", password)
    assert "You are not a member of any project" in steward.get("/console/people").main
    assert "user accounts" in steward.get("/console/users").main
    project_path = steward.post("/console/projects", name="gemini").path
    assert login_details(steward.post(project_path, name="neil", role="member"))["Name"] == "neil"


async def _grant_domain_manager(harness: ConsoleHarness, name: str) -> None:
    async with harness.authority.database.write() as db:
        user = await users.get_by_name(db, "default", name)
        role = await roles.get_by_name(db, "", "manager")
        assert user is not None
        assert role is not None
        await grants.grant(db, ("user", user["id"]), ("domain", "default"), role["id"])


def test_members_see_only_their_own_data(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """They see their projects and limits, but no other users and no forbidden forms."""
    member = ConsoleUser(harness, "plain", add_user(admin, "plain"))
    assert "Administrators can view and add project members" in member.get("/console/people").main
    assert "You do not have permission to list users" in member.get("/console/users").main
    projects = member.get("/console/projects")
    assert projects.values("//tbody//a/text()") == ["admin"]
    assert projects.values("//main//form") == []
    limits = member.get("/console/limits")
    assert "vCPUs 0 of 20" in limits.main
    assert limits.values("//main//input[@inputmode]") == []
    limits_path = "/console/project/" + "a" * 32 + "/limits"
    assert member.post(limits_path, **{"Servers.cores": "99"}).status == 400
    assert "vCPUs 0 of 20" in member.get("/console/limits").main


def test_limits_can_be_changed(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """Changed limits of all services are saved in display units, including object quotas."""
    limits_path = admin.post("/console/projects", name="mercury").path + "/limits"
    account = f"AUTH_{limits_path.split('/')[-2]}"
    harness.run(harness.store.model.create_container(account, "c", policy=None, change={}))
    draft = Draft("", {}, etag="e")
    harness.run(harness.store.model.put_bytes(ObjectName(account, "c", "o"), bytes(2000), draft))
    page = admin.get(limits_path)
    assert len(harness.calls) <= API_CALLS_MAX + 1  # The project, and six services' quotas.
    names = page.values("//input[@inputmode]/@name")
    fields = dict(zip(names, page.values("//input[@inputmode]/@value"), strict=True))
    assert (fields["Servers.ram"], fields["Objects.bytes"]) == ("50", "")
    changed = {
        "Servers.ram": "1.5",
        "Volumes.volumes": "",
        "Networks.router": "3",
        "Objects.bytes": "3",
    }
    page = admin.post(limits_path, **{**fields, **changed})
    assert dict(zip(names, page.values("//input[@inputmode]/@value"), strict=True)) == {
        **fields,
        **changed,
    }
    assert "Quota reached" not in page.main
    used_up = admin.post(limits_path, **{**fields, **changed, "Objects.bytes": "0.000001"})
    assert "Quota reached: Object storage" in used_up.main
    for invalid in ("many", "-3", "1e999", "nan"):
        rejected = admin.post(limits_path, **{**fields, **changed, "Servers.cores": invalid})
        assert "enter a number, or leave empty" in rejected.values("//p[@role='alert']/text()")[0]


def test_application_credential_is_shown_as_clouds_yaml(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """It has fewer roles than its creator, its secret is shown once, and it can be deleted."""
    assert admin.post("/console/credentials", name="none", life="unlimited").status == 400
    created = admin.post("/console/credentials", name="backup", role=["reader"], life="a week")
    [text] = created.values("//section[@role='status']//pre[@class='c1']/text()")
    auth = yaml.safe_load(text)["clouds"]["ring"]["auth"]
    assert auth["auth_url"] == "http://cloud.test:5000/identity/v3"
    page = admin.get("/console/keys")
    assert auth["application_credential_secret"] not in page.text
    row = page.values("//tr[contains(., 'backup')]//text()")
    assert "reader" in row
    assert page.values("//tr[contains(., 'backup')]//time") != []
    credential_ids = page.values("//input[@name='credential']/@value")
    assert "backup" not in admin.post("/console/credentials/delete", credential=credential_ids).main


def test_heading_reports_exhausted_limits() -> None:
    cores = RESOURCES["Servers"][1]
    assert heading([Limit(cores, 3, 20), Limit(cores, 5, -1)]) == "All resources are within quota"
    assert heading([Limit(cores, 16, 20)]) == "Quota nearly reached: vCPUs"
    assert heading([Limit(cores, 20, 20), Limit(cores, 16, 20)]) == "Quota reached: vCPUs"
    # A limit of zero is intentional.
    assert heading([Limit(cores, 0, 0)]) == "All resources are within quota"


def test_common_roles_are_listed_first() -> None:
    names = ("service", "admin", "creator", "reader", "member")
    assert list(roles_of([{"name": role_name} for role_name in names])) == [
        *("member", "reader", "admin"),
        *("creator", "service"),
    ]


def test_system_role_has_empty_scope() -> None:
    links = {"assignment": "http://cloud.test/identity/v3/system/users/u/roles/r"}
    role = {"id": "r", "name": "admin"}
    assignment = {
        "scope": {"system": {"all": True}},
        "user": {"id": "u"},
        "role": role,
        "links": links,
    }
    [grant] = grants_of([assignment])
    assert (grant.scope, grant.path) == ("", "system/users/u/roles/r")


def test_identity_provider_can_be_managed(admin: ConsoleUser) -> None:
    """One form creates a provider, protocol and mapping, all or none. Each has an edit page."""
    fields = {"name": "corp", "issuer": "https://login.test", "claim": "email", "groups": "a, b"}
    page = admin.post("/console/providers", **fields)
    assert (page.path, "Enabled" in page.main) == ("/console/provider/corp", True)
    assert page.values("//select[@name='mapping']/option[@selected]/text()") == ["corp"]
    duplicate = admin.post("/console/providers", **{**fields, "name": "other"})
    assert (
        "belongs to another identity provider" in duplicate.values("//p[@role='alert']/text()")[0]
    )
    assert duplicate.values("//a[@class='name']/text()") == [
        "corp",
        "corp",
    ]  # No mapping is left behind.
    rules = admin.get("/console/mapping/corp").values("//textarea/text()")[0]
    assert json.loads(rules)[1]["remote"] == [{"type": "groups", "whitelist": ["a", "b"]}]
    broken = admin.post("/console/mapping/corp", rules="[{")
    assert (broken.status, broken.values("//textarea/text()")) == (400, ["[{"])
    assert admin.post("/console/mapping/corp", rules='[{"local": []}]').status == 400
    assert admin.post("/console/mapping/corp", rules=rules).path == "/console/mapping/corp"
    assert admin.post("/console/mappings", name="second").path == "/console/mapping/second"
    provider_path = "/console/provider/corp"
    changed = admin.post(f"{provider_path}/change", protocol="openid", mapping="second")
    assert changed.values("//select[@name='mapping']/option[@selected]/text()") == ["second"]
    assert "Users cannot log in" in admin.post(f"{provider_path}/remove", protocol="openid").main
    assert "Disabled" in admin.post(f"{provider_path}/close").main
    admin.post("/console/providers/delete", kind="mapping", mapping=["corp", "second"], sure="yes")
    gone = admin.post("/console/providers/delete", kind="provider", provider=["corp"], sure="yes")
    assert gone.values("//a[@class='name']") == []


def test_members_cannot_see_providers(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    member = ConsoleUser(harness, "visitor", add_user(admin, "visitor"))
    assert "Only administrators" in member.get("/console/providers").main
    assert member.post("/console/mappings", name="own").status == 400


def test_stale_page_is_rejected_after_another_login(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """The check works without JavaScript.

    Uploads send the same `shown_in` value as forms, so they cannot continue as the next user.
    """
    password, tabs = add_user(admin, "next"), ConsoleUser(harness)
    page = tabs.get("/console/keys")
    [mark] = set(page.values("//input[@name='shown_in']/@value | //body/@data-mark"))
    assert tabs.post("/console/keys/delete", shown_in=mark).status == 200
    tabs.log_in("next", password)
    rejected = tabs.post("/console/keys", shown_in=mark)
    assert (rejected.status, "you are now next in admin" in rejected.main) == (409, True)
    assert tabs.post(f"/console/bucket/any/sign?shown_in={mark}").status == 409


def test_commands_for_administrators_use_user_ids(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """Names are user-controlled, and another domain may have the same name."""
    name = "x; touch owned"
    password = add_user(admin, name, "reader")
    snippets = ConsoleUser(harness, name, password).get("/console/people").values("//pre/text()")
    grants = f"//tr[contains(., '{name}')]//input[@name='grant']/@value"
    admin.post("/console/people/take", grant=admin.get("/console/people").values(grants))
    snippets += ConsoleUser(harness, name, password).get("/console/keys").values("//code/text()")
    commands = [snippet for snippet in snippets if "--user" in snippet]
    assert [bool(re.search("--user [0-9a-f]{32}( |$)", command)) for command in commands] == [
        True,
        True,
    ]


@pytest.mark.parametrize("attribute", ["swift:quota-bytes", "meta:quota-bytes"])
def test_clearing_the_object_quota_removes_it(
    harness: ConsoleHarness, admin: ConsoleUser, attribute: str
) -> None:
    """An empty field means unlimited, while 0 is a quota of zero bytes."""
    name = attribute.replace(":", "-")
    limits_path = admin.post("/console/projects", name=name).path + "/limits"
    account = f"AUTH_{limits_path.split('/')[-2]}"
    harness.run(harness.store.model.update_account(account, {attribute: "3000000000"}))
    field = "//input[@name='Objects.bytes']/@value"
    assert admin.get(limits_path).values(field) == ["3"]
    for value, shown in (("", ""), ("0", "0"), (" ", "")):
        assert admin.post(limits_path, **{"Objects.bytes": value}).values(field) == [shown]

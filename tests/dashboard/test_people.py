"""Pages of people, groups, projects, limits and keys for programs, over the whole control plane in this process."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest
import yaml

from authd.assignment import grants, roles
from authd.identity import users
from dashboard.pages.identity.project_members import grants_of, roles_of
from dashboard.pages.identity.projects import RESOURCES, Limit, heading
from store.record import Draft, ObjectName
from tests.dashboard.visitor import Seen
from tests.support.console_harness import ConsoleSite, Person

API_CALLS_MAX = 6


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleSite]:
    opened = ConsoleSite(tmp_path_factory.mktemp("people"))
    yield opened
    opened.close()


@pytest.fixture(scope="module")
def admin(site: ConsoleSite) -> Person:
    return Person(site)


def told(page: Seen) -> dict[str, str]:
    """What a new person is to be given."""
    [text] = page.values("//section[@role='status']//pre/text()")
    return dict(line.split(": ", 1) for line in text.splitlines()[1:])


def let_in(admin: Person, name: str, role: str = "member", place: str = "/console/people") -> str:
    """A colleague by the form; their password."""
    return told(admin.post(place, name=name, role=role))["Password"]


def test_a_colleague_in_one_form(site: ConsoleSite, admin: Person) -> None:
    """A password is made and shown once, and with it they are in; whoever is known already keeps theirs."""
    made = admin.post("/console/people", name="ada", role="member")
    password = told(made)["Password"]
    assert password not in admin.get("/console/people").text
    ada = Person(site, "ada", password)
    assert "Your role in admin: member" in ada.get("/console/people").main
    again = admin.post("/console/people", name="ada", role="reader")
    assert again.values("//section[@role='status']") == []
    assert again.main.count("ada") == 2  # a row for each role
    refused = admin.post("/console/people", name="ada", role="reader", password="other-secret")
    assert "has an account already" in refused.values("//p[@role='alert']/text()")[0]
    set_by_admin = admin.post("/console/people", name="grace", role="reader", password="of-my-own")
    assert told(set_by_admin)["Password"] == "of-my-own"


def test_nobody_stays_who_could_not_be_let_in(admin: Person) -> None:
    """A role that is not there is said, and no account without one is left behind."""
    refused = admin.post("/console/people", name="nobody", role="nonsense")
    assert (refused.status, refused.values("//input[@name='name']/@value")) == (400, ["nobody"])
    assert "nobody" not in admin.get("/console/users").main
    unknown = admin.post("/console/people", name="no-crew", role="member", kind="group")
    assert "There is no group named no-crew." in unknown.main


def test_roles_are_taken_away(admin: Person) -> None:
    """One at a time, and never by a path that leads elsewhere."""
    let_in(admin, "leaver")
    page = admin.get("/console/people")
    [grant] = page.values("//tr[contains(., 'leaver')]//input[@name='grant']/@value")
    left = admin.post("/console/people/take", grant=[grant], back="/console/people")
    assert "leaver" not in left.main
    assert admin.post("/console/people/take", grant=["users/x"]).status == 400
    assert (
        page.values("//tr[contains(., 'ResellerAdmin')]//input") == []
    )  # nobody locks themselves out


def test_locked_out_and_let_in_again(site: ConsoleSite, admin: Person) -> None:
    """By the page of a person, which makes new passwords, too."""
    old = let_in(admin, "margaret")
    place = admin.get("/console/users").values("//a[text()='margaret']/@href")[0]
    assert "Locked out" in admin.post(f"{place}/lock").main
    assert "Log in" in Person(site, "margaret", old).get("/console/keys").text
    assert "Can log in" in admin.post(f"{place}/unlock").main
    new = told(admin.post(f"{place}/password"))["Password"]
    assert "margaret" in Person(site, "margaret", new).get("/console/account").main
    user = place.rpartition("/")[2]
    assert "Delete this user" in admin.post("/console/users/delete", kind="user", user=[user]).main
    admin.post("/console/users/delete", kind="user", user=[user], sure="yes")
    assert "margaret" not in admin.get("/console/users").main


def test_a_group_opens_a_project_to_all_in_it(site: ConsoleSite, admin: Person) -> None:
    """Made, filled, given a role on another project, and emptied."""
    password = let_in(admin, "valentina")
    place = admin.post("/console/groups", name="crew").path
    assert "There is no user named who." in admin.post(f"{place}/add", name="who").main
    assert "1 person in this group" in admin.post(f"{place}/add", name="valentina").main
    project = admin.post("/console/projects", name="vostok").path
    assert "crew member" in admin.post(project, name="crew", role="member", kind="group").main
    assert "vostok" in Person(site, "valentina", password).get("/console/projects").main
    [member] = admin.get(place).values("//input[@name='user']/@value")
    assert "Nobody in this group" in admin.post(f"{place}/remove", user=[member]).main


def test_ones_own_password(site: ConsoleSite, admin: Person) -> None:
    """The browser that changes it stays logged in, all others do not."""
    old = let_in(admin, "yuri")
    here, there = Person(site, "yuri", old), Person(site, "yuri", old)
    fields = {"old": old, "password": "a new secret", "again": "a new secret"}
    assert "same way twice" in here.post("/console/account", **{**fields, "again": "x"}).main
    assert "not your present" in here.post("/console/account", **{**fields, "old": "x"}).main
    assert "new password holds" in here.post("/console/account", **fields).main
    assert there.get("/console/account").path == "/console/login"


def test_a_password_that_has_run_out(site: ConsoleSite, admin: Person) -> None:
    """Is changed where it is asked for, and leads on."""
    password = let_in(admin, "alexei")
    site.env.advance(91 * 86_400)
    person = Person(site, "alexei", "wrong")
    refused = person.log_in("alexei", password)
    assert "Your password has run out" in refused.main
    [expired] = refused.values("//input[@name='expired']/@value")
    fields = {"name": "alexei", "expired": expired, "next": "/console/account"}
    wrong = person.post("/console/login", **fields, password="wrong", new="a new secret")
    assert wrong.values("//input[@name='expired']/@value") == [expired]
    found = person.post("/console/login", **fields, password=password, new="a new secret")
    site.env.ahead_us = 0
    assert found.path == "/console/account"


def test_a_domain_manager_looks_after_people(site: ConsoleSite, admin: Person) -> None:
    """With the rights on the domain, not those in the project; administrators are out of reach."""
    password = let_in(admin, "boss")
    site.run(_manage_domain(site, "boss"))
    boss = Person(site, "boss", password)
    page = boss.get("/console/people")
    assert len(site.calls) <= API_CALLS_MAX
    assert "Let somebody in" in page.main
    assert told(boss.post("/console/people", name="svetlana", role="reader"))["Name"] == "svetlana"
    assert "admin" in boss.get("/console/users").main
    refused = boss.post("/console/people", name="rasputin", role="admin")
    assert refused.status == 400
    assert "rasputin" not in boss.get("/console/users").main


def test_a_domain_manager_who_is_in_no_project(site: ConsoleSite, admin: Person) -> None:
    """Looks after people all the same."""
    password = let_in(admin, "steward")
    page = admin.get("/console/people")
    grants = page.values("//tr[contains(., 'steward')]//input[@name='grant']/@value")
    admin.post("/console/people/take", grant=grants, back="/console/people")
    site.run(_manage_domain(site, "steward"))
    steward = Person(site, "steward", password)
    assert "You are in no project yet" in steward.get("/console/people").main
    assert "people have an account" in steward.get("/console/users").main
    place = steward.post("/console/projects", name="gemini").path
    assert told(steward.post(place, name="neil", role="member"))["Name"] == "neil"


async def _manage_domain(site: ConsoleSite, name: str) -> None:
    async with site.authority.database.write() as db:
        user = await users.named(db, "default", name)
        role = await roles.named(db, "", "manager")
        assert user is not None
        assert role is not None
        await grants.grant(db, ("user", user["id"]), ("domain", "default"), role["id"])


def test_members_see_what_they_may(site: ConsoleSite, admin: Person) -> None:
    """Themselves, their projects and limits; nobody else, and no fields for what is refused."""
    member = Person(site, "plain", let_in(admin, "plain"))
    assert "Administrators see here who else is" in member.get("/console/people").main
    assert "Only who looks after people" in member.get("/console/users").main
    projects = member.get("/console/projects")
    assert projects.values("//tbody//a/text()") == ["admin"]
    assert projects.values("//main//form") == []
    limits = member.get("/console/limits")
    assert "Processors 0 of 20" in limits.main
    assert limits.values("//main//input[@inputmode]") == []
    own = "/console/project/" + "a" * 32 + "/limits"
    assert member.post(own, **{"Servers.cores": "99"}).status == 400
    assert "Processors 0 of 20" in member.get("/console/limits").main


def test_limits_are_changed(site: ConsoleSite, admin: Person) -> None:
    """Those that differ, in people's units, of every service; of another project also those on objects."""
    place = admin.post("/console/projects", name="mercury").path + "/limits"
    account = f"AUTH_{place.split('/')[-2]}"
    site.run(site.store.model.create_container(account, "c", policy=None, change={}))
    draft = Draft("", {}, etag="e")
    site.run(site.store.model.put_bytes(ObjectName(account, "c", "o"), bytes(2000), draft))
    page = admin.get(place)
    assert len(site.calls) <= API_CALLS_MAX
    names = page.values("//input[@inputmode]/@name")
    fields = dict(zip(names, page.values("//input[@inputmode]/@value"), strict=True))
    assert (fields["Servers.ram"], fields["Objects.bytes"]) == ("50", "")
    changed = {
        "Servers.ram": "1.5",
        "Volumes.volumes": "",
        "Networks.router": "3",
        "Objects.bytes": "3",
    }
    page = admin.post(place, **{**fields, **changed})
    assert dict(zip(names, page.values("//input[@inputmode]/@value"), strict=True)) == {
        **fields,
        **changed,
    }
    assert "Used up" not in page.main
    used_up = admin.post(place, **{**fields, **changed, "Objects.bytes": "0.000001"})
    assert "Used up: size of objects" in used_up.main
    for nonsense in ("many", "-3", "1e999", "nan"):
        refused = admin.post(place, **{**fields, **changed, "Servers.cores": nonsense})
        assert "a number, or nothing" in refused.values("//p[@role='alert']/text()")[0]


def test_an_application_credential_ready_for_use(site: ConsoleSite, admin: Person) -> None:
    """Narrower than its maker, shown once as a file for `openstack`, and ended."""
    assert admin.post("/console/credentials", name="none", life="ever").status == 400
    made = admin.post("/console/credentials", name="backup", role=["reader"], life="a week")
    [text] = made.values("//section[@role='status']//pre[@class='c1']/text()")
    auth = yaml.safe_load(text)["clouds"]["ring"]["auth"]
    assert auth["auth_url"] == "http://cloud.test:5000/identity/v3"
    page = admin.get("/console/keys")
    assert auth["application_credential_secret"] not in page.text
    row = page.values("//tr[contains(., 'backup')]//text()")
    assert "reader" in row
    assert page.values("//tr[contains(., 'backup')]//time") != []
    chosen = page.values("//input[@name='credential']/@value")
    assert "backup" not in admin.post("/console/credentials/delete", credential=chosen).main


def test_the_heading_tells_what_is_used_up() -> None:
    cores = RESOURCES["Servers"][1]
    assert heading([Limit(cores, 3, 20), Limit(cores, 5, -1)]) == "There is room in everything"
    assert heading([Limit(cores, 16, 20)]) == "Nearly used up: processors"
    assert heading([Limit(cores, 20, 20), Limit(cores, 16, 20)]) == "Used up: processors"
    assert heading([Limit(cores, 0, 0)]) == "There is room in everything"  # none were wanted


def test_roles_that_people_need_come_first() -> None:
    names = ("service", "admin", "creator", "reader", "member")
    assert list(roles_of([{"name": one} for one in names])) == [
        *("member", "reader", "admin"),
        *("creator", "service"),
    ]


def test_a_role_for_the_whole_cloud_has_no_place() -> None:
    links = {"assignment": "http://cloud.test/identity/v3/system/users/u/roles/r"}
    role = {"id": "r", "name": "admin"}
    found = {"scope": {"system": {"all": True}}, "user": {"id": "u"}, "role": role, "links": links}
    [grant] = grants_of([found])
    assert (grant.place, grant.path) == ("", "system/users/u/roles/r")


def test_people_of_another_site_are_let_in(admin: Person) -> None:
    """A provider, its protocol and its mapping by one form, all or none; each is changed by its own page."""
    fields = {"name": "corp", "issuer": "https://login.test", "claim": "email", "groups": "a, b"}
    page = admin.post("/console/providers", **fields)
    assert (page.path, "Its people can log in" in page.main) == ("/console/provider/corp", True)
    assert page.values("//select[@name='mapping']/option[@selected]/text()") == ["corp"]
    taken = admin.post("/console/providers", **{**fields, "name": "other"})
    assert "belongs to another identity provider" in taken.values("//p[@role='alert']/text()")[0]
    assert taken.values("//a[@class='name']/text()") == [
        "corp",
        "corp",
    ]  # no mapping is left behind
    rules = admin.get("/console/mapping/corp").values("//textarea/text()")[0]
    assert json.loads(rules)[1]["remote"] == [{"type": "groups", "whitelist": ["a", "b"]}]
    broken = admin.post("/console/mapping/corp", rules="[{")
    assert (broken.status, broken.values("//textarea/text()")) == (400, ["[{"])
    assert admin.post("/console/mapping/corp", rules='[{"local": []}]').status == 400
    assert admin.post("/console/mapping/corp", rules=rules).path == "/console/mapping/corp"
    assert admin.post("/console/mappings", name="second").path == "/console/mapping/second"
    place = "/console/provider/corp"
    changed = admin.post(f"{place}/change", protocol="openid", mapping="second")
    assert changed.values("//select[@name='mapping']/option[@selected]/text()") == ["second"]
    assert "nobody can log in" in admin.post(f"{place}/remove", protocol="openid").main
    assert "Closed" in admin.post(f"{place}/close").main
    admin.post("/console/providers/delete", kind="mapping", mapping=["corp", "second"], sure="yes")
    gone = admin.post("/console/providers/delete", kind="provider", provider=["corp"], sure="yes")
    assert gone.values("//a[@class='name']") == []


def test_who_runs_no_cloud_sees_no_providers(site: ConsoleSite, admin: Person) -> None:
    member = Person(site, "visitor", let_in(admin, "visitor"))
    assert "Only who runs this cloud" in member.get("/console/providers").main
    assert member.post("/console/mappings", name="own").status == 400


def test_a_page_does_nothing_for_another_log_in(site: ConsoleSite, admin: Person) -> None:
    """Without any script; and uploads, which say the same, do not go on in the name of who comes next."""
    password, tabs = let_in(admin, "next"), Person(site)
    page = tabs.get("/console/keys")
    [mark] = set(page.values("//input[@name='shown_in']/@value | //body/@data-mark"))
    assert tabs.post("/console/keys", shown_in=mark).status == 200
    tabs.log_in("next", password)
    refused = tabs.post("/console/keys", shown_in=mark)
    assert (refused.status, "you are next in admin now" in refused.main) == (409, True)
    assert tabs.post(f"/console/bucket/any/sign?shown_in={mark}").status == 409


def test_commands_for_an_administrator_name_people_by_id(site: ConsoleSite, admin: Person) -> None:
    """Names are anybody's choice, and another domain may have the same."""
    name = "x; touch owned"
    password = let_in(admin, name, "reader")
    shown = Person(site, name, password).get("/console/keys").values("//code/text()")
    grants = f"//tr[contains(., '{name}')]//input[@name='grant']/@value"
    admin.post("/console/people/take", grant=admin.get("/console/people").values(grants))
    shown += Person(site, name, password).get("/console/keys").values("//code/text()")
    commands = [one for one in shown if "--user" in one]
    assert [bool(re.search("--user [0-9a-f]{32} ", one)) for one in commands] == [True, True]

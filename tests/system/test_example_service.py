"""Tests that run the example of docs/internals/adding-a-service.md in a real cloud.

The cloud's processes import a copy of `apid`, whose list of services has the guide's line.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from keystoneauth1.adapter import Adapter
from keystoneauth1.discover import Discover
from keystoneauth1.identity.v3 import Token
from keystoneauth1.session import Session

from tests.support import load_clock, tool_install
from tests.support.doc_page import DOCS, run_page
from tests.support.running_cloud import RunningCloud

ROOT = DOCS.parent
GUIDE = "internals/adding-a-service.md"
NOTES, QUOTAS = "/journal/v1/notes", "/journal/v1/quotas"
PASSWORD = "correct horse battery"
DOMAIN = {"id": "default"}
JOB_TIMEOUT_S = 30


class Client:
    """An API client with a project-scoped token."""

    def __init__(self, cloud: RunningCloud, user: str, password: str, project: str) -> None:
        self.cloud, self.token = cloud, ""
        credentials = {"user": {"name": user, "domain": DOMAIN, "password": password}}
        auth = {
            "identity": {"methods": ["password"], "password": credentials},
            "scope": {"project": {"name": project, "domain": DOMAIN}},
        }
        token = self.expect(201, "POST", "/identity/v3/auth/tokens", {"auth": auth})["token"]
        self.project_id = token["project"]["id"]
        self.catalog = {entry["type"]: entry["endpoints"][0]["url"] for entry in token["catalog"]}

    def expect(self, status: int, method: str, path: str, body: Any = None) -> Any:
        """Send a request to a path or URL, assert its status and return the response body."""
        base = self.cloud.env["OS_AUTH_URL"].removesuffix("/identity/v3")
        headers = {"Content-Type": "application/json", "X-Auth-Token": self.token}
        data = None if body is None else json.dumps(body).encode()
        try:
            response = urlopen(
                Request(base + path.removeprefix(base), data, headers, method=method)
            )
        except HTTPError as error:
            response = error
        with response:
            text = response.read()
        assert response.status == status, text
        self.token = response.headers.get("X-Subject-Token", self.token)
        return json.loads(text or "null")

    def create_note(self, text: str) -> dict[str, Any]:
        """Create a note, and return it after its job has ended."""
        note = self.expect(202, "POST", NOTES, {"note": {"text": text}})["note"]
        assert (note["status"], note["word_count"]) == ("creating", None)
        deadline = load_clock.now_s() + JOB_TIMEOUT_S
        while note["status"] == "creating":
            assert load_clock.now_s() < deadline, "the job did not end"
            note = self.expect(200, "GET", f"{NOTES}/{note['id']}")["note"]
        return note

    def add_user(self, project: str, role: str = "member") -> Client:
        """Create a user with a role in a project, which is created if necessary."""
        projects = self.expect(200, "GET", f"/identity/v3/projects?name={project}")["projects"]
        if not projects:
            body = {"project": {"name": project}}
            projects = [self.expect(201, "POST", "/identity/v3/projects", body)["project"]]
        body = {"user": {"name": f"{project}-{role}", "password": PASSWORD}}
        user = self.expect(201, "POST", "/identity/v3/users", body)["user"]
        role_id = self.expect(200, "GET", f"/identity/v3/roles?name={role}")["roles"][0]["id"]
        grant = f"/identity/v3/projects/{projects[0]['id']}/users/{user['id']}/roles/{role_id}"
        self.expect(204, "PUT", grant)
        return Client(self.cloud, user["name"], PASSWORD, project)


def log_in_as_admin(cloud: RunningCloud) -> Client:
    env = cloud.env
    return Client(cloud, env["OS_USERNAME"], env["OS_PASSWORD"], env["OS_PROJECT_NAME"])


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A directory with the example and the changed list, which child processes import first."""
    directory = tmp_path_factory.mktemp("source")
    shutil.copytree(ROOT / "examples" / "noted", directory / "noted")
    shutil.copytree(ROOT / "ringstack", directory / "ringstack")
    (line,) = re.findall(r"(?m)^    ServiceEntry\(.*\n", (DOCS / GUIDE).read_text())
    services = directory / "ringstack/apid/services.py"
    before, end, after = services.read_text().partition("\n)\n")
    assert end
    services.write_text(f"{before}\n".replace(line, "") + line + end.lstrip() + after)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", f"{directory}:{ROOT}")
        patch.chdir(directory)
        yield directory


@pytest.fixture(scope="module")
def cloud(source: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("example") / "data")
    running.up("--devices", "1")
    yield running
    running.end()


@pytest.fixture
def admin(cloud: RunningCloud) -> Client:
    return log_in_as_admin(cloud)


def test_commands_of_the_guide_succeed(cloud: RunningCloud, tmp_path: Path) -> None:
    tool_install.debian(lambda: set() if shutil.which("curl") else {"curl"})
    run_page(GUIDE, cloud, tmp_path, more_blocks_than=0)


def test_note_is_created_counted_and_deleted(admin: Client) -> None:
    member = admin.add_user("lifecycle")
    note = member.create_note("one two three")
    assert (note["status"], note["word_count"]) == ("available", 3)
    assert member.expect(200, "GET", member.catalog["journal"] + "/notes")["notes"] == [note]
    member.expect(204, "DELETE", f"{NOTES}/{note['id']}")
    member.expect(404, "GET", f"{NOTES}/{note['id']}")


def test_failed_job_records_its_reason(admin: Client) -> None:
    note = admin.create_note(" ")
    assert (note["status"], note["status_reason"]) == ("error", "The note contains no words.")


def test_invalid_bodies_are_rejected(admin: Client) -> None:
    for fields in ({}, {"text": 1}, {"text": "x" * 10_001}, {"text": "x", "colour": "red"}):
        admin.expect(400, "POST", NOTES, {"note": fields})


def test_notes_are_hidden_from_other_projects_and_read_only_for_readers(admin: Client) -> None:
    owner, reader = admin.add_user("owner"), admin.add_user("owner", "reader")
    other = admin.add_user("other")
    path = f"{NOTES}/{owner.create_note('private')['id']}"
    other.expect(404, "GET", path)
    other.expect(404, "DELETE", path)
    other.expect(403, "GET", f"{QUOTAS}/{owner.project_id}")
    assert other.expect(200, "GET", NOTES)["notes"] == []
    reader.expect(200, "GET", path)
    reader.expect(403, "DELETE", path)
    reader.expect(403, "POST", NOTES, {"note": {"text": "x"}})
    admin.expect(204, "DELETE", path)


def test_quota_is_enforced_and_changed_only_by_administrators(admin: Client) -> None:
    member = admin.add_user("quota")
    path, body = f"{QUOTAS}/{member.project_id}", {"quota": {"notes": 1}}
    member.expect(403, "PUT", path, body)
    admin.expect(200, "PUT", path, body)
    member.create_note("first")
    member.expect(403, "POST", NOTES, {"note": {"text": "second"}})
    assert member.expect(200, "GET", path) == {**body, "usage": {"notes": 1}}
    admin.expect(204, "DELETE", path)
    member.create_note("second")


def test_list_is_sorted_and_paged(admin: Client) -> None:
    member = admin.add_user("paging")
    for count in (2, 3, 1):
        member.create_note("word " * count)
    first = member.expect(200, "GET", f"{NOTES}?limit=2&sort=word_count:asc")
    second = member.expect(200, "GET", first["next"])
    counts = [[note["word_count"] for note in page["notes"]] for page in (first, second)]
    assert (counts, second["next"]) == ([[1, 2], [3]], None)
    assert member.expect(200, "GET", f"{NOTES}?limit=0") == {"notes": [], "next": None}


def test_list_is_filtered_and_rejects_unknown_parameters(admin: Client) -> None:
    member = admin.add_user("filters")
    member.create_note("counted")
    failed = member.create_note(" ")
    assert member.expect(200, "GET", f"{NOTES}?status=error")["notes"] == [failed]
    error = member.expect(400, "GET", f"{NOTES}?status=error&bogus=1")["error"]
    assert "'bogus'" in error["message"]


def test_only_administrators_list_all_projects(admin: Client) -> None:
    member = admin.add_user("listed")
    note = member.create_note("x")
    member.expect(403, "GET", f"{NOTES}?all_projects=true")
    assert note in admin.expect(200, "GET", f"{NOTES}?all_projects=true")["notes"]
    assert note not in admin.expect(200, "GET", NOTES)["notes"]


def test_keystoneauth_discovers_the_version(cloud: RunningCloud, admin: Client) -> None:
    url = admin.catalog["journal"]
    session = Session(Token(cloud.env["OS_AUTH_URL"], admin.token, project_id=admin.project_id))
    for root in (url, url.removesuffix("/v1")):
        assert Discover(Session(), root).url_for("1") == url
    adapter = Adapter(session, service_type="journal", version="1")
    assert adapter.get_endpoint_data().api_version == (1, 0)
    assert "notes" in adapter.get("/notes").json()


def test_deleting_a_project_deletes_its_notes_and_limits(admin: Client) -> None:
    member = admin.add_user("deleted")
    path = f"{QUOTAS}/{member.project_id}"
    admin.expect(200, "PUT", path, {"quota": {"notes": 1}})
    member.create_note("x")
    admin_note = admin.create_note("kept")
    admin.expect(204, "DELETE", f"/identity/v3/projects/{member.project_id}")
    assert admin.expect(200, "GET", path) == {"quota": {"notes": 100}, "usage": {"notes": 0}}
    admin.expect(200, "GET", f"{NOTES}/{admin_note['id']}")


@pytest.mark.long
def test_disabled_service_keeps_its_data(cloud: RunningCloud, admin: Client) -> None:
    path = f"{NOTES}/{admin.create_note('kept')['id']}"
    cloud.down()
    cloud.up("--without", "journal")
    assert "journal" not in log_in_as_admin(cloud).catalog
    admin.expect(404, "GET", path)
    cloud.down()
    cloud.up("--with", "journal")
    assert "journal" in log_in_as_admin(cloud).catalog
    admin.expect(200, "GET", path)


@pytest.mark.long
def test_checks_that_follow_the_list_accept_the_service(source: Path) -> None:
    files = ("unit/core/sql/test_migration.py", "unit/core/test_data_format.py")
    files += ("unit/ringstack/apid/test_services.py", "security/test_access_matrix.py")
    selection = "(journal and not postgresql) or stored_format or has_a_row"
    command = [sys.executable, "-m", "pytest", "-v", "-p", "no:cacheprovider", "-k", selection]
    command += [f"--basetemp={source}/tmp", *(f"{ROOT}/tests/{name}" for name in files)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout[-3000:]
    assert "[journal] PASSED" in result.stdout

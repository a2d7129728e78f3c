"""Tests of the Activity, Usage by project and Cloud backups pages."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from core.backup_status import STORE, BackupStatus, Copy, write_status
from core.observability.audit import AUDIT
from core.settings.log import LogSettings
from ringstack.apid.operate.activity_text import phrase_of
from ringstack.dashboard.pages.telemetry import project_usage
from ringstack.noded.backup.recovery_key import ensure_key
from tests.dashboard.console_client import LoadedPage
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

NETWORKS = "/network/v2.0/networks"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("activity"), ring=True, objects=True)
    assert harness.ring is not None
    AUDIT.open(harness.ring.installation.audit, LogSettings())
    yield harness
    AUDIT.open(None, LogSettings())
    harness.close()


@pytest.fixture(scope="module")
def admin(harness: ConsoleHarness) -> ConsoleUser:
    return ConsoleUser(harness)


@pytest.fixture(scope="module")
def member(harness: ConsoleHarness) -> ConsoleUser:
    """A user whose project has a 2 GiB volume and a bucket with 1,500 bytes."""
    user = ConsoleUser(harness, "demo", "demo")
    user.post("/console/volumes", name="data", size="2")
    user.until("/console/volumes", "available")
    user.post("/console/buckets", name="photos")
    project = harness.call_api(user, "GET", "/identity/v3/auth/projects").body["projects"][0]["id"]
    headers = {"X-Auth-Token": user.token}
    harness.run(
        harness.store.call("PUT", f"/v1/AUTH_{project}/photos/a", bytes(1500), headers=headers)
    )
    return user


def actions(page: LoadedPage) -> list[str]:
    return [text.strip() for text in page.values("//table[@class='events']//td[2]/text()")]


def test_form_and_its_api_call_are_one_event(admin: ConsoleUser, member: ConsoleUser) -> None:
    changes = actions(member.get("/console/activity?result=success"))
    assert (changes.count("Created bucket photos"), changes.count("Created volume data")) == (1, 1)
    assert "onsole" not in " ".join(changes)
    with_logins = actions(admin.get("/console/activity?user=demo&result=success&logins=true"))
    assert sorted(with_logins) == sorted([*changes, "Logged in to the console"])
    for query in ("project=none", "user=none", "to=2001-01-01", "from=2999-01-01"):
        assert "No events match" in admin.get(f"/console/activity?{query}").main
    for query in ("from=x", "result=x", "after=x", "from=2026-02-02&to=2026-02-01"):
        page = admin.get(f"/console/activity?user=kept&{query}")
        assert (page.status, page.values("//input[@name='user']/@value")) == (400, ["kept"])


def test_member_learns_nothing_about_other_projects(
    harness: ConsoleHarness, admin: ConsoleUser, member: ConsoleUser
) -> None:
    network = harness.call_api(admin, "POST", NETWORKS, {"network": {"name": "hush"}}).body[
        "network"
    ]
    harness.call_api(member, "DELETE", f"{NETWORKS}/{network['id']}")
    assert "Tried to delete network hush" in actions(admin.get("/console/activity"))
    page = member.get("/console/activity")
    assert f"Tried to delete network {network['id'][:8]}" in actions(page)
    assert ("hush" in page.text, "Created network" in page.text) == (False, False)
    for query in ("", "project=", "project=demo", f"project={network['project_id']}"):
        assert harness.call_api(member, "GET", f"/operate/v1/activity?{query}").status == 403


def test_every_changing_route_has_a_summary(harness: ConsoleHarness) -> None:
    for app in harness.apps:
        for route in (route for route in app.table.routes if route.method not in {"GET", "HEAD"}):
            path = app.prefix + re.sub(r"\{\w+\}", "%7B9%7D", route.path)
            event = {"api": app.prefix[1:], "action": route.method, "resource": path}
            assert phrase_of(event).summary({}, succeeded=False).startswith("Tried to ")


def test_projects_are_sorted_by_storage(
    admin: ConsoleUser, member: ConsoleUser, monkeypatch: pytest.MonkeyPatch
) -> None:
    def names(user: ConsoleUser, query: str = "") -> list[str]:
        return user.get(f"/console/usage/projects?{query}").values("//tbody//a/text()")

    assert "demo 2.15 GB 1.50 KB 1 2 GiB" in admin.get("/console/usage/projects").main
    assert names(admin) == ["demo", "admin", "service"]
    assert names(admin, "sort=project_name") == ["admin", "demo", "service"]
    assert names(admin, "order=asc") == ["admin", "service", "demo"]
    assert names(member) == ["demo"]
    assert "Object storage 1.50 KB in 1 bucket" in member.get("/console/usage").main
    monkeypatch.setattr(project_usage, "ROWS_MAX", 1)
    assert names(admin, "page=2") == ["admin"]
    assert "Total 2.15 GB" in admin.get("/console/usage/projects?page=2").main
    for query in ("sort=x", "order=x", "page=0"):
        assert admin.get(f"/console/usage/projects?{query}").status == 400


def test_cloud_backups_show_age_and_failures(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    assert harness.ring is not None
    installation = harness.ring.installation
    assert "No cloud backup exists yet" in admin.get("/console/cloud-backups").main
    key = ensure_key(installation)
    copy = Copy("archive", harness.ring.env.wall_us() - 3 * 86_400 * 10**6, 2000, "digest")
    write_status(installation, BackupStatus({STORE: copy}, {STORE: "it timed out"}))
    text = admin.get("/console/cloud-backups").main
    for expected in ("It timed out", "overdue", "3 days ago", "No copy exists outside the cloud"):
        assert expected in text
    harness.ring.service.health.invalidate()
    assert "backup (store) failed" in admin.get("/console/overview").main
    body = str(harness.call_api(admin, "GET", "/operate/v1/backups").body)
    assert (key in body, "digest" in body) == (False, False)

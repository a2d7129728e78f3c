"""In-process tests of the access key form, the console's own key and IAM users' pages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from authd.identity_api import IamActions
from ringstack.dashboard.pages.identity import new_key
from tests.dashboard.api_setup import login_details
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser
from tests.support.services.iam_harness import document_of

KEYS = "/console/keys"
FORM = {"name": "backup", "scope": "chosen", "bucket": "photos", "permission": "read"}


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("keys"), objects=True)
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def admin(harness: ConsoleHarness) -> ConsoleUser:
    user = ConsoleUser(harness)
    for name in ("photos", "reports"):
        user.post("/console/buckets", name=name)
    return user


def keys_of(harness: ConsoleHarness, user: ConsoleUser) -> dict[str, Any]:
    """Return a user's keys from the API, by name."""
    user_id = user.get(KEYS).values("//body/@data-mark")[0].partition(".")[0]
    reply = harness.call_api(user, "GET", f"/identity/v3/users/{user_id}/access_keys")
    return {key["name"]: key for key in reply.body["access_keys"]}


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"scope": "all"}, "Some buckets are selected"),
        ({"bucket": ""}, "Select at least one bucket"),
        ({"permission": "full"}, "cannot have an expiry or a list of buckets"),
        ({"expires": "2001-01-01"}, "in the past"),
        ({"expires": "soon"}, "YYYY-MM-DD"),
    ],
)
def test_rejected_form_keeps_its_values(
    admin: ConsoleUser, changes: dict[str, str], reason: str
) -> None:
    fields = FORM | changes
    page = admin.post(KEYS, **fields)
    assert (page.status, reason in page.main) == (400, True)
    values = page.values("//form[@class='stack spaced']//input[@checked or not(@type)]/@value")
    assert values == list(filter(None, map(fields.get, FORM)))


def test_bucket_beyond_the_list_can_be_preselected_or_typed(
    harness: ConsoleHarness, admin: ConsoleUser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(new_key, "BUCKETS_SHOWN_MAX", 1)
    [link] = admin.get("/console/bucket/reports/access").values("//a[.='Create access key']/@href")
    form = admin.get(link)
    assert form.values("//fieldset//input[@checked]/@value") == ["chosen", "reports", "read-write"]
    assert form.values("//input[@name='more_buckets']") != []
    admin.post(KEYS, **FORM | {"name": "typed", "more_buckets": "reports, logs"})
    assert keys_of(harness, admin)["typed"]["buckets"] == ["logs", "photos", "reports"]


def test_reader_gets_a_key_from_the_administrator_and_downloads(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """The console signs with its own key, although the reader has a scoped one."""
    added = admin.post("/console/people", name="rita", role="reader")
    [link] = added.values("//section[@role='status']//a/@href")
    form = admin.get(link)
    assert form.values("//input[@name='permission'][@checked]/@value") == ["read"]
    fields = FORM | {"user": form.values("//input[@name='user']/@value")[0]}
    too_wide = admin.post(KEYS, **fields | {"permission": "read-write"})
    assert "cannot exceed the role" in too_wide.main
    assert "Access key backup created" in admin.post(KEYS, **fields).main
    rita = ConsoleUser(harness, "rita", login_details(added)["Password"])
    assert rita.get("/console/bucket/reports/versions").status == 200
    assert rita.post("/console/buckets", name="by-reader").status == 400
    keys = keys_of(harness, rita)
    assert {name: key["console"] for name, key in keys.items()} == {
        "backup": False,
        "Web console": True,
    }
    deletion = {"user": fields["user"], "key": keys["backup"]["id"]}
    assert "immediately: backup." in admin.post(f"{KEYS}/delete", **deletion).main
    user_page = admin.post(f"{KEYS}/delete", **deletion, sure="yes")
    assert ("Web console" in user_page.main, "backup" in user_page.main) == (True, False)


def test_iam_user_is_shown_with_policy_and_key(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    user_id, project_id = admin.get(KEYS).values("//body/@data-mark")[0].split(".")

    def iam(action: str, **parameters: str) -> Any:
        run = harness.context.require(IamActions)
        return harness.run(run(project_id, user_id, action, {"UserName": "Bob", **parameters}))

    iam("CreateUser")
    iam("PutUserPolicy", PolicyName="p", PolicyDocument=document_of(Action="s3:GetObject"))
    access = iam("CreateAccessKey")["AccessKey"]["AccessKeyId"]
    [link] = admin.get("/console/users").values(
        "//tr[contains(., 'IAM user')]//a[normalize-space()='Bob']/@href"
    )
    page = admin.get(link)
    assert (access in page.main, "s3:GetObject" in page.main) == (True, True)
    assert page.values("//input[@name='password']") == []


def test_list_marks_expired_keys(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    [today] = admin.get(f"{KEYS}/new").values("//input[@name='expires']/@min")
    admin.post(KEYS, **FORM | {"name": "brief", "expires": today})
    assert keys_of(harness, admin)["brief"]["expires_at"] == f"{today}T23:59:59Z"
    harness.env.advance(86_400)
    row = "".join(ConsoleUser(harness).get(KEYS).values("//tr[contains(., 'brief')]//text()"))
    assert ("Read: photos" in row, "Expired" in row) == (True, True)

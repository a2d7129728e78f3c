"""In-process tests of the bucket settings pages, with both object APIs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from urllib.parse import quote, urlencode

import pytest

from ringstack.dashboard.pages.storage.lifecycle import describe_rule
from ringstack.dashboard.pages.storage.s3_client import element
from ringstack.dashboard.request_context import encode_form_name
from tests.dashboard.api_setup import add_user
from tests.dashboard.console_client import LoadedPage
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

BUCKET_TABS = ("versions", "access", "lifecycle", "protection", "replication", "website")
ACTIONS = {
    "versions": "keep undelete purge remove suspend none",
    "version": "restore retain hold remove none",
    "access": "open close block unblock own policy none",
    "lifecycle": "add remove none",
    "protection": "lock encryption none",
    "replication": "add remove retry add-target remove-target none",
    "website": "serve allow forbid end none",
}
SPECIAL_CHARACTERS = "²'\"<>&\0%"
FIELDS = (
    *(
        "id",
        "mark",
        "until",
        "mode",
        "period",
        "unit",
        "method",
        "key",
        "index",
        "error",
        "origin",
        "rule",
    ),
    *(
        "below",
        "days",
        "old_days",
        "newest",
        "uploads",
        "policy",
        "statement",
        "project",
        "begins",
        "after",
    ),
)
PAGE_CALLS_MAX = 6  # Excluding the login and project list calls that every page makes.
HOSTILE_NAME = "a b/'; touch x; '<img src=x onerror=alert(1)>{{7*7}}é\n.txt"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("buckets"), objects=True)
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def admin(harness: ConsoleHarness) -> ConsoleUser:
    return ConsoleUser(harness)


class NewBucket:
    """A new bucket, with helpers for direct object requests."""

    def __init__(self, harness: ConsoleHarness, admin: ConsoleUser, name: str) -> None:
        self.name, self.place = name, f"/console/bucket/{name}"
        assert admin.post("/console/buckets", name=name).path == self.place
        self._harness, self._admin = harness, admin
        self._account = admin.get(self.place).values(
            "//select[@name='project']/option[@selected]/@value"
        )

    def swift_request(
        self, method: str, name: str, body: bytes = b"", token: str | None = None
    ) -> int:
        """Send a Swift object request and return its status. A `token` of "" is anonymous."""
        assert self._harness.objects is not None
        path = f"/v1/AUTH_{self._account[0]}/{self.name}/{quote(name)}"
        headers = {"X-Auth-Token": self._admin.token if token is None else token}
        sent = {key: value for key, value in headers.items() if value}
        return self._harness.run(
            self._harness.objects.call(method, path, body, headers=sent)
        ).status

    def read_anonymously(self, name: str) -> int:
        """Send an unsigned S3 GET and return its status."""
        assert self._harness.objects is not None
        path = f"/{self.name}/{quote(name)}"
        return self._harness.run(self._harness.objects.call("GET", path, headers={})).status


def versions_of(page: LoadedPage) -> list[str]:
    """Return the version IDs that the page links to, newest first."""
    return [
        href.rpartition("id=")[2]
        for href in page.values("//td/a[contains(@href, '/version?')]/@href")
    ]


def test_bucket_pages_make_few_api_calls(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """Every page must also render for a new bucket."""
    bucket = NewBucket(harness, admin, "fresh")
    bucket.swift_request("PUT", "a", b"1")
    assert harness.objects is not None
    for view in (*BUCKET_TABS, "object?name=a"):
        assert admin.get(f"{bucket.place}/{view}").status == 200
        common_calls = {"GET /identity/v3/auth/tokens", "GET /identity/v3/auth/projects"}
        page_calls = [call for call in harness.calls if call not in common_calls]
        assert len(page_calls) + len(harness.objects.calls) <= PAGE_CALLS_MAX, view


def test_bucket_names_are_global(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """A second project that reuses a name sees the error next to the form."""
    NewBucket(harness, admin, "one-of-us")
    rejected = ConsoleUser(harness, "demo", "demo").post("/console/buckets", name="one-of-us")
    assert "name is not available" in rejected.values("//p[@role='alert']/text()")[0]


def test_old_versions_can_be_restored(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """Covers overwritten and deleted objects with hostile names. Removal needs confirmation."""
    bucket = NewBucket(harness, admin, "keeps")
    assert "Versioning is enabled" in admin.post(f"{bucket.place}/versions/keep").main
    for body in (b"first", b"second!"):
        assert bucket.swift_request("PUT", HOSTILE_NAME, body) == 201
    object_path = f"{bucket.place}/object?{urlencode({'name': HOSTILE_NAME})}"
    _, oldest = versions_of(admin.get(object_path))
    object_ref = {"name": encode_form_name(HOSTILE_NAME), "id": oldest}
    restored = admin.post(f"{bucket.place}/version/restore", **object_ref)
    assert "Size 5 bytes" in restored.main
    assert len(versions_of(restored)) == 3
    assert bucket.swift_request("DELETE", HOSTILE_NAME) == 204
    gone = admin.get(object_path)
    assert gone.main.count("This object is deleted. Restore one of its versions") == 1
    assert gone.values("//img") == []
    listed = admin.get(f"{bucket.place}/versions?show=deleted")
    [mark] = listed.values("//input[@name='mark']/@value")
    assert (
        "None found."
        in admin.post(f"{bucket.place}/versions/undelete", mark=[mark], show="deleted").main
    )
    assert "Size 5 bytes" in admin.get(object_path).main
    confirmation = admin.post(f"{bucket.place}/version/remove", **object_ref)
    assert oldest in versions_of(admin.get(object_path))
    fields = dict(
        zip(
            confirmation.values("//input/@name"), confirmation.values("//input/@value"), strict=True
        )
    )
    assert oldest not in versions_of(admin.post(f"{bucket.place}/version/remove", **fields))
    assert "Versioning is suspended" in admin.post(f"{bucket.place}/versions/suspend").main


def test_deleted_objects_are_listed_in_pages_of_100(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """Existing objects are skipped, and the delete prompt mentions that it can be undone."""
    bucket = NewBucket(harness, admin, "many-deleted")
    assert "permanently?" in admin.post(f"{bucket.place}/delete", object=["000"]).main
    admin.post(f"{bucket.place}/versions/keep")
    assert (
        "can restore deleted objects" in admin.post(f"{bucket.place}/delete", object=["000"]).main
    )
    for number in range(103):
        bucket.swift_request("PUT", f"{number:03}", b"")
        if number != 50:
            bucket.swift_request("DELETE", f"{number:03}")
    all_versions = admin.get(f"{bucket.place}/versions")
    [next_link] = all_versions.values("//a[text()='Next versions']/@href")
    assert len(all_versions.values("//tbody/tr")) == 100
    assert admin.get(next_link).values("//tbody//a/@title")[:3] == ["050", "051", "051"]
    first = admin.get(f"{bucket.place}/versions?show=deleted")
    [next_link] = first.values("//a[text()='Continue scanning']/@href")
    marks = first.values("//input[@name='mark']/@value")
    assert len(marks) == 100
    assert admin.get(next_link).values("//tbody//a/@title") == ["101", "102"]
    remaining = admin.post(f"{bucket.place}/versions/undelete", mark=marks, show="deleted")
    assert remaining.values("//tbody//a/@title") == ["101", "102"]


def test_versioned_bucket_can_be_purged(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """After confirmation, a deleted object's versions are removed. Similar names are kept."""
    bucket = NewBucket(harness, admin, "emptied")
    admin.post(f"{bucket.place}/versions/keep")
    for name in ("a", "a", "a b"):
        bucket.swift_request("PUT", name, b"")
    bucket.swift_request("DELETE", "a")
    [mark] = admin.get(f"{bucket.place}/versions?show=deleted").values(
        "//input[@name='mark']/@value"
    )
    assert "Versions tab" in admin.post(f"{bucket.place}/end").main
    assert "cannot be undone: a." in admin.post(f"{bucket.place}/versions/purge", mark=mark).main
    assert "None found" not in admin.get(f"{bucket.place}/versions?show=deleted").main
    remaining = admin.post(
        f"{bucket.place}/versions/purge", mark=mark, sure="yes", show="deleted"
    ).main
    assert "0 shown, 1 version scanned" in remaining
    again = admin.post(f"{bucket.place}/versions/purge", mark=f"{mark.split()[0]} a b", sure="yes")
    assert "is no longer deleted" in again.main


def test_removing_last_version_redirects_to_its_folder(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    bucket = NewBucket(harness, admin, "single")
    admin.post(f"{bucket.place}/versions/keep")
    bucket.swift_request("PUT", "x/y", b"")
    [version_id] = versions_of(admin.get(f"{bucket.place}/object?name=x/y"))
    remaining = admin.post(f"{bucket.place}/version/remove", name="x/y", id=version_id, sure="yes")
    assert (remaining.path, remaining.status) == (bucket.place, 200)


def test_version_retention_and_legal_hold(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """Governance can be bypassed explicitly. Compliance needs confirmation and is final."""
    bucket = NewBucket(harness, admin, "locks")
    assert "enable versioning first" in admin.get(f"{bucket.place}/protection").main
    admin.post(f"{bucket.place}/versions/keep")
    confirmation = admin.post(
        f"{bucket.place}/protection/lock", mode="GOVERNANCE", period="30", unit="Days"
    )
    assert "cannot be disabled later" in confirmation.main
    lock = {"mode": "GOVERNANCE", "period": "30", "unit": "Days", "sure": "yes"}
    assert "retained for 30 days" in admin.post(f"{bucket.place}/protection/lock", **lock).main
    assert "cannot be suspended" in admin.get(f"{bucket.place}/versions").main
    bucket.swift_request("PUT", "a", b"")
    page = admin.get(f"{bucket.place}/object?name=a")
    [version_id] = versions_of(page)
    assert "(governance)" in page.main
    object_ref, version_path = {"name": "a", "id": version_id}, f"{bucket.place}/version"
    assert "Retained until" in admin.get(f"{version_path}?{urlencode(object_ref)}").main
    assert admin.post(f"{version_path}/remove", **object_ref, sure="yes").status == 400
    assert "Not retained" in admin.post(f"{version_path}/retain", **object_ref, bypass="yes").main
    on_hold = admin.post(f"{version_path}/hold", **object_ref, on="yes")
    assert "cannot be deleted while it is on legal hold" in on_hold.main
    assert "No legal hold" in admin.post(f"{version_path}/hold", **object_ref).main
    compliance = {**object_ref, "mode": "COMPLIANCE", "until": "2999-01-01"}
    assert "even by an administrator" in admin.post(f"{version_path}/retain", **compliance).main
    assert "Not retained" in admin.get(f"{version_path}?{urlencode(object_ref)}").main
    compliance = admin.post(f"{version_path}/retain", **compliance, sure="yes")
    assert (
        compliance.values(
            "//button[contains(., 'Delete permanently') or contains(., 'Remove retention')]"
        )
        == []
    )
    assert admin.post(f"{version_path}/retain", **object_ref, bypass="yes").status == 400


def test_bucket_can_be_made_public_and_private(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """The prompt shows the object count. Blocking public access overrides the policy."""
    bucket = NewBucket(harness, admin, "opened")
    for name in ("public/a", "public/b", "secret"):
        bucket.swift_request("PUT", name, b"")
    confirmation = admin.post(f"{bucket.place}/access/open", below="public/")
    assert "This affects 2 objects" in confirmation.main
    assert bucket.read_anonymously("public/a") == 403
    opened = admin.post(f"{bucket.place}/access/open", below="public/", sure="yes")
    assert "Everyone may read objects with the prefix “public/”." in opened.main
    assert [bucket.read_anonymously(name) for name in ("public/a", "secret")] == [200, 403]
    assert "This affects 3 objects" in admin.post(f"{bucket.place}/access/open").main
    blocked = admin.post(f"{bucket.place}/access/block")
    assert "Only members of admin have access." in blocked.main
    assert blocked.values("//button[contains(., 'Make public')]") == []
    assert bucket.read_anonymously("public/a") == 403
    assert "again immediately" in admin.post(f"{bucket.place}/access/unblock").main
    again = admin.post(f"{bucket.place}/access/unblock", sure="yes")
    assert bucket.read_anonymously("public/a") == 200
    [statement] = again.values("//button[@name='statement']/@value")
    admin.post(f"{bucket.place}/access/close", statement=statement)
    assert bucket.read_anonymously("public/a") == 403


def test_blocking_public_access_overrides_container_acl(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """Projects named in the ACL keep their access."""
    bucket = NewBucket(harness, admin, "listed")
    bucket.swift_request("PUT", "a", b"")
    assert harness.objects is not None
    headers = {"X-Auth-Token": admin.token, "X-Container-Read": ".r:*,.rlistings,other:*"}
    container_path = f"/v1/AUTH_{'a' * 32}/{bucket.name}"
    harness.run(harness.objects.call("POST", container_path, headers=headers))
    assert bucket.read_anonymously("a") == 200
    assert "Everyone may read, list (container ACL)" in admin.get(f"{bucket.place}/access").main
    blocked = admin.post(f"{bucket.place}/access/block").main
    assert bucket.read_anonymously("a") == 403
    assert "members of project other" in blocked


def test_policy_editor_saves_and_shows_errors(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """Templates extend the draft without saving. A rejected policy stays, with the error line."""
    bucket = NewBucket(harness, admin, "policies")
    drafted = admin.get(f"{bucket.place}/access?template=inbox&project=demo&below=in/")
    [text] = drafted.values("//textarea/text()")
    assert "Not saved yet" in drafted.main
    assert json.loads(text)["Statement"][0]["Action"] == "s3:PutObject"
    saved = admin.post(f"{bucket.place}/access/policy", policy=text.replace("\n", "\r\n"))
    assert "project demo may write objects with the prefix “in/”" in saved.main
    wrong = text.replace("s3:PutObject", "s3:PutNothing")
    rejected = admin.post(f"{bucket.place}/access/policy", policy=wrong)
    assert rejected.values("//p[@role='alert']/text()") == [
        "Policy has invalid action: s3:PutNothing (line 10)"
    ]
    assert rejected.values("//textarea/text()")[0].strip() == wrong.strip()
    broken = admin.post(f"{bucket.place}/access/policy", policy="{\n 'a': 1}")
    assert "(line 2: " in broken.main
    assert "Only members of admin" in admin.post(f"{bucket.place}/access/policy").main


def test_lifecycle_rules_can_be_added_and_removed(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """Rules created by other clients are unchanged."""
    bucket = NewBucket(harness, admin, "rules")
    path = f"{bucket.place}/lifecycle"
    first_page = admin.post(
        f"{path}/add", below="logs/", days="30", old_days="7", newest="3", uploads="1", sure="yes"
    )
    assert (
        "noncurrent versions expire after 7 days, except the newest 3; "
        "incomplete uploads are aborted after 1 day" in first_page.main
    )
    bucket.swift_request("PUT", "logs/a", b"")
    confirmation = admin.post(f"{path}/add", below="logs/", days="1")
    assert "after 1 day? This affects about 1 object" in confirmation.main
    two = admin.post(f"{path}/add", old_days="5")
    assert "expired delete markers are removed" in two.main
    for wrong, message in {
        "x": "positive integer",
        "0": "positive integer",
        "": "at least one action",
    }.items():
        rejected = admin.post(f"{path}/add", below="kept", days=wrong)
        assert message in rejected.values("//p[@role='alert']/text()")[0]
        assert rejected.values("//input[@name='below']/@value") == ["kept"]
    first, second = two.values("//input[@name='rule']/@value")
    assert "begins with" not in admin.post(f"{path}/remove", rule=[first]).values("//tbody")[0]
    assert "No lifecycle rules" in admin.post(f"{path}/remove", rule=[second]).main


def test_transition_rules_are_described_in_words() -> None:
    """Other clients create these rules. The text uses the storage class that clients see."""
    kind = element("StorageClass", "GLACIER_IR")
    old = (element("NoncurrentDays", "9"), element("NewerNoncurrentVersions", "2"), kind)
    rule = element(
        "Rule",
        element("Transition", element("Days", "1"), kind),
        element("Transition", element("Date", "2030-01-01T00:00:00.000Z"), kind),
        element("NoncurrentVersionTransition", *old),
    )
    assert describe_rule(rule).actions == [
        "objects transition to GLACIER_IR after 1 day",
        "objects transition to GLACIER_IR on 2030-01-01",
        "noncurrent versions transition to GLACIER_IR after 9 days, except the newest 2",
    ]


def test_new_objects_are_encrypted(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    path = f"{NewBucket(harness, admin, 'sealed').place}/protection"
    assert "New objects are encrypted" in admin.post(f"{path}/encryption", method="AES256").main
    rejected = admin.post(f"{path}/encryption", method="nonsense")
    assert (rejected.status, len(rejected.values("//p[@role='alert']"))) == (400, 1)
    for method in ("", "AES256"):
        rejected = admin.post(f"{path}/encryption", method=method, key="named-key")
        assert (rejected.status, "applies only to SSE-KMS" in rejected.main) == (400, True)
    assert "not encrypted" in admin.post(f"{path}/encryption", method="").main


def test_bucket_forms_reject_fields_that_would_have_no_effect(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    path = NewBucket(harness, admin, "strict").place
    for mode, period in (("", "30"), ("GOVERNANCE", "")):
        rejected = admin.post(f"{path}/protection/lock", mode=mode, period=period, sure="yes")
        assert (rejected.status, "both a mode and a period" in rejected.main) == (400, True)
    rejected = admin.get(f"{path}/access?template=public&project=demo")
    assert (rejected.status, "makes the bucket public" in rejected.main) == (400, True)
    assert "Principal" not in "".join(rejected.values("//textarea/text()"))


def test_website_and_cors_settings(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    bucket = NewBucket(harness, admin, "pages").place
    path = f"{bucket}/website"
    served = admin.post(f"{path}/serve", index="index.html", error="error.html")
    assert "so visitors get an error" in served.main
    admin.post(f"{bucket}/access/open", sure="yes")
    assert "so visitors get an error" not in admin.get(path).main
    assert "http://pages.s3-website.cloud.test:8080/" in served.values("//a/@href")
    rejected = admin.post(f"{path}/serve", index="a/b")
    assert "not well formed" in rejected.values("//p[@role='alert']/text()")[0]
    allowed = admin.post(f"{path}/allow", origin="https://app.example.org/", changes="yes")
    [rule] = allowed.values("//input[@name='rule']/@value")
    assert rule == "https://app.example.org may GET, HEAD, PUT, POST, DELETE"
    assert "Only presigned URLs" in admin.post(f"{path}/forbid", rule=[rule]).main
    assert "Website hosting is disabled" in admin.post(f"{path}/end").main


def test_replication_rules_and_targets(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    bucket = NewBucket(harness, admin, "mirrored").place
    path = f"{bucket}/replication"
    admin.post(f"{bucket}/versions/keep")
    assert "neither a bucket nor" in admin.post(f"{path}/add", destination="far").main
    target = {"url": "https://far.test", "bucket": "b", "access_key": "a", "secret_key": "HIDDEN"}
    for name in ("?", "far"):
        assert "HIDDEN" not in admin.post(f"{path}/add-target", name=name, **target).text
    added = admin.post(f"{path}/add", destination="far", prefix="in/", existing="yes")
    assert "prefix in/, existing objects" in added.main
    assert (
        "is not replicated"
        in admin.post(f"{path}/remove", rule=added.values("//input[@name='rule']/@value")).main
    )
    assert "No targets" in admin.post(f"{path}/remove-target", target=["far"]).main


def test_reader_is_offered_no_forbidden_action(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """Every page renders, without forms that modify anything."""
    bucket = NewBucket(harness, admin, "read-only")
    admin.post(f"{bucket.place}/versions/keep")
    for name in ("a", "b"):
        bucket.swift_request("PUT", name, b"")
    bucket.swift_request("DELETE", "b")
    admin.post(f"{bucket.place}/access/open", sure="yes")
    admin.post(f"{bucket.place}/lifecycle/add", uploads="1")
    admin.post(f"{bucket.place}/website/serve", index="index.html")
    [version_id] = versions_of(admin.get(f"{bucket.place}/object?name=a"))
    reader = ConsoleUser(harness, "rita", add_user(admin, "rita", "reader"))
    object_ref = "/object?name=a"
    views = (
        *(f"/{view}" for view in BUCKET_TABS),
        "",
        object_ref,
        f"/version?name=a&id={version_id}",
    )
    changes = (
        "//main//form[@method='post'][not(contains(@action, '/share'))]"
        "//button[not(@type)][. != 'Download ZIP']"
    )
    for view in views:
        page = reader.get(bucket.place + view)
        assert (view, page.status, page.values(changes)) == (view, 200, [])
    assert reader.get(bucket.place).values("//a[@aria-label='Download a']")


@pytest.mark.parametrize("action", ["website/serve", "access/open"])
def test_stale_form_does_not_recreate_a_deleted_bucket(
    harness: ConsoleHarness, admin: ConsoleUser, action: str
) -> None:
    bucket = NewBucket(harness, admin, f"stale-{action.partition('/')[0]}")
    admin.post(f"{bucket.place}/end")
    assert admin.post(f"{bucket.place}/{action}", index="index.html", sure="yes").status >= 400
    assert admin.get(bucket.place).status == 404


def test_bucket_forms_never_return_server_error(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """The object store rejects invalid input, and the page reports the error."""
    bucket = NewBucket(harness, admin, "sent-odd-things")
    admin.post(f"{bucket.place}/versions/keep")
    bucket.swift_request("PUT", SPECIAL_CHARACTERS, b"")
    fields = dict.fromkeys(FIELDS, SPECIAL_CHARACTERS) | {
        "name": encode_form_name(SPECIAL_CHARACTERS),
        "sure": "yes",
    }
    failed = []
    for view, actions in ACTIONS.items():
        responses = [
            admin.get(f"{bucket.place}/{view}?{urlencode(fields | {'template': 'readers'})}")
        ]
        responses += [
            admin.post(f"{bucket.place}/{view}/{action}", **fields) for action in actions.split()
        ]
        failed += [
            (view, response.status, response.main)
            for response in responses
            if response.status >= 500
        ]
    assert failed == []


def test_object_page_renders_if_preview_fails(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    bucket = NewBucket(harness, admin, "unread")
    bucket.swift_request("PUT", "a.txt", b"words")
    assert harness.objects is not None
    harness.objects.cut_off = "Range"
    try:
        page = admin.get(f"{bucket.place}/object?name=a.txt")
    finally:
        harness.objects.cut_off = ""
    assert (page.status, "Could not load the preview" in page.main, "5 bytes" in page.main) == (
        200,
        True,
        True,
    )

"""Tests of Swift archive containers (X-Versions-Location, X-History-Location)."""

from __future__ import annotations

import pytest

from tests.support.static_authenticator import Claims, seal

MARKER = "application/x-deleted;swift_versions_deleted=1"


@pytest.fixture(params=["Versions", "History"])
def mode(request):
    return request.param


def enable_archiving(swift, mode):
    swift("PUT", "old")
    assert swift("PUT", "c", headers={f"X-{mode}-Location": "old"}).status == 201
    return swift


def archived_objects(swift):
    """Return the archived objects' bodies and content types, oldest first."""
    rows = swift("GET", "old", query="format=json").json()
    return [(swift("GET", "old", row["name"]).body, row["content_type"]) for row in rows]


def put(swift, *bodies, name="o"):
    for body in bodies:
        assert swift("PUT", "c", name, body=body, headers={"Content-Type": "a/b"}).status == 201


def test_replaced_object_is_archived_by_length_name_and_time(swift, mode):
    enable_archiving(swift, mode)
    assert swift("HEAD", "c").header(f"x-{mode}-location") == "old"
    put(swift, b"1", b"2", b"3", name="näme")
    assert archived_objects(swift) == [(b"1", "a/b"), (b"2", "a/b")]
    assert all(
        name.startswith("005näme/1") for name in swift("GET", "old").text.splitlines()
    )  # The length prefix counts bytes, not characters.
    swift("COPY", "c", "näme", headers={"Destination": "c/other"})
    swift("COPY", "c", "näme", headers={"Destination": "c/other"})
    assert len(archived_objects(swift)) == 3


def test_stack_mode_delete_restores_the_previous_version(swift):
    enable_archiving(swift, "Versions")
    put(swift, b"1", b"2", b"3")
    for restored in (b"2", b"1"):
        assert swift("DELETE", "c", "o").status == 204
        assert swift("GET", "c", "o").body == restored
        assert swift("GET", "c", "o").header("content-type") == "a/b"
    assert archived_objects(swift) == []
    assert [swift(method, "c", "o").status for method in ("DELETE", "GET", "DELETE")] == [
        204,
        404,
        404,
    ]


def test_history_mode_delete_archives_a_marker(swift):
    enable_archiving(swift, "History")
    put(swift, b"1", b"2")
    assert swift("DELETE", "c", "o").status == 204
    assert swift("GET", "c", "o").status == 404
    assert archived_objects(swift) == [(b"1", "a/b"), (b"2", "a/b"), (b"", MARKER)]
    assert swift("DELETE", "c", "o").status == 404
    assert len(archived_objects(swift)) == 3


def test_stack_mode_restores_past_a_history_delete_marker(swift):
    enable_archiving(swift, "History")
    put(swift, b"1")
    swift("DELETE", "c", "o")
    swift("POST", "c", headers={"X-Versions-Location": "old"})
    put(swift, b"2")
    assert swift("DELETE", "c", "o").status == 204
    assert swift("GET", "c", "o").status == 404
    assert swift("DELETE", "c", "o").status == 204
    assert swift("GET", "c", "o").body == b"1"
    assert archived_objects(swift) == []


def test_overwrite_fails_if_the_archive_container_is_missing(swift, mode):
    swift("PUT", "c", headers={f"X-{mode}-Location": "missing"})
    put(swift, b"1")
    assert swift("PUT", "c", "o", body=b"2").status == 412
    assert swift("GET", "c", "o").body == b"1"


def test_failed_precondition_archives_nothing(swift, mode):
    enable_archiving(swift, mode)
    put(swift, b"1")
    assert swift("PUT", "c", "o", body=b"2", headers={"If-None-Match": "*"}).status == 412
    assert swift("DELETE", "c", "o", headers={"If-Match": "other"}).status == 412
    assert archived_objects(swift) == []


def test_put_rejected_after_its_body_leaves_no_restorable_version(swift):
    enable_archiving(swift, "Versions")
    put(swift, b"1")
    assert swift("PUT", "c", "o", body=b"2", headers={"Etag": "0" * 32}).status == 422
    assert swift("DELETE", "c", "o").status == 204
    assert swift("GET", "c", "o").status == 404
    assert archived_objects(swift) == []


def test_writer_needs_no_permission_on_the_archive(swift, harness):
    enable_archiving(swift, "Versions")
    swift("POST", "c", headers={"X-Container-Write": "*:*", "X-Container-Read": "*:*"})
    put(swift, b"1")
    bob = token_header(harness, "AUTH_bob")
    assert swift("PUT", "c", "o", body=b"2", headers=bob).status == 201
    assert swift("GET", "old", headers=bob).status == 403
    assert swift("DELETE", "c", "o", headers=bob).status == 204
    assert swift("GET", "c", "o", headers=bob).body == b"1"


def token_header(harness, account):

    expires_s = harness.env.wall_us() // 1_000_000 + 1000
    return {
        "X-Auth-Token": seal(harness.credentials.token_key, Claims("u", account, False, expires_s))
    }


def test_versioning_modes_are_mutually_exclusive(swift):
    swift("PUT", "c", headers={"X-Versions-Enabled": "true"})
    swift("PUT", "d", headers={"X-Versions-Location": "old"})
    both = {"X-Versions-Location": "old", "X-History-Location": "old"}
    for name, headers in (
        ("c", {"X-Versions-Location": "old"}),
        ("c", {"X-History-Location": "old"}),
        ("d", {"X-Versions-Enabled": "true"}),
        ("d", both),
        ("new", both),
        ("new", {"X-Versions-Location": "old", "X-Versions-Enabled": "true"}),
    ):
        assert swift("PUT", name, headers=headers).status == 400, (name, headers)
    assert swift("PUT", "new", headers={"X-Versions-Location": "a%2Fb"}).status == 412


@pytest.mark.parametrize(
    "headers",
    [{"X-Remove-Versions-Location": "x"}, {"X-Versions-Location": ""}, {"X-History-Location": ""}],
)
def test_archiving_can_be_disabled(swift, headers):
    enable_archiving(swift, "Versions")
    assert swift("POST", "c", headers=headers).status == 204
    assert swift("HEAD", "c").header("x-versions-location") is None
    put(swift, b"1", b"2")
    assert archived_objects(swift) == []

"""Archive containers: what is replaced or deleted goes there, and comes back (X-Versions-Location, X-History-Location)."""

from __future__ import annotations

import pytest

from tests.support.static_authenticator import Claims, seal

MARKER = "application/x-deleted;swift_versions_deleted=1"


@pytest.fixture(params=["Versions", "History"])
def mode(request):
    return request.param


def archived(swift, mode):
    swift("PUT", "old")
    assert swift("PUT", "c", headers={f"X-{mode}-Location": "old"}).status == 201
    return swift


def older(swift):
    """Bodies and types of the archive, oldest first."""
    rows = swift("GET", "old", query="format=json").json()
    return [(swift("GET", "old", row["name"]).body, row["content_type"]) for row in rows]


def put(swift, *bodies, name="o"):
    for body in bodies:
        assert swift("PUT", "c", name, body=body, headers={"Content-Type": "a/b"}).status == 201


def test_what_is_replaced_is_archived_under_length_name_and_time(swift, mode):
    archived(swift, mode)
    assert swift("HEAD", "c").header(f"x-{mode}-location") == "old"
    put(swift, b"1", b"2", b"3", name="näme")
    assert older(swift) == [(b"1", "a/b"), (b"2", "a/b")]
    assert all(
        name.startswith("005näme/1") for name in swift("GET", "old").text.splitlines()
    )  # bytes, as ever
    swift("COPY", "c", "näme", headers={"Destination": "c/other"})
    swift("COPY", "c", "näme", headers={"Destination": "c/other"})
    assert len(older(swift)) == 3


def test_a_stack_gives_back_what_was_before(swift):
    archived(swift, "Versions")
    put(swift, b"1", b"2", b"3")
    for left in (b"2", b"1"):
        assert swift("DELETE", "c", "o").status == 204
        assert swift("GET", "c", "o").body == left
        assert swift("GET", "c", "o").header("content-type") == "a/b"
    assert older(swift) == []
    assert [swift(method, "c", "o").status for method in ("DELETE", "GET", "DELETE")] == [
        204,
        404,
        404,
    ]


def test_a_history_notes_the_end(swift):
    archived(swift, "History")
    put(swift, b"1", b"2")
    assert swift("DELETE", "c", "o").status == 204
    assert swift("GET", "c", "o").status == 404
    assert older(swift) == [(b"1", "a/b"), (b"2", "a/b"), (b"", MARKER)]
    assert swift("DELETE", "c", "o").status == 404
    assert len(older(swift)) == 3


def test_a_stack_goes_back_behind_an_end_that_was_noted(swift):
    archived(swift, "History")
    put(swift, b"1")
    swift("DELETE", "c", "o")
    swift("POST", "c", headers={"X-Versions-Location": "old"})
    put(swift, b"2")
    assert swift("DELETE", "c", "o").status == 204
    assert swift("GET", "c", "o").status == 404
    assert swift("DELETE", "c", "o").status == 204
    assert swift("GET", "c", "o").body == b"1"
    assert older(swift) == []


def test_without_its_archive_nothing_is_replaced(swift, mode):
    swift("PUT", "c", headers={f"X-{mode}-Location": "missing"})
    put(swift, b"1")
    assert swift("PUT", "c", "o", body=b"2").status == 412
    assert swift("GET", "c", "o").body == b"1"


def test_what_a_condition_refuses_archives_nothing(swift, mode):
    archived(swift, mode)
    put(swift, b"1")
    assert swift("PUT", "c", "o", body=b"2", headers={"If-None-Match": "*"}).status == 412
    assert swift("DELETE", "c", "o", headers={"If-Match": "other"}).status == 412
    assert older(swift) == []


def test_a_body_that_was_refused_late_leaves_no_version_to_go_back_to(swift):
    archived(swift, "Versions")
    put(swift, b"1")
    assert swift("PUT", "c", "o", body=b"2", headers={"Etag": "0" * 32}).status == 422
    assert swift("DELETE", "c", "o").status == 204
    assert swift("GET", "c", "o").status == 404
    assert older(swift) == []


def test_who_may_write_needs_no_right_on_the_archive(swift, site):
    archived(swift, "Versions")
    swift("POST", "c", headers={"X-Container-Write": "*:*", "X-Container-Read": "*:*"})
    put(swift, b"1")
    bob = token(site, "AUTH_bob")
    assert swift("PUT", "c", "o", body=b"2", headers=bob).status == 201
    assert swift("GET", "old", headers=bob).status == 403
    assert swift("DELETE", "c", "o", headers=bob).status == 204
    assert swift("GET", "c", "o", headers=bob).body == b"1"


def token(site, account):

    expires_s = site.env.wall_us() // 1_000_000 + 1000
    return {
        "X-Auth-Token": seal(site.credentials.token_key, Claims("u", account, False, expires_s))
    }


def test_one_container_has_one_way_to_keep_versions(swift):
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
def test_an_archive_is_turned_off(swift, headers):
    archived(swift, "Versions")
    assert swift("POST", "c", headers=headers).status == 204
    assert swift("HEAD", "c").header("x-versions-location") is None
    put(swift, b"1", b"2")
    assert older(swift) == []

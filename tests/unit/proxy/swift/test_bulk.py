"""Tests of Swift bulk delete and archive extraction: reports, limits and errors."""

from __future__ import annotations

import bz2
import gzip
import io
import tarfile
from urllib.parse import quote

import pytest

JSON = {"Accept": "application/json"}


@pytest.fixture
def box(swift):
    swift("PUT", "c")
    for name in ("1", "ü/2", "3"):
        swift("PUT", "c", name, body=b"x")
    return swift


def bulk_delete(box, *names, method="POST", **headers):
    body = "\n".join(quote(name) for name in names).encode()
    return box(method, query="bulk-delete", body=body, headers={**JSON, **headers})


@pytest.mark.parametrize("method", ["POST", "DELETE"])
def test_objects_then_containers_are_deleted(box, method):
    response = bulk_delete(box, "/c", "/c/1", "c/ü/2", "", "/c/none", "/c/3", method=method)
    assert response.status == 200
    assert response.header("content-type") == "application/json"
    assert response.header("transfer-encoding") == "chunked"
    assert response.json() == {
        "Number Deleted": 4,
        "Number Not Found": 1,
        "Response Status": "200 OK",
        "Response Body": "",
        "Errors": [],
    }
    assert box("HEAD", "c").status == 404


def test_bulk_delete_reports_each_failure(box):
    body = b"/c\n/c/1\n/c/%ff\n"
    response = box("POST", query="bulk-delete", body=body, headers=JSON)
    report = response.json()
    assert report["Response Status"] == "400 Bad Request"
    assert report["Number Deleted"] == 1
    assert sorted(report["Errors"]) == [
        ["/c", "409 Conflict"],
        ["/c/%FF", "412 Precondition Failed"],
    ]


def test_bulk_delete_report_in_text_and_xml(box):
    text = bulk_delete(box, "/c/1", Accept="text/plain").text
    assert text.splitlines()[0] == "Number Deleted: 1"
    assert text.endswith("Errors:\n")
    xml = bulk_delete(box, "/c/3", Accept="application/xml").text
    assert xml.startswith("<?xml")
    assert "<number_deleted>1</number_deleted>" in xml


def test_bad_requests_are_in_the_report(box):
    assert bulk_delete(box).json()["Response Body"] == "Invalid bulk delete."
    assert (
        bulk_delete(box, "/c/1", **{"Content-Type": "image/png"})
        .json()["Response Status"]
        .startswith("406")
    )
    response = box("POST", query="bulk-delete", body=b"a" * 5000, headers=JSON)
    assert response.json()["Response Body"] == "Invalid File Name"
    many = bulk_delete(box, *[f"/c/{i}" for i in range(10_001)])
    assert many.json()["Response Status"].startswith("413")
    assert box("GET", "c").body == b"1\n3\n\xc3\xbc/2\n"


def build_archive(files, form="tar", **options) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", **options) as tar:
        for name, data, *pax_headers in files:
            info = tarfile.TarInfo(name)
            info.size = len(data)
            if pax_headers:
                info.pax_headers = pax_headers[0]
            tar.addfile(info, io.BytesIO(data))
    data = buffer.getvalue()
    return {"tar": bytes, "tar.gz": gzip.compress, "tar.bz2": bz2.compress}[form](data)


def extract(box, data, *at, form="tar", **headers):
    return box("PUT", *at, query=f"extract-archive={form}", body=data, headers={**JSON, **headers})


FILES = [("./a.txt", b"alpha"), ("dir/b", b"b" * 100_000), ("dir/" + "long" * 60, b"l"), ("é", b"")]


@pytest.mark.parametrize("form", ["tar", "tar.gz", "tar.bz2"])
@pytest.mark.parametrize("layout", [tarfile.PAX_FORMAT, tarfile.GNU_FORMAT])
def test_an_archive_becomes_objects(box, form, layout):
    response = extract(box, build_archive(FILES, form, format=layout), "x", "pre", form=form)
    assert response.status == 200
    assert response.json() == {
        "Number Files Created": 4,
        "Response Status": "201 Created",
        "Response Body": "",
        "Errors": [],
    }
    assert box("GET", "x", "pre/a.txt").body == b"alpha"
    assert box("HEAD", "x", "pre/a.txt").header("content-type") == "text/plain"
    assert box("GET", "x", "pre/dir/b").body == b"b" * 100_000
    assert box("GET", "x", "pre/dir/" + "long" * 60).body == b"l"
    assert box("GET", "x", "pre/é").status == 200


def test_account_level_extraction_uses_top_directories_as_containers(box):
    data = build_archive([("base", b"ignored"), ("one/x", b"1"), ("two/y/z", b"2")])
    assert extract(box, data).json()["Number Files Created"] == 2
    assert box("GET", "one", "x").body == b"1"
    assert box("GET", "two", "y/z").body == b"2"


def test_type_and_metadata_come_from_headers_and_attributes(box):
    pax_headers = {
        "SCHILY.xattr.user.mime_type": "a/b",
        "LIBARCHIVE.xattr.user.meta.lunch": "bürger",
    }
    data = build_archive([("x", b"1", pax_headers), ("y", b"2")], format=tarfile.PAX_FORMAT)
    extract(box, data, "c", **{"X-Object-Meta-Who": "me"})
    head = box("HEAD", "c", "x")
    assert head.header("content-type") == "a/b"
    assert head.header("x-object-meta-lunch") == "bürger"
    assert head.header("x-object-meta-who") == "me"
    extract(box, data, "c", **{"Content-Type": "z/z"})
    assert box("HEAD", "c", "y").header("content-type") == "z/z"


def test_xattrs_that_are_invalid_as_headers_are_rejected(box):
    for key in ("meta.a\r\nX-Evil", "meta.a: b", "meta.ü", "meta."):
        data = build_archive(
            [("x", b"1", {f"SCHILY.xattr.user.{key}": "v"})], format=tarfile.PAX_FORMAT
        )
        assert extract(box, data, "c").json()["Errors"] == [["c/x", "400 Bad Request"]]
    pax_headers = {
        "SCHILY.xattr.user.meta.a": "v\r\nX-Evil: 1",
        "SCHILY.xattr.user.mime_type": "a\nb",
    }
    data = build_archive([("x", b"1", pax_headers)], format=tarfile.PAX_FORMAT)
    assert extract(box, data, "c").json()["Errors"] == [["c/x", "400 Bad Request"]]


def test_corrupt_archives_are_reported(box):
    valid_tar = build_archive(FILES)
    for data in (valid_tar[:700], b"nonsense" * 100, valid_tar[:1024] + b"\xff" * 512):
        report = extract(box, data, "c").json()
        assert report["Response Status"] == "400 Bad Request"
        assert report["Response Body"].startswith("Invalid Tar File")
    report = extract(box, gzip.compress(valid_tar)[:-20], "c", form="tar.gz").json()
    assert report["Response Status"] == "400 Bad Request"
    assert extract(box, b"", "c").json()["Response Body"] == "Invalid Tar File: No Valid Files"
    assert extract(box, valid_tar, "c", form="zip").status == 400


def test_extraction_continues_after_an_invalid_name(box):
    data = build_archive(
        [("ok", b"1"), ("n" * 1025, b"2"), ("ok2", b"3")], format=tarfile.GNU_FORMAT
    )
    report = extract(box, data, "c").json()
    assert report["Number Files Created"] == 2
    assert report["Response Status"] == "400 Bad Request"
    assert report["Errors"] == [["c/" + "n" * 1025, "400 Bad Request"]]
    assert box("GET", "c", "ok2").body == b"3"


def test_dot_segments_in_an_archive_do_not_traverse(box):
    """Dot segments are part of the object name, which stays in its container and account."""
    data = build_archive([("../../c/evil", b"1"), ("a/../../d", b"2")])
    assert extract(box, data, "box").json()["Number Files Created"] == 2
    assert box("GET", "box", "../../c/evil").body == b"1"
    assert box("GET", "c", "evil").status == 404
    assert box("GET").text == "box\nc\n"


@pytest.mark.parametrize("form", ["tar.gz", "tar.bz2"])
def test_archive_of_concatenated_streams_is_fully_extracted(swift, form):
    """Both pbzip2 and lbzip2 write one stream per part. To gzip, `cat a.gz b.gz` is one file."""
    files = [(name, name.encode() * 2000) for name in "abc"]
    full_tar = build_archive(files)
    compress = {"tar.gz": gzip.compress, "tar.bz2": bz2.compress}[form]
    parts = b"".join(
        compress(full_tar[offset : offset + 3584]) for offset in range(0, len(full_tar), 3584)
    )
    report = extract(swift, parts, "c", form=form).json()
    assert (report["Number Files Created"], report["Errors"]) == (3, [])
    assert swift("GET", "c", "c").body == b"c" * 2000

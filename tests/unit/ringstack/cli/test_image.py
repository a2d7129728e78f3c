"""Tests of the CLI's image sources: files, URLs and Simple Streams indexes."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.console import Console

from core.errors import Refused, RingstackError
from imaged.simplestreams import (
    Disk,
    check_relative_path,
    find_disks,
    parse_document,
    product_files,
    root_of,
)
from ringstack.cli.services.image import format_of, parse_property, resolve_source
from tests.support.images import disk_images
from tests.support.servers.web_server import WebServer

CONSOLE = Console(stderr=True, quiet=True)


@pytest.fixture
def mirror() -> Iterator[WebServer]:
    """Yield a distribution mirror with two products."""
    server = WebServer()
    disk = disk_images.qcow2()
    server.files["/images/server/noble.img"] = disk
    item = {
        "ftype": "disk1.img",
        "path": "server/noble.img",
        "sha256": hashlib.sha256(disk).hexdigest(),
        "size": len(disk),
    }
    old = {**item, "path": "server/old.img"}

    def product(name: str, **more: object) -> dict[str, object]:
        versions = {"20250101": {"items": {"a": old}}, "20260101": {"items": {"a": item}}}
        return {
            "os": "ubuntu",
            "arch": name,
            "aliases": f"24.04,{name}",
            "versions": versions,
            **more,
        }

    products = {
        "format": "products:1.0",
        "products": {
            "com.ubuntu:24.04:amd64": product("amd64", release_title="24.04 LTS"),
            "com.ubuntu:24.04:arm64": product("arm64"),
            "com.ubuntu:empty": {"versions": {}},
        },
    }
    index = {"format": "index:1.0", "index": {"x": {"path": "streams/v1/disks.json"}}}
    server.files["/images/streams/v1/index.json"] = json.dumps(index).encode()
    server.files["/images/streams/v1/disks.json"] = json.dumps(products).encode()
    yield server
    server.close()


def test_the_newest_disk_of_a_product_is_fetched(mirror: WebServer, tmp_path: Path) -> None:
    """The CLI follows the index to the product's file and verifies its hash."""
    url = f"{mirror.url}/images/streams/v1/index.json"
    image_file = resolve_source(url, "*:amd64", tmp_path, CONSOLE)
    assert image_file.path.read_bytes() == disk_images.qcow2()
    assert image_file.name == "ubuntu 24.04 LTS amd64 20260101"
    assert format_of(image_file.path) == "qcow2"


def test_ambiguous_or_unmatched_product_is_rejected(mirror: WebServer, tmp_path: Path) -> None:
    """If several products match, the error lists them."""
    url = f"{mirror.url}/images/streams/v1/index.json"
    with pytest.raises(Refused, match="arm64"):
        resolve_source(url, None, tmp_path, CONSOLE)
    with pytest.raises(Refused, match="no product"):
        resolve_source(url, "fedora*", tmp_path, CONSOLE)


def test_download_with_wrong_hash_is_rejected(mirror: WebServer, tmp_path: Path) -> None:
    mirror.files["/images/server/noble.img"] = b"x" + disk_images.qcow2()[1:]
    with pytest.raises(Refused, match="checksum"):
        resolve_source(f"{mirror.url}/images/streams/v1/index.json", "*:amd64", tmp_path, CONSOLE)


def test_local_files_and_urls_are_located(mirror: WebServer, tmp_path: Path) -> None:
    """A file is used in place and a URL is downloaded. Missing or short data fails."""
    path = tmp_path / "debian.raw"
    path.write_bytes(disk_images.partitioned())
    assert resolve_source(str(path), None, tmp_path, CONSOLE) == (path, "debian")
    assert format_of(path) == "raw"
    (tmp_path / "new").mkdir()
    fetched = resolve_source(
        f"{mirror.url}/images/server/noble.img", None, tmp_path / "new", CONSOLE
    )
    assert fetched.name == "noble"
    for source in (str(tmp_path / "absent"), f"{mirror.url}/absent"):
        with pytest.raises(RingstackError):
            resolve_source(source, None, tmp_path, CONSOLE)
    mirror.short.add("/images/server/noble.img")
    with pytest.raises(RingstackError):
        resolve_source(f"{mirror.url}/images/server/noble.img", None, tmp_path / "new", CONSOLE)


def test_unsafe_image_files_are_not_uploaded(tmp_path: Path) -> None:
    """The CLI applies the same format check as the image service."""
    path = tmp_path / "bad.qcow2"
    path.write_bytes(disk_images.qcow2(backing=b"/etc/passwd"))
    with pytest.raises(Refused, match="backing file"):
        format_of(path)


@pytest.mark.parametrize("path", ["../x", "/etc/passwd", "http://x/y", "a/../../x", "", "a\\b"])
def test_paths_outside_the_mirror_are_rejected(path: str) -> None:
    with pytest.raises(Refused):
        check_relative_path(path)


def test_mirror_root_is_derived_from_the_url() -> None:
    """Paths are relative to the mirror's root, or else to the document's directory."""
    assert root_of("http://x/images/streams/v1/index.json") == "http://x/images/"
    assert root_of("http://x/images/list.json") == "http://x/images/"
    assert parse_property("a=b=c") == ("a", "b=c")


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=10),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["products", "versions", "items", "ftype", "path", "index", "a", "b"]),
            inner,
            max_size=5,
        )
    ),
    max_leaves=25,
)


@given(JSON, st.sampled_from(["index:1.0", "products:1.0"]))
def test_arbitrary_json_is_parsed_or_rejected(body: object, kind: str) -> None:
    """Only Refused may be raised, and no returned path may leave the mirror."""
    payload = {**body, "format": kind} if isinstance(body, dict) else body
    try:
        document = parse_document(json.dumps(payload).encode())
        paths = [*product_files(document), *(disk.path for disk in find_disks(document))]
    except Refused:
        return
    assert all(".." not in path.split("/") for path in paths)


def test_invalid_documents_are_rejected() -> None:
    for raw in (b"", b"{", b"[]", b"{}", b'{"format": "x"}'):
        with pytest.raises(Refused):
            parse_document(raw)
    assert Disk("p", "v", "t", "x", "", 0).path == "x"

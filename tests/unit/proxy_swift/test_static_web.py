"""Containers as websites: indexes, listings, pages for errors, and what of them strangers see."""

from __future__ import annotations

import pytest

from proxy.swift.web_listing import render, web_of
from store.record import ObjectRow, Summary


@pytest.fixture
def web(swift):
    """A public container with pages; `web(path)` asks without a token."""
    swift("PUT", "c", headers={"X-Container-Read": ".r:*,.rlistings"})
    for name in ("index.html", "docs/index.html", "pictures/a b.png", "pictures/old/c.png"):
        headers = {"Content-Type": "text/html"}
        assert swift("PUT", "c", name, body=name.encode(), headers=headers).status == 201

    def ask(path="", method="GET", **headers):
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return swift.request(method, swift.at("c") + path, named)

    return ask


def configure(swift, **said):
    headers = {f"X-Container-Meta-Web-{name.replace('_', '-')}": v for name, v in said.items()}
    assert swift("POST", "c", headers=headers).status == 204


def test_without_metadata_a_container_is_no_website(swift, web):
    assert web().text.startswith("docs/index.html\n")
    assert web("/docs/").status == 404
    swift("PUT", "c", "folder", headers={"Content-Type": "application/directory"}, body=b"")
    assert web("/folder").status == 200


def test_folders_show_their_index(swift, web):
    configure(swift, index="index.html")
    assert web("/").body == b"index.html"
    assert web("/docs/").body == b"docs/index.html"
    for path in ("", "/docs"):
        answer = web(path)
        assert (answer.status, answer.header("location")) == (301, f"{swift.at('c')}{path}/")
    assert web("/pictures/").status == 404
    assert web("/", "HEAD").header("content-length") == "10"


def test_a_public_container_needs_no_listing_rights_for_its_index(swift, web):
    configure(swift, index="index.html", listings="true")
    swift("POST", "c", headers={"X-Container-Read": ".r:*"})
    assert web("/").body == b"index.html"
    assert web("/pictures/").status == 401
    assert web("/pictures").status == 401


def test_a_private_container_tells_strangers_nothing(swift, web):
    configure(swift, index="index.html", listings="true", error="error.html")
    swift("PUT", "c", "401error.html", body=b"secret")
    swift("POST", "c", headers={"X-Container-Read": ""})
    for path in ("", "/", "/docs", "/docs/", "/missing"):
        answer = web(path)
        assert (answer.status, b"secret" in answer.body) == (401, False)
        assert answer.header("www-authenticate")


def test_listings_show_folders_and_objects(swift, web):
    configure(swift, listings="true", listings_label="example.org")
    assert web("/pictures").status == 301
    answer = web("/pictures/")
    assert answer.header("content-type") == "text/html; charset=UTF-8"
    assert "<title>Listing of example.org/pictures/</title>" in answer.text
    assert '<a href="../">../</a>' in answer.text
    assert '<a href="./old/">old/</a>' in answer.text
    assert '<a href="./a%20b.png">a b.png</a>' in answer.text
    assert "type-text type-html" in answer.text
    assert web("/nothing/").status == 404
    head = web("/pictures/", "HEAD")
    assert (head.status, head.header("content-length")) == (200, str(len(answer.body)))


def test_a_style_sheet_is_found_from_every_folder(swift, web):
    configure(swift, listings="true", listings_css="css/list.css")
    assert '<link rel="stylesheet" type="text/css" href="css/list.css" />' in web("/").text
    assert 'href="../../css/list.css"' in web("/pictures/old/").text
    configure(swift, listings_css="https://example.org/a.css")
    assert 'href="https://example.org/a.css"' in web("/pictures/old/").text


def test_nothing_of_a_name_or_of_the_metadata_is_markup():
    said = {
        "meta:web-listings": "true",
        "meta:web-listings-label": "<b>",
        "meta:web-listings-css": '"><script>',
    }
    evil = "\"'><script>alert(1)</script>"
    row = ObjectRow(f"p<i>/{evil}", Summary(0, 1, "", f"text/{evil}"))
    others = [ObjectRow("p<i>//evil.example.org", None), ObjectRow("p<i>/javascript:x", None)]
    page = render(web_of(said), "/v1/a/c", "p<i>/", [row, *others]).decode()
    for markup in ("<script", "<b>", "<i>", "'>"):
        assert markup not in page
    assert '<td class="coldate">1970-01-01 00:00:00</td>' in page
    assert 'href=".//evil.example.org"' in page
    assert 'href="./javascript%3Ax"' in page


def test_a_listing_forbids_itself_every_script(swift, web):
    configure(swift, listings="true")
    assert "default-src 'none'" in web("/").header("content-security-policy")


def test_errors_have_pages_of_their_own(swift, web):
    configure(swift, error="error.html", listings="true")
    assert web("/missing").status == 404
    swift("PUT", "c", "404error.html", body=b"nothing here")
    swift("PUT", "c", "401error.html", body=b"not for you")
    answer = web("/missing", Range="bytes=0-1")
    assert (answer.status, answer.body) == (404, b"nothing here")
    swift("POST", "c", headers={"X-Container-Read": ".r:*"})
    answer = web("/")
    assert (answer.status, answer.body) == (401, b"not for you")
    assert answer.header("www-authenticate")


@pytest.mark.parametrize("kind", ["application/directory", "text/directory"])
def test_an_object_that_marks_a_directory_shows_it(swift, web, kind):
    configure(swift, listings="true", directory_type=kind)
    swift("PUT", "c", "pictures", headers={"Content-Type": kind}, body=b"")
    assert web("/pictures").status == 301
    swift("PUT", "c", "tiny", headers={"Content-Type": "text/plain"}, body=b"x")
    assert web("/tiny").body == b"x"


def test_with_a_token_a_container_is_a_website_only_when_asked(swift, web):
    """The same address has two answers, and caches are told by what."""
    configure(swift, index="index.html")
    answer = swift("GET", "c", query="format=json")
    assert len(answer.json()) == 4
    assert ("Vary", "X-Auth-Token") in answer.headers
    mode = {"X-Web-Mode": "true", "X-Auth-Token": swift.token}
    assert swift.request("GET", swift.at("c") + "/", mode).body == b"index.html"
    configure(swift, index="")
    assert swift.request("GET", swift.at("c") + "/", mode).status == 404

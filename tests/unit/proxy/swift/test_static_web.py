"""Tests for static websites: indexes, listings, error pages and anonymous access."""

from __future__ import annotations

import pytest

from proxy.swift.web_listing import render, settings_of
from store.record import ObjectRow, Summary


@pytest.fixture
def web(swift):
    """Create a public container with pages; `web(path)` sends an anonymous request."""
    swift("PUT", "c", headers={"X-Container-Read": ".r:*,.rlistings"})
    for name in ("index.html", "docs/index.html", "pictures/a b.png", "pictures/old/c.png"):
        headers = {"Content-Type": "text/html"}
        assert swift("PUT", "c", name, body=name.encode(), headers=headers).status == 201

    def request(path="", method="GET", **headers):
        http_headers = {name.replace("_", "-"): value for name, value in headers.items()}
        return swift.request(method, swift.at("c") + path, http_headers)

    return request


def configure(swift, **settings):
    headers = {f"X-Container-Meta-Web-{name.replace('_', '-')}": v for name, v in settings.items()}
    assert swift("POST", "c", headers=headers).status == 204


def test_container_without_web_metadata_is_not_a_website(swift, web):
    assert web().text.startswith("docs/index.html\n")
    assert web("/docs/").status == 404
    swift("PUT", "c", "folder", headers={"Content-Type": "application/directory"}, body=b"")
    assert web("/folder").status == 200


def test_directories_serve_their_index(swift, web):
    configure(swift, index="index.html")
    assert web("/").body == b"index.html"
    assert web("/docs/").body == b"docs/index.html"
    for path in ("", "/docs"):
        response = web(path)
        assert (response.status, response.header("location")) == (301, f"{swift.at('c')}{path}/")
    assert web("/pictures/").status == 404
    assert web("/", "HEAD").header("content-length") == "10"


def test_public_index_needs_no_listing_permission(swift, web):
    configure(swift, index="index.html", listings="true")
    swift("POST", "c", headers={"X-Container-Read": ".r:*"})
    assert web("/").body == b"index.html"
    assert web("/pictures/").status == 401
    assert web("/pictures").status == 401


def test_private_container_reveals_nothing_to_anonymous_clients(swift, web):
    configure(swift, index="index.html", listings="true", error="error.html")
    swift("PUT", "c", "401error.html", body=b"secret")
    swift("POST", "c", headers={"X-Container-Read": ""})
    for path in ("", "/", "/docs", "/docs/", "/missing"):
        response = web(path)
        assert (response.status, b"secret" in response.body) == (401, False)
        assert response.header("www-authenticate")


def test_listings_show_folders_and_objects(swift, web):
    configure(swift, listings="true", listings_label="example.org")
    assert web("/pictures").status == 301
    response = web("/pictures/")
    assert response.header("content-type") == "text/html; charset=UTF-8"
    assert "<title>Listing of example.org/pictures/</title>" in response.text
    assert '<a href="../">../</a>' in response.text
    assert '<a href="./old/">old/</a>' in response.text
    assert '<a href="./a%20b.png">a b.png</a>' in response.text
    assert "type-text type-html" in response.text
    assert web("/nothing/").status == 404
    head = web("/pictures/", "HEAD")
    assert (head.status, head.header("content-length")) == (200, str(len(response.body)))


def test_stylesheet_link_resolves_from_every_directory(swift, web):
    configure(swift, listings="true", listings_css="css/list.css")
    assert '<link rel="stylesheet" type="text/css" href="css/list.css" />' in web("/").text
    assert 'href="../../css/list.css"' in web("/pictures/old/").text
    configure(swift, listings_css="https://example.org/a.css")
    assert 'href="https://example.org/a.css"' in web("/pictures/old/").text


def test_listing_escapes_names_and_metadata():
    attributes = {
        "meta:web-listings": "true",
        "meta:web-listings-label": "<b>",
        "meta:web-listings-css": '"><script>',
    }
    evil = "\"'><script>alert(1)</script>"
    row = ObjectRow(f"p<i>/{evil}", Summary(0, 1, "", f"text/{evil}"))
    others = [ObjectRow("p<i>//evil.example.org", None), ObjectRow("p<i>/javascript:x", None)]
    page = render(settings_of(attributes), "/v1/a/c", "p<i>/", [row, *others]).decode()
    for markup in ("<script", "<b>", "<i>", "'>"):
        assert markup not in page
    assert '<td class="coldate">1970-01-01 00:00:00</td>' in page
    assert 'href=".//evil.example.org"' in page
    assert 'href="./javascript%3Ax"' in page


def test_listing_csp_forbids_scripts(swift, web):
    configure(swift, listings="true")
    assert "default-src 'none'" in web("/").header("content-security-policy")


def test_custom_error_pages_are_served(swift, web):
    configure(swift, error="error.html", listings="true")
    assert web("/missing").status == 404
    swift("PUT", "c", "404error.html", body=b"nothing here")
    swift("PUT", "c", "401error.html", body=b"not for you")
    response = web("/missing", Range="bytes=0-1")
    assert (response.status, response.body) == (404, b"nothing here")
    swift("POST", "c", headers={"X-Container-Read": ".r:*"})
    response = web("/")
    assert (response.status, response.body) == (401, b"not for you")
    assert response.header("www-authenticate")


@pytest.mark.parametrize("kind", ["application/directory", "text/directory"])
def test_directory_marker_object_redirects_to_listing(swift, web, kind):
    configure(swift, listings="true", directory_type=kind)
    swift("PUT", "c", "pictures", headers={"Content-Type": kind}, body=b"")
    assert web("/pictures").status == 301
    swift("PUT", "c", "tiny", headers={"Content-Type": "text/plain"}, body=b"x")
    assert web("/tiny").body == b"x"


def test_authenticated_request_needs_web_mode_header(swift, web):
    """The same URL has two responses, so `Vary` must name the deciding header."""
    configure(swift, index="index.html")
    response = swift("GET", "c", query="format=json")
    assert len(response.json()) == 4
    assert ("Vary", "X-Auth-Token") in response.headers
    mode = {"X-Web-Mode": "true", "X-Auth-Token": swift.token}
    assert swift.request("GET", swift.at("c") + "/", mode).body == b"index.html"
    configure(swift, index="")
    assert swift.request("GET", swift.at("c") + "/", mode).status == 404

"""Properties that all console pages share, tested on an in-process control plane."""

from __future__ import annotations

import gzip
import re
from collections.abc import Iterator
from typing import cast
from urllib.parse import quote, urlencode

import pytest

from core.http.message import Request
from ringstack.dashboard.pages.resource_types import SOURCES
from ringstack.dashboard.pages.storage.folders import Row
from ringstack.dashboard.render import compress, render_anonymous
from ringstack.dashboard.request_context import ConsoleContext, PageRequest
from ringstack.dashboard.routes import PAGES
from ringstack.dashboard.session import Session
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

API_CALLS_MAX = 6
PAGE_BYTES_MAX = 25_000
FIRST_VISIT_BYTES_MAX, FIRST_VISIT_REQUESTS_MAX = 150_000, 8
# Pages for administrators only.
ADMIN_PAGES = ("/overview", "/ring", "/nodes", "/request", "/why", "/cloud-backups", "/machine")
SPECIAL_CHARACTERS = "²'\"<>&\0%"
FIELDS = (
    *("name", "kind", "size", "second", "begin", "port", "url", "format", "life", "project"),
    *("grant", "from", "after", "part", "in", "server", "network", "range", "snapshot", "member"),
    *("user", "group", "image", "volume", "role", "password", "Servers.cores", "credential"),
    *("queue", "dead_letter_queue", "max_receives", "backup", "application"),
)


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("pages"), ring=True, objects=True)
    yield harness
    harness.close()


def test_pages_make_few_api_calls(harness: ConsoleHarness) -> None:
    """Every page must also render for a user without any resources."""
    harness.add_host()  # Without a host, the server form is hidden.
    member, admin = ConsoleUser(harness, "demo", "demo"), ConsoleUser(harness)
    call_counts = {}
    for method, path in PAGES:
        if method == "GET" and "{" not in path:
            for user in (admin,) if path.startswith(ADMIN_PAGES) else (admin, member):
                assert user.get(f"/console{path}").status == 200
                call_counts[path] = max(call_counts.get(path, 0), len(harness.calls))
    # The overview also queries each service for failures, all at the same time.
    call_counts["/overview"] -= sum(bool(source.diagnosis) for source in SOURCES.values())
    # The launch form concurrently queries the hosts and the options of its five lists.
    call_counts["/servers/new"] -= 1
    # The load balancer form also has five lists, one of which needs two queries.
    call_counts["/load-balancers/new"] -= 1
    # The quota page concurrently queries each service that has quotas.
    call_counts["/limits"] -= 1
    assert {path for path, count in call_counts.items() if count > API_CALLS_MAX} == set()


def test_pages_are_small(harness: ConsoleHarness) -> None:
    """A first visit loads a page with all its assets. Later visits load only the page."""
    admin, assets = ConsoleUser(harness), set[str]()
    sizes = {}
    for method, path in PAGES:
        if method == "GET" and "{" not in path:
            page = admin.get(f"/console{path}")
            sizes[path] = harness.sent_bytes
            assets.update(page.values("//script/@src | //link[@rel='stylesheet']/@href"))
    assert max(sizes.values()) <= PAGE_BYTES_MAX, sizes
    assert len(assets) + 1 <= FIRST_VISIT_REQUESTS_MAX
    total_bytes = max(sizes.values())
    for asset in assets:
        admin.get(asset)
        total_bytes += harness.sent_bytes
    assert total_bytes <= FIRST_VISIT_BYTES_MAX


def test_long_listing_is_small_when_compressed() -> None:
    """The listing has 100 rows with typical names. Cross-site requests are not compressed."""
    rows = [
        Row(
            f"holiday/2026/IMG_{n * 7919 % 9973:04}.jpeg",
            f"IMG_{n}",
            n * 77_777,
            "2026-12-21T10:00:00",
        )
        for n in range(100)
    ]
    session = Session("t" * 200, "u", "demo", "p", "demo", "default", ("member",))
    request = Request("GET", "/console/bucket/b", "", {b"accept-encoding": b"gzip, br"})
    variables = {
        "bucket": "b",
        "keeps_versions": False,
        "policy": None,
        "moved": 0,
        "prefix_in": "holiday/2026/",
        "begins": "",
        "site": "https://cloud.example.org",
        "more": "",
        "path": [("b", "")],
    }
    page_request = PageRequest(cast("ConsoleContext", None), request, {})
    page = render_anonymous(
        page_request,
        "bucket.html",
        session=session,
        projects=[],
        rows=rows,
        resource_url="/console/bucket/b",
        **variables,
    )
    plain = page.body
    request.scheme = "https"
    request.headers[b"sec-fetch-site"] = b"cross-site"
    compress(request, page)
    assert page.body == plain
    request.headers[b"sec-fetch-site"] = b"same-origin"
    compress(request, page)
    assert isinstance(page.body, bytes)
    assert gzip.decompress(page.body) == plain
    assert len(page.body) <= PAGE_BYTES_MAX


def test_no_page_returns_server_error_for_special_characters(harness: ConsoleHarness) -> None:
    """The page or the service that it calls must reject invalid input."""
    admin = ConsoleUser(harness)
    fields = dict.fromkeys(FIELDS, SPECIAL_CHARACTERS)
    failed = []
    for method, pattern in PAGES:
        path = "/console" + re.sub(r"\{\w+\}", quote(SPECIAL_CHARACTERS, safe=""), pattern)
        if method == "GET":
            response = admin.get(f"{path}?{urlencode(fields)}")
        else:
            response = admin.post(path, **fields) if method == "POST" else admin.put(path, b"x")
        if response.status >= 500:
            failed.append((method, pattern, response.text))
    assert failed == []

"""What holds for all pages alike, over the whole control plane in this process."""

from __future__ import annotations

import gzip
import re
from collections.abc import Iterator
from typing import cast
from urllib.parse import quote, urlencode

import pytest

from core.http.message import Request
from dashboard import failures
from dashboard.app import PAGES
from dashboard.pages.storage.buckets import Row
from dashboard.render import bare, pack
from dashboard.request_context import ConsoleContext, PageRequest
from dashboard.session import Session
from tests.support.console_harness import ConsoleSite, Person

API_CALLS_MAX = 6
PAGE_BYTES_MAX = 25_000
FIRST_BYTES_MAX, FIRST_REQUESTS_MAX = 150_000, 8
OPERATED = ("/overview", "/ring", "/nodes", "/request", "/why")  # pages of administrators
ODD = "²'\"<>&\0%"
FIELDS = (
    *("name", "kind", "size", "second", "begin", "port", "url", "format", "life", "project"),
    *("grant", "from", "after", "part", "in", "server", "network", "range", "snapshot", "member"),
    *("user", "group", "image", "volume", "role", "password", "Servers.cores", "credential"),
)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleSite]:
    opened = ConsoleSite(tmp_path_factory.mktemp("pages"), ring=True, objects=True)
    yield opened
    opened.close()


def test_a_page_asks_few_times(site: ConsoleSite) -> None:
    """Whoever has nothing yet sees it all the same."""
    site.add_host()  # or the form for a server would not be there
    member, admin = Person(site, "demo", "demo"), Person(site)
    asked = {}
    for method, path in PAGES:
        if method == "GET" and "{" not in path:
            for person in (admin,) if path.startswith(OPERATED) else (admin, member):
                assert person.get(f"/console{path}").status == 200
                asked[path] = max(asked.get(path, 0), len(site.calls))
    # The overview also queries each service for failures, all at the same time.
    asked["/overview"] -= len(failures.QUERIES)
    assert {path for path, count in asked.items() if count > API_CALLS_MAX} == set()


def test_pages_are_light(site: ConsoleSite) -> None:
    """The first visit: a page with all that it names. Each later one is a page alone."""
    admin, asked = Person(site), set[str]()
    sizes = {}
    for method, path in PAGES:
        if method == "GET" and "{" not in path:
            page = admin.get(f"/console{path}")
            sizes[path] = site.sent_bytes
            asked.update(page.values("//script/@src | //link[@rel='stylesheet']/@href"))
    assert max(sizes.values()) <= PAGE_BYTES_MAX, sizes
    assert len(asked) + 1 <= FIRST_REQUESTS_MAX
    whole = max(sizes.values())
    for one in asked:
        admin.get(one)
        whole += site.sent_bytes
    assert whole <= FIRST_BYTES_MAX


def test_a_long_list_is_light() -> None:
    """A hundred rows with names of usual length, as a browser gets them; nothing of another site's asking is packed."""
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
    shown = {
        "bucket": "b",
        "keeps": False,
        "prefix_in": "holiday/2026/",
        "begins": "",
        "site": "https://cloud.example.org",
        "more": "",
        "path": [("b", "")],
    }
    visit = PageRequest(cast("ConsoleContext", None), request, {})
    page = bare(
        visit,
        "bucket.html",
        session=session,
        projects=[],
        rows=rows,
        place="/console/bucket/b",
        **shown,
    )
    plain = page.body
    request.scheme = "https"
    request.headers[b"sec-fetch-site"] = b"cross-site"
    pack(request, page)
    assert page.body == plain
    request.headers[b"sec-fetch-site"] = b"same-origin"
    pack(request, page)
    assert isinstance(page.body, bytes)
    assert gzip.decompress(page.body) == plain
    assert len(page.body) <= PAGE_BYTES_MAX


def test_no_page_fails_whatever_it_is_sent(site: ConsoleSite) -> None:
    """What cannot be meant is refused, by the page or by the service that it asks."""
    admin = Person(site)
    fields = dict.fromkeys(FIELDS, ODD)
    failed = []
    for method, pattern in PAGES:
        path = "/console" + re.sub(r"\{\w+\}", quote(ODD, safe=""), pattern)
        if method == "GET":
            found = admin.get(f"{path}?{urlencode(fields)}")
        else:
            found = admin.post(path, **fields) if method == "POST" else admin.put(path, b"x")
        if found.status >= 500:
            failed.append((method, pattern, found.text))
    assert failed == []

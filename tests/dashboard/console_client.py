"""Browserless console client that keeps cookies, submits forms and parses pages."""

from __future__ import annotations

import json
from http.cookiejar import Cookie, CookieJar
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import HTTPCookieProcessor, Request, build_opener

from lxml import html

from ringstack.dashboard.cookies import cookie_name_for
from tests.support.running_cloud import RunningCloud


class LoadedPage(NamedTuple):
    """The final response after all redirects."""

    status: int
    url: str
    text: str

    @property
    def path(self) -> str:
        """The path of the final URL."""
        return urlsplit(self.url).path

    @property
    def main(self) -> str:
        """The text of the page's `main` element, on one line."""
        elements = html.fromstring(self.text).xpath("//main")
        return " ".join(" ".join(elements[0].itertext()).split())

    def values(self, path: str) -> list[str]:
        """Return the matches of an XPath expression as strings."""
        return [str(match) for match in html.fromstring(self.text).xpath(path)]


class ConsoleClient:
    """A console session with its own cookie jar. `origin` is the console's origin."""

    def __init__(self, cloud: RunningCloud) -> None:
        self.origin = cloud.env["OS_AUTH_URL"].removesuffix("/identity/v3")
        self.cookie_name = cookie_name_for(self.origin)
        self._cookies = CookieJar()
        self._opener = build_opener(HTTPCookieProcessor(self._cookies))

    def cookie(self) -> str | None:
        """Return the value of the console's session cookie."""
        return next(cookie.value for cookie in self._cookies if cookie.name == self.cookie_name)

    def plant(self, name: str, value: str, path: str) -> None:
        """Set a cookie as a page on another port of the same host could."""
        host = urlsplit(self.origin).hostname or ""
        self._cookies.set_cookie(
            Cookie(
                0, name, value, None, False, host, False, False, path, True, False, None, False,
                None, None, {},
            )
        )  # fmt: skip

    def get(self, path: str, **headers: str) -> LoadedPage:
        """Send a GET request and follow redirects."""
        return self._send(Request(self.origin + path, headers=headers))

    def post(self, path: str, origin: str = "", **fields: str | list[str]) -> LoadedPage:
        """Submit a form, by default from the console's origin."""
        data = urlencode(fields, doseq=True).encode()
        return self.send(path, data, {"Origin": origin or self.origin})

    def send(self, path: str, data: bytes, headers: dict[str, str]) -> LoadedPage:
        """Send a POST request with only the given headers."""
        return self._send(Request(self.origin + path, data, headers))

    def sign(self, bucket: str, *uploads: dict[str, Any]) -> LoadedPage:
        """Request signed upload URLs, as the page's script does."""
        headers = {"Origin": self.origin, "Content-Type": "application/json"}
        url = f"{self.origin}/console/bucket/{bucket}/sign"
        return self._send(Request(url, json.dumps(uploads).encode(), headers))

    def log_in(self, name: str, password: str) -> LoadedPage:
        """Log in through the login form."""
        return self.post("/console/login", name=name, password=password)

    def _send(self, request: Request) -> LoadedPage:
        try:
            with self._opener.open(request, timeout=60) as response:
                return LoadedPage(response.status, response.url, response.read().decode())
        except HTTPError as error:
            with error:
                return LoadedPage(error.code, error.url, error.read().decode())

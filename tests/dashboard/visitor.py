"""Somebody at the console without a browser: cookies, forms as pages have them, and what is read on the answer."""

from __future__ import annotations

import json
from http.cookiejar import Cookie, CookieJar
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import HTTPCookieProcessor, Request, build_opener

from lxml import html

from dashboard.login import cookie_at
from tests.support.running_cloud import RunningCloud


class Seen(NamedTuple):
    """A page after all redirects."""

    status: int
    url: str
    text: str

    @property
    def path(self) -> str:
        """Where the visitor has come to."""
        return urlsplit(self.url).path

    @property
    def main(self) -> str:
        """What the page says, in one line."""
        found = html.fromstring(self.text).xpath("//main")
        return " ".join(" ".join(found[0].itertext()).split())

    def values(self, path: str) -> list[str]:
        """What an XPath finds."""
        return [str(one) for one in html.fromstring(self.text).xpath(path)]


class Visitor:
    """`site` is the console's own origin."""

    def __init__(self, cloud: RunningCloud) -> None:
        self.site = cloud.env["OS_AUTH_URL"].removesuffix("/identity/v3")
        self.cookie_name = cookie_at(self.site)
        self._cookies = CookieJar()
        self._opener = build_opener(HTTPCookieProcessor(self._cookies))

    def cookie(self) -> str | None:
        """What the console keeps here."""
        return next(one.value for one in self._cookies if one.name == self.cookie_name)

    def plant(self, name: str, value: str, path: str) -> None:
        """A page on another port of the host sets a cookie."""
        host = urlsplit(self.site).hostname or ""
        self._cookies.set_cookie(
            Cookie(0, name, value, None, False, host, False, False, path, True, False, None, False, None, None, {})
        )  # fmt: skip

    def get(self, path: str, **headers: str) -> Seen:
        """Follow a link."""
        return self._send(Request(self.site + path, headers=headers))

    def post(self, path: str, origin: str = "", **fields: str | list[str]) -> Seen:
        """Send a form."""
        data = urlencode(fields, doseq=True).encode()
        return self.send(path, data, {"Origin": origin or self.site})

    def send(self, path: str, data: bytes, headers: dict[str, str]) -> Seen:
        """The same, with these headers alone."""
        return self._send(Request(self.site + path, data, headers))

    def sign(self, bucket: str, *wanted: dict[str, Any]) -> Seen:
        """Ask for the URLs of uploads, as a page's script does."""
        headers = {"Origin": self.site, "Content-Type": "application/json"}
        url = f"{self.site}/console/bucket/{bucket}/sign"
        return self._send(Request(url, json.dumps(wanted).encode(), headers))

    def log_in(self, name: str, password: str) -> Seen:
        """By the form."""
        return self.post("/console/login", name=name, password=password)

    def _send(self, request: Request) -> Seen:
        try:
            with self._opener.open(request, timeout=60) as answer:
                return Seen(answer.status, answer.url, answer.read().decode())
        except HTTPError as error:
            with error:
                return Seen(error.code, error.url, error.read().decode())

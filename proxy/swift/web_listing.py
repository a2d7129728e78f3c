"""HTML container listings and static website metadata. Pure.

Names are tenant input, so they are escaped. The page's Content-Security-Policy also forbids all
scripts. Reference: OpenStack Swift, "Static web".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from html import escape
from typing import NamedTuple
from urllib.parse import quote

from proxy.swift.protocol.query import is_true
from proxy.swift.protocol.timestamp import iso_second
from store.record import ObjectRow, Summary

DIRECTORY = "application/directory"
CONTENT_SECURITY_POLICY = (
    "Content-Security-Policy",
    "default-src 'none'; style-src * 'unsafe-inline'; img-src * data:; font-src *; base-uri 'none'",
)
TABLE_HEADER = (
    '<tr id="heading"><th class="colname">Name</th><th class="colsize">Size</th>'
    '<th class="coldate">Date</th></tr>'
)
STYLE = """<style type="text/css">
h1 {font-size: 1em; font-weight: bold;}
th {text-align: left; padding: 0 1em;}
td {padding: 0 1em;}
a {text-decoration: none;}
</style>"""
UNITS = " KMGTPE"


class WebSettings(NamedTuple):
    """Static website settings from a container's `web-*` metadata.

    Unset values are empty. Error pages are named `<status><error_suffix>`.
    """

    index_name: str
    error_suffix: str
    listings: bool
    label: str
    css: str
    directory_type: str

    @property
    def is_website(self) -> bool:
        """True if the container has an index page, error pages or HTML listings configured."""
        return bool(self.index_name or self.error_suffix or self.listings)


def settings_of(attributes: Mapping[str, str]) -> WebSettings:
    """Read the static website settings from container attributes."""

    def get_setting(name: str) -> str:
        return attributes.get(f"meta:web-{name}", "").strip()

    return WebSettings(
        get_setting("index"),
        get_setting("error"),
        is_true(get_setting("listings")),
        get_setting("listings-label"),
        get_setting("listings-css"),
        get_setting("directory-type") or DIRECTORY,
    )


def render(
    settings: WebSettings,
    path: str,
    prefix: str,
    rows: Iterable[ObjectRow],
    *,
    root: str = "",
    query: str = "",
) -> bytes:
    """Render the HTML listing of a folder.

    `path` is the container's decoded path. `prefix` is the folder: empty, or ending in a slash.
    For a temporary URL, `query` is appended to every link, and no link leads above `root`.
    """
    title = escape(f"Listing of {settings.label or path}/{prefix}")
    style = STYLE
    if settings.css:
        style = (
            f'<link rel="stylesheet" type="text/css" href="{escape(_css(settings.css, prefix))}" />'
        )
    folders, objects = [], []
    if len(prefix) > len(root):
        folders.append(_row('id="parent" class="item"', "../" + escape(query), "../"))
    for name, summary in rows:
        label = name[len(prefix) :]
        if summary is None:
            folders.append(_row('class="item subdir"', _link(label, query), label))
        elif label:  # Skip the directory marker of the listed folder.
            date = iso_second(summary.modified_us // 1_000_000).rstrip(".").replace("T", " ")
            objects.append(
                _row(_css_class(summary), _link(label, query), label, _size(summary.size), date)
            )
    lines = [
        "<!DOCTYPE html>",
        f"<html>\n<head>\n<title>{title}</title>\n{style}\n</head>\n<body>",
        f'<h1 id="title">{title}</h1>\n<table id="listing">',
        TABLE_HEADER,
        *folders,
        *objects,
        "</table>\n</body>\n</html>\n",
    ]
    return "\n".join(lines).encode()


def _row(attributes: str, link: str, label: str, size: str = "&nbsp;", date: str = "&nbsp;") -> str:
    return (
        f'<tr {attributes}><td class="colname"><a href="{link}">{escape(label)}</a></td>'
        f'<td class="colsize">{size}</td><td class="coldate">{date}</td></tr>'
    )


def _link(name: str, query: str) -> str:
    """Return a relative link. The `./` keeps a name with a leading slash inside the container."""
    return "./" + quote(name) + escape(query)


def _css(css: str, prefix: str) -> str:
    if css.startswith(("/", "http://", "https://")):
        return quote(css, safe=":/")
    return "../" * prefix.count("/") + quote(css)


def _css_class(summary: Summary) -> str:
    """Return the CSS class attribute for an object's content type."""
    kinds = " ".join(f"type-{part}" for part in summary.content_type.lower().split("/"))
    return f'class="item {escape(kinds)}"'


def _size(count: int) -> str:
    """Format a byte count, such as `999`, `12K` or `3M`."""
    power = 0
    while count >= 1024 and power < len(UNITS) - 1:
        count, power = (count + 512) // 1024, power + 1
    return f"{count}{UNITS[power]}".strip()

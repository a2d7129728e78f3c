"""The HAProxy rules that normalize a request's path and host name for L7 rules. Pure.

Members receive the request unchanged, and web servers differ in how they read a path. The rules
therefore store two readings in variables:

- `DECODED` has no percent-encoding, no repeated slash and no `.` segment. A backslash is a slash.
- `RESOLVED` also has no path parameter (`;name`) and no `..` segment (RFC 3986 section 5.2.4).

A request whose meaning would still depend on the member gets the status 400.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from urllib.parse import unquote

DECODED, RESOLVED = "txn.decoded", "txn.resolved"
PARENT_DEPTH_MAX = 8  # The number of consecutive `..` segments that are resolved.
BAD_REQUEST = "http-request deny deny_status 400"
# Text that no normalized path contains, or that decoding would turn into a part of every path.
ORIGINAL_FORM = re.compile(r"//|%(?![0-9A-F]{2})|%([01].|2[5EF]|3B|5C|7F)", re.IGNORECASE)
Encoder = Callable[[str], str]  # Encodes text as one word of the configuration.


def _replace(pattern: str, replacement: str = "") -> str:
    return f",regsub('{pattern}','{replacement}',g)"


def path_variables(word: Encoder) -> Iterator[str]:
    """Yield the rules that set `DECODED` and `RESOLVED`."""
    target = word(r"^(/|https?://[^/?]*(/|\z)|\*\z)")
    yield f"{BAD_REQUEST} unless {{ url -i -m reg {target} }}"
    yield f"{BAD_REQUEST} if {{ path -m reg {word('%(00|(?![0-9A-Fa-f]{2}))')} }}"
    merge = _replace(r"/\.?(?=/)") + _replace(r"/\.\z", "/")
    decoded = "path,url_dec" + _replace(r"\\", "/") + merge
    yield f"http-request set-var({DECODED}) str(/)"  # An absolute URL may have no path.
    yield f"http-request set-var({DECODED}) {word(decoded)}"
    bare = f"var({DECODED})" + _replace(";[^/]*") + merge + _replace(r"/\.\.\z", "/../")
    yield f"http-request set-var({RESOLVED}) {word(bare)}"
    yield f"acl has_parent var({RESOLVED}) -m sub /../"
    yield "http-request set-var(txn.had_parent) bool(true) if has_parent"
    # A recursive pattern could exhaust its stack, which HAProxy treats as a mismatch.
    step = _replace(r"/(?!\.\./)[^/]++/\.\.(?=/)") + r",regsub('^/\.\./','/')"
    for _ in range(PARENT_DEPTH_MAX):
        yield f"http-request set-var({RESOLVED}) {word(f'var({RESOLVED}){step}')} if has_parent"


def path_match(value: str, reading: str, *, is_regex: bool) -> tuple[str, str]:
    """Return the sample and the pattern with which a rule's value is compared to a `reading`.

    A value such as `%2F` describes the original form of a path, so it is compared to that form.
    """
    decoded = re.sub(r"\\?%(?=..)", r"\\x", value) if is_regex else unquote(value)
    is_original = ORIGINAL_FORM.search(value) or (not is_regex and re.search(r"\\|/\./", value))
    if is_original or not decoded.isprintable():
        return "path", value
    return f"var({DECODED if ';' in value and not is_regex else reading})", decoded


def ambiguous_path_checks(word: Encoder) -> Iterator[str]:
    """Yield the rules that reject a path in which servers disagree on the segment before `..`."""
    separators = word(r"//|;|\\|%2f|%3b|%5c")
    yield f"{BAD_REQUEST} if has_parent"
    yield f"{BAD_REQUEST} if {{ var(txn.had_parent) -m found }} {{ path -i -m reg {separators} }}"


def host_checks(word: Encoder) -> Iterator[str]:
    """Yield the rule that rejects a Host header with several names, a user or an encoded name."""
    other_character = word(r"[^\w.:\[\]-]")
    yield f"{BAD_REQUEST} if {{ req.fhdr(host) -m reg {other_character} }}"

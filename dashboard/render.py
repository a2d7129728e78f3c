"""How pages are made: templates that escape all that they show, and the few words and figures that they share."""

from __future__ import annotations

import datetime as dt
import gzip
import hashlib
import json
import re
import shlex
from html import escape
from pathlib import Path
from typing import Any

import jinja2

from core.duration import duration
from core.http.message import Request, Response
from dashboard.login import projects_of
from dashboard.request_context import PREFIX, PageRequest, sent

HERE = Path(__file__).parent
KINDS = {".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8"}
ASSETS = {path.name: path.read_bytes() for path in sorted((HERE / "assets").iterdir())}
STAMP = hashlib.sha256(b"".join(ASSETS.values())).hexdigest()[:12]
PACKED_BYTES_MIN = 1000
PACKED_LEVEL = 4  # a list of a hundred names: 0.6 ms
# for what no client does; the token goes by a pipe, as everybody on a machine can read arguments
CURL = """openstack token issue -f value -c id | sed 's/^/X-Auth-Token: /' |
  curl -fsS -H @- ${OS_CACERT:+--cacert "$OS_CACERT"} \\\n  """
FORM = re.compile(r'<form [^>]*method="post"[^>]*>')
UNITS = ("B", "KB", "MB", "GB", "TB", "PB")


def size(count: int) -> str:
    """Bytes as people say them, to three figures: "2.1 KB", "612 MB"."""
    value, step = float(count), 0
    while value >= 999.5 and step < len(UNITS) - 1:
        value, step = value / 1000, step + 1
    places = 0 if not step or value >= 99.95 else 1 if value >= 9.995 else 2
    return f"{value:.{places}f} {UNITS[step]}"


def took(us: int) -> str:
    """Microseconds as people say them: "4.2 ms", "812 ms", "75.1 s"."""
    if us >= 10_000_000:
        return f"{us / 1e6:,.1f} s"
    return f"{us / 1000:,.{0 if us >= 99_950 else 1}f} ms"


def moment(text: str) -> str:
    """A time of the object store (ISO 8601, UTC) as people read it; the page's script turns it into their own time."""
    found = dt.datetime.fromisoformat(text)
    return f"{found.day} {found:%b %Y %H:%M} UTC"


def shell(text: str) -> str:
    """A word for a shell, whatever is in it: a terminal acts on control characters before the shell sees any quotes."""
    if text.isprintable():
        return shlex.quote(text)
    escaped = (
        one
        if one.isprintable() and one not in "\\'"
        else "".join(f"\\{byte:03o}" for byte in one.encode())
        for one in text
    )
    return f"$'{''.join(escaped)}'"


def aws(given: dict[str, Any]) -> str:
    """Parameters for `aws s3api`. As an option, `file://…` would stand for what is in that file of who runs it; in JSON all stands for itself."""
    if all(isinstance(one, str) and "://" not in one for one in given.values()):
        options = (re.sub("(?=[A-Z])", "-", name).lower() for name in given)
        pairs = zip(options, given.values(), strict=True)
        return " \\\n  ".join(f"-{option}={shell(value)}" for option, value in pairs)
    return f"--cli-input-json {shell(json.dumps(given))}"


def last(name: str) -> str:
    """A name at the end of a command, where it is taken for no option."""
    return f"-- {shell(name)}" if name.startswith("-") else shell(name)


def is_harmless(name: str) -> bool:
    """A program that is given this name takes it for no option, and stores nothing outside its directory."""
    return not name.startswith("-") and ".." not in name.split("/")


def is_reachable(name: str) -> bool:
    """Browsers take "." and ".." in a URL for a way, not for a name, however they are written."""
    return not {".", ".."} & set(name.split("/"))


TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(HERE / "templates"),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)
TEMPLATES.filters |= {
    "size": size,
    "moment": moment,
    "took": took,
    "shell": shell,
    "aws": aws,
    "last": last,
    "sent": sent,
    "duration": duration,
}
TEMPLATES.tests |= {"harmless": is_harmless, "reachable": is_reachable}
TEMPLATES.globals |= {"prefix": PREFIX, "curl": CURL, "assets": f"{PREFIX}/assets/{STAMP}"}


async def show(visit: PageRequest, template: str, status: int = 200, **shown: Any) -> Response:
    """A page for who is logged in. `projects` are what they may change to, asked for unless told."""
    session = visit.session
    if "projects" not in shown:
        shown["projects"] = await projects_of(visit, session)
    return bare(visit, template, status, session=session, **shown)


async def confirm(visit: PageRequest, title: str, warning: str, button: str, back: str) -> Response:
    """Say what a form is about to do: it comes back with `sure`, and otherwise as it was."""
    return await show(
        visit,
        "certain.html",
        fields=[(name, one) for name, values in visit.form.items() for one in values],
        title=title,
        warning=warning,
        button=button,
        back=back,
    )


def bare(visit: PageRequest, template: str, status: int = 200, **shown: Any) -> Response:
    """A page for anybody."""
    text = TEMPLATES.get_template(template).render(visit=visit, **shown)
    if "session" in shown:  # here, so that no form can forget it
        mark = f'<input type="hidden" name="shown_in" value="{escape(shown["session"].mark)}">'
        text = FORM.sub(lambda found: found[0] + mark, text)
    return Response(status, [("Content-Type", "text/html; charset=utf-8")], text.encode())


def pack(request: Request, response: Response) -> None:
    """Send an answer shorter to a browser that takes it so.

    The length of a page must not tell what is in it to who makes a browser open it with words of his own and listens on the way: nothing is
    packed that another site has asked for, unless everybody on the way can read it anyway. Nor is what a form brings, with secrets in it.
    """
    is_ours = request.scheme == "http" or request.header("sec-fetch-site") in {
        "same-origin",
        "none",
    }
    accepted = "gzip" in (request.header("accept-encoding") or "")
    body = response.body
    if request.method != "GET" or not is_ours or not accepted or not isinstance(body, bytes):
        return
    if len(body) >= PACKED_BYTES_MIN:
        response.body = gzip.compress(body, PACKED_LEVEL, mtime=0)
        response.headers += [("Content-Encoding", "gzip"), ("Vary", "Accept-Encoding")]


def asset(name: str, stamp: str) -> Response | None:
    """A style sheet or a script, kept for ever by browsers that asked by its stamp; None for what is not there."""
    if name not in ASSETS or stamp != STAMP:
        return None
    kept = "public, max-age=31536000, immutable"
    return Response(
        200, [("Content-Type", KINDS[Path(name).suffix]), ("Cache-Control", kept)], ASSETS[name]
    )

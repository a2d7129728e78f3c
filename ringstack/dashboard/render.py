"""Page rendering with auto-escaping templates, and their shared filters."""

from __future__ import annotations

import datetime as dt
import gzip
import hashlib
import json
import re
import shlex
from collections.abc import Awaitable, Callable
from html import escape
from operator import itemgetter
from pathlib import Path
from typing import Any
from urllib.parse import quote

import jinja2

from core.duration import duration
from core.http.message import Request, Response
from ringstack.dashboard.guide_links import section_for
from ringstack.dashboard.login import list_projects, redirect
from ringstack.dashboard.renewal import seconds_until_due
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, encode_form_name

HERE = Path(__file__).parent
CONTENT_TYPES = {".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8"}
ASSETS = {path.name: path.read_bytes() for path in sorted((HERE / "assets").iterdir())}
ASSETS_HASH = hashlib.sha256(b"".join(ASSETS.values())).hexdigest()[:12]
GZIP_BYTES_MIN = 1000
GZIP_LEVEL = 4  # Takes 0.6 ms for a list of 100 names.
# Example command prefix for calls that no CLI supports. The token is piped, because any local user
# can read command arguments.
CURL = """openstack token issue -f value -c id | sed 's/^/X-Auth-Token: /' |
  curl -fsS -H @- ${OS_CACERT:+--cacert "$OS_CACERT"} \\\n  """
POST_FORM_TAG = re.compile(r'<form [^>]*method="post"[^>]*>')
UNITS = ("B", "KB", "MB", "GB", "TB", "PB")


def size(count: int) -> str:
    """Format a byte count to three significant figures: "2.1 KB", "612 MB"."""
    value, step = float(count), 0
    while value >= 999.5 and step < len(UNITS) - 1:
        value, step = value / 1000, step + 1
    decimals = 0 if not step or value >= 99.95 else 1 if value >= 9.995 else 2
    return f"{value:.{decimals}f} {UNITS[step]}"


def format_latency(us: int) -> str:
    """Format a duration in microseconds: "4.2 ms", "812 ms", "75.1 s"."""
    if us >= 10_000_000:
        return f"{us / 1e6:,.1f} s"
    return f"{us / 1000:,.{0 if us >= 99_950 else 1}f} ms"


def moment(text: str) -> str:
    """Format an ISO 8601 UTC time. The page's script converts it to local time."""
    parsed = dt.datetime.fromisoformat(text)
    return f"{parsed.day} {parsed:%b %Y %H:%M} UTC"


def iso_time(seconds: int) -> str:
    """Format a Unix time as an ISO 8601 UTC time without a zone, like the OpenStack APIs."""
    return f"{dt.datetime.fromtimestamp(seconds, dt.UTC):%Y-%m-%dT%H:%M:%S}"


def shell(text: str) -> str:
    """Quote a string as one shell word.

    Control characters are escaped, because a terminal interprets them before the shell sees any
    quotes.
    """
    if text.isprintable():
        return shlex.quote(text)
    escaped = (
        char
        if char.isprintable() and char not in "\\'"
        else "".join(f"\\{byte:03o}" for byte in char.encode())
        for char in text
    )
    return f"$'{''.join(escaped)}'"


def aws(params: dict[str, Any]) -> str:
    """Format parameters as the options of an `aws s3api` command.

    If any value is not a string or contains "://", all parameters go into `--cli-input-json`
    instead. Given an ordinary option with the value `file://…`, the CLI would read a local file.
    """
    if all(
        isinstance(param_value, str) and "://" not in param_value for param_value in params.values()
    ):
        options = (re.sub("(?=[A-Z])", "-", name).lower() for name in params)
        pairs = zip(options, params.values(), strict=True)
        return " \\\n  ".join(f"-{option}={shell(value)}" for option, value in pairs)
    return f"--cli-input-json {shell(json.dumps(params))}"


def sqs_command(site: str) -> str:
    """Return the start of an `aws sqs` command.

    Version 1 of the AWS CLI ignores `AWS_ENDPOINT_URL` for SQS, and would call Amazon instead.
    """
    return f"aws sqs --endpoint-url {shell(site)} \\\n  "


def last(name: str) -> str:
    """Quote a final command argument, adding `--` if it looks like an option."""
    return f"-- {shell(name)}" if name.startswith("-") else shell(name)


def is_harmless(name: str) -> bool:
    """Return True if a name is safe to use in a suggested CLI command.

    A name that starts with "-" could be read as an option. A name with a ".." segment could make a
    download write outside the current directory.
    """
    return not name.startswith("-") and ".." not in name.split("/")


def is_reachable(name: str) -> bool:
    """Return True if a browser can address this object name in a URL.

    Browsers resolve "." and ".." segments regardless of how they are encoded.
    """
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
    "iso_time": iso_time,
    "latency": format_latency,
    "shell": shell,
    "aws": aws,
    "sqs_command": sqs_command,
    "last": last,
    "form_name": encode_form_name,
    "duration": duration,
    "guide_section": section_for,
}
TEMPLATES.tests |= {"harmless": is_harmless, "reachable": is_reachable}
TEMPLATES.globals |= {"prefix": PREFIX, "curl": CURL, "assets": f"{PREFIX}/assets/{ASSETS_HASH}"}


async def show(
    page_request: PageRequest, template: str, status: int = 200, **context: Any
) -> Response:
    """Render a page for a logged-in user.

    The `projects` for the project switcher are fetched unless the caller passes them.
    """
    session = page_request.session
    if "projects" not in context:
        context["projects"] = await list_projects(page_request, session)
    context["renewal_due_s"] = seconds_until_due(page_request)
    return render_anonymous(page_request, template, status, session=session, **context)


async def confirm(
    page_request: PageRequest, title: str, warning: str, button: str, back: str
) -> Response:
    """Render a confirmation page whose button resubmits the form with the extra field `sure`."""
    return await show(
        page_request,
        "confirm.html",
        fields=[(name, value) for name, values in page_request.form.items() for value in values],
        title=title,
        warning=warning,
        button=button,
        back=back,
    )


def render_anonymous(
    page_request: PageRequest, template: str, status: int = 200, **context: Any
) -> Response:
    """Render a template without requiring a session."""
    text = TEMPLATES.get_template(template).render(page_request=page_request, **context)
    if "session" in context:  # Added here so that no form can omit it.
        hidden_input = (
            f'<input type="hidden" name="shown_in" value="{escape(context["session"].mark)}">'
        )
        text = POST_FORM_TAG.sub(lambda match: match[0] + hidden_input, text)
    return Response(status, [("Content-Type", "text/html; charset=utf-8")], text.encode())


def compress(request: Request, response: Response) -> None:
    """Compress a response with gzip if the browser accepts it and it is safe.

    Compressed length can leak page content to an attacker that injects text and observes the
    traffic. Cross-site requests are therefore not compressed, except over plain HTTP, which is
    readable anyway. Responses to form posts, which can contain secrets, are never compressed.
    """
    is_safe = request.scheme == "http" or request.header("sec-fetch-site") in {
        "same-origin",
        "none",
    }
    accepted = "gzip" in (request.header("accept-encoding") or "")
    body = response.body
    if request.method != "GET" or not is_safe or not accepted or not isinstance(body, bytes):
        return
    if len(body) >= GZIP_BYTES_MIN:
        response.body = gzip.compress(body, GZIP_LEVEL, mtime=0)
        response.headers += [("Content-Encoding", "gzip"), ("Vary", "Accept-Encoding")]


def asset(name: str, assets_hash: str) -> Response | None:
    """Return a style sheet or script as an immutable, cacheable response.

    Return None if the name is unknown or `assets_hash` is not the current asset hash.
    """
    if name not in ASSETS or assets_hash != ASSETS_HASH:
        return None
    cache_control = "public, max-age=31536000, immutable"
    return Response(
        200,
        [("Content-Type", CONTENT_TYPES[Path(name).suffix]), ("Cache-Control", cache_control)],
        ASSETS[name],
    )


async def delete_selected(
    context: PageRequest,
    request: Callable[[str, str], Awaitable[Any]],
    kind: str,
    page: str,
    label: Callable[[Any], str] = itemgetter("name"),
    *,
    resource: str = "",
) -> Response:
    """Delete the resources in the form field `kind` after a confirmation, and redirect to `page`.

    Args:
        context: The request with the submitted form.
        request: Calls the service with a method and a path, and returns the response body.
        kind: The console's name for the resource type.
        page: The path of the list page, such as "volumes".
        label: Returns a resource's name for the confirmation page.
        resource: The API's name for the resource type, if it differs from `kind`.
    """
    selected, resource = context.form.get(kind, []), resource or kind
    paths = [f"/{resource.replace('_', '-')}s/{quote(item_id, safe='')}" for item_id in selected]
    if selected and context.field("sure") != "yes":
        bodies = [(await request("GET", path))[resource] for path in paths]
        items = [(body["id"], label(body)) for body in bodies]
        return await show(context, "confirm-delete.html", kind=kind, items=items, plural=page)
    await delete_each(paths, lambda path: request("DELETE", path))
    return redirect(f"{PREFIX}/{page}")

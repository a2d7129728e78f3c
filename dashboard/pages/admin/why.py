"""The page that says why an object or a server is where it is, and what happens next."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote, urlencode

from core.errors import RingstackError
from core.http.message import Response
from dashboard.pages.admin.common import ask
from dashboard.render import show
from dashboard.request_context import PageRequest

SIGNS = {"good": "", "older": "warn", "absent": "bad", "bad": "bad", "silent": "bad"}


async def why(visit: PageRequest) -> Response:
    """`object` is BUCKET/NAME of the visitor's project, `server` an id; without either there is only the question."""
    wanted, server = visit.query.get("object", ""), visit.query.get("server", "")
    bucket, _, name = wanted.partition("/")
    found: dict[str, Any] = {}
    message = ""
    try:
        if server:
            found = await ask(visit, "GET", f"/why/server/{quote(server, safe='')}")
        elif name:
            query = urlencode({"container": bucket, "name": name})
            found = await ask(visit, "GET", f"/why/object?{query}")
        elif wanted:
            message = "Give a bucket and a name, with a slash between them."
    except RingstackError as error:
        if error.code == "LogIn":
            raise
        message = error.message
    return await show(
        visit,
        "why.html",
        400 if message else 200,
        message=message,
        wanted=wanted,
        asked=server,
        bucket=bucket,
        name=name,
        object=found.get("object"),
        server=found.get("server"),
        signs=SIGNS,
    )

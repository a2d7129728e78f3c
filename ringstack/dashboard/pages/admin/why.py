"""Page that explains the placement of an object or server and the next steps."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote, urlencode

from core.errors import RingstackError
from core.http.message import Response
from ringstack.dashboard.pages.admin.common import call_api
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest, page_message

SEVERITIES = {"good": "", "older": "warn", "absent": "bad", "bad": "bad", "silent": "bad"}


async def explain_placement(context: PageRequest) -> Response:
    """Explain the placement of the object or server named in the query string.

    `object` is BUCKET/NAME in the user's project and `server` is an ID. With neither, only the form
    is shown.
    """
    object_path, server = context.query.get("object", ""), context.query.get("server", "")
    bucket, _, name = object_path.partition("/")
    explanation: dict[str, Any] = {}
    message = ""
    try:
        if server:
            explanation = await call_api(context, "GET", f"/why/server/{quote(server, safe='')}")
        elif name:
            query = urlencode({"container": bucket, "name": name})
            explanation = await call_api(context, "GET", f"/why/object?{query}")
        elif object_path:
            message = "Enter the object as BUCKET/NAME."
    except RingstackError as error:
        message = page_message(error)
    return await show(
        context,
        "why.html",
        400 if message else 200,
        message=message,
        requested=object_path,
        server_query=server,
        bucket=bucket,
        name=name,
        object=explanation.get("object"),
        server=explanation.get("server"),
        severities=SEVERITIES,
    )

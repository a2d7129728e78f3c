"""The list of Spark job runs, and the page of one run with its output."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.balancer.client import path_id
from ringstack.dashboard.render import confirm, show
from ringstack.dashboard.request_context import PREFIX, PageRequest, raise_for_status

PAGE_SIZE = 50  # The largest page of EMR Serverless.


async def call_api(context: PageRequest, method: str, path: str) -> Any:
    """Call the API below `/applications`. Raises the errors of `raise_for_status`."""
    reply = await context.call_api(method, f"/emr-serverless/applications{path}")
    return raise_for_status("The data-processing service", reply).body


def _run_path(context: PageRequest) -> str:
    return f"/{path_id(context, 'application')}/jobruns/{path_id(context, 'run')}"


async def jobs(context: PageRequest) -> Response:
    """Render the job runs of the application in the query, by default the newest application."""
    listing = (await call_api(context, "GET", f"?maxResults={PAGE_SIZE}"))["applications"]
    applications = sorted(listing, key=lambda application: -application["createdAt"])
    selected = context.query.get("application") or (applications[0]["id"] if applications else "")
    page: dict[str, Any] = {"jobRuns": []}
    if selected:
        marker = {"nextToken": context.query["after"]} if "after" in context.query else {}
        query = urlencode({"maxResults": PAGE_SIZE, **marker})
        page = await call_api(context, "GET", f"/{quote(selected, safe='')}/jobruns?{query}")
    return await show(
        context,
        "spark-jobs.html",
        applications=applications,
        selected=selected,
        rows=page["jobRuns"],
        more=page.get("nextToken"),
    )


async def job(context: PageRequest) -> Response:
    """Render a job run with the ends of its standard output and standard error."""
    path = _run_path(context)
    run, output = await asyncio.gather(call_api(context, "GET", path), _output(context, path))
    return await show(context, "spark-job.html", run=run["jobRun"], output=output)


async def _output(context: PageRequest, path: str) -> Any:
    """Return a run's output, or an empty dictionary if the user may not read it."""
    try:
        return await call_api(context, "GET", f"{path}/output")
    except Refused as error:
        if error.code != "403":
            raise
        return {}


async def cancel(context: PageRequest) -> Response:
    """Cancel a job run after a confirmation."""
    back = f"{PREFIX}/spark-job/{path_id(context, 'application')}/{path_id(context, 'run')}"
    if context.field("sure") != "yes":
        run = (await call_api(context, "GET", _run_path(context)))["jobRun"]
        title = f"Cancel job {run.get('name') or run['jobRunId']}?"
        warning = "Its servers and unfinished uploads are deleted. Completed objects remain."
        return await confirm(context, title, warning, "Cancel job", back)
    await call_api(context, "DELETE", _run_path(context))
    return login.redirect(back)

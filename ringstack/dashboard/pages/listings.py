"""Listings of a project's resources, in one form for all APIs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlencode

from core.errors import NotFound, Refused
from ringstack.dashboard.pages.admin import bare_metal
from ringstack.dashboard.pages.balancer.certificates import list_certificates
from ringstack.dashboard.pages.data import spark_jobs
from ringstack.dashboard.pages.identity.client import identity_client, is_forbidden
from ringstack.dashboard.pages.messaging.client import call_sns, call_sqs, name_in
from ringstack.dashboard.request_context import PageRequest, raise_for_status

Resource = dict[str, Any]
Listing = Callable[[PageRequest, dict[str, str]], Awaitable[list[Resource]]]
"""Returns resources for a query of `limit` and the API's filters. Raises RingstackError."""

VERSION_HEADERS = {
    "compute": {"OpenStack-API-Version": "compute 2.79"},
    "volume": {"OpenStack-API-Version": "volume 3.60"},
    "baremetal": bare_metal.VERSION,
}


def rest(path: str, collection: str) -> Listing:
    """Return the listing of an OpenStack collection.

    Args:
        path: The API path and query, in which `{project}` is the project's ID.
        collection: The key of the list in the response, or "" if the response is the list.
    """
    api = path.split("/")[1]

    async def listing(context: PageRequest, query: dict[str, str]) -> list[Resource]:
        target = path.format(project=context.session.project_id)
        target += f"{'&' if '?' in path else '?'}{urlencode(query)}"
        reply = await context.call_api("GET", target, headers=VERSION_HEADERS.get(api))
        body = raise_for_status(f"The {api} service", reply).body
        return list(body[collection] if collection else body)

    return listing


def identity(collection: str) -> Listing:
    """Return the listing of an Identity collection, which is empty for most users."""

    async def listing(context: PageRequest, query: dict[str, str]) -> list[Resource]:
        try:
            client = await identity_client(context)
            body = await client.request("GET", f"/{collection}?{urlencode(query)}")
        except Refused as error:
            if is_forbidden(error):
                return []
            raise
        return list(body[collection])

    return listing


async def buckets(context: PageRequest, query: dict[str, str]) -> list[Resource]:
    """Return the project's buckets."""
    return (await context.objects("GET", query={"format": "json", **query})).body or []


async def certificates(context: PageRequest, query: dict[str, str]) -> list[Resource]:
    """Return the certificates of the certificates page."""
    return (await list_certificates(context))[: int(query["limit"])]


async def machines(context: PageRequest, query: dict[str, str]) -> list[Resource]:
    """Return the bare-metal nodes to an administrator. Other users have no page for them."""
    nodes = rest("/baremetal/v1/nodes?fields=uuid,name,provision_state,last_error,fault", "nodes")
    return await nodes(context, query) if context.session.is_admin else []


async def queues(context: PageRequest, query: dict[str, str]) -> list[Resource]:
    """Return the project's queues. This starts the queue daemon."""
    prefix = query.get("QueueNamePrefix", "")
    page = await call_sqs(
        context, "ListQueues", MaxResults=int(query["limit"]), QueueNamePrefix=prefix
    )
    return [{"name": name_in(url)} for url in page.get("QueueUrls", [])]


async def topics(context: PageRequest, query: dict[str, str]) -> list[Resource]:
    """Return the project's topics. This starts the queue daemon."""
    arns: list[str] = []
    token = ""
    while True:
        page = await call_sns(context, "ListTopics", {"NextToken": token})
        members = (member for parent in page.find_all("Topics") for member in parent.children)
        arns += (member.text_at("TopicArn") for member in members)
        token = page.text_at("NextToken")
        if not token or len(arns) >= int(query["limit"]):
            return [{"name": name_in(arn)} for arn in arns]


async def job_runs(context: PageRequest, query: dict[str, str]) -> list[Resource]:
    """Return the newest runs of each Spark application. `is_latest` marks its last run."""
    page_size = f"?maxResults={spark_jobs.PAGE_SIZE}"

    async def runs_of(application: Resource) -> list[Resource]:
        path = f"/{application['id']}/jobruns{page_size}"
        try:
            runs = (await spark_jobs.call_api(context, "GET", path))["jobRuns"]
        except NotFound:  # The application was deleted after the listing.
            return []
        latest = max(runs, key=lambda run: run["createdAt"], default=None)
        return [{**run, "is_latest": run is latest} for run in runs]

    applications = (await spark_jobs.call_api(context, "GET", page_size))["applications"]
    runs = [run for group in await asyncio.gather(*map(runs_of, applications)) for run in group]
    return sorted(runs, key=lambda run: not run["is_latest"])[: int(query["limit"])]

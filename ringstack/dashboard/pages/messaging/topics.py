"""The list of SNS topics with their subscriptions."""

from __future__ import annotations

import asyncio

from core.errors import NotFound
from core.http.message import Response
from ringstack.dashboard.pages.messaging.client import call_sns
from ringstack.dashboard.pages.storage.s3_client import Element
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest

SUBSCRIPTION_FIELDS = ("SubscriptionArn", "Protocol", "Endpoint")


async def topics(context: PageRequest) -> Response:
    """Render one page of the project's topics, each with the first page of its subscriptions."""
    listing = await call_sns(context, "ListTopics", {"NextToken": context.query.get("after", "")})
    arns = [member.text_at("TopicArn") for member in _members(listing, "Topics")]
    rows = await asyncio.gather(*(_row(context, arn) for arn in arns))
    more = listing.text_at("NextToken")
    return await show(context, "topics.html", rows=[row for row in rows if row], more=more)


def _members(result: Element, name: str) -> list[Element]:
    return [member for parent in result.find_all(name) for member in parent.children]


async def _row(context: PageRequest, arn: str) -> dict[str, object] | None:
    try:
        listing = await call_sns(context, "ListSubscriptionsByTopic", {"TopicArn": arn})
    except NotFound:  # The topic was deleted after the listing.
        return None
    subscriptions = [
        {name: member.text_at(name) for name in SUBSCRIPTION_FIELDS}
        for member in _members(listing, "Subscriptions")
    ]
    has_more = bool(listing.text_at("NextToken"))
    return {"arn": arn, "subscriptions": subscriptions, "has_more": has_more}

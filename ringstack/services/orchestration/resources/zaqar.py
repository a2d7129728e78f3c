"""`OS::Zaqar::*` resource types: queues, subscriptions and signed URLs.

Queues are outside SQL, so all changes happen in the idempotent polling methods. A stack never
changes or deletes a queue or subscription that already existed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, ClassVar
from urllib.parse import quote, urlencode

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.orchestration.db.stacks import ADOPT
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.messaging import OWNER_KEY, ZAQAR, queue_path
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.queue_resource import (
    QueueResource,
    SubscriptionResource,
    is_left_by_failed_creation,
    record_dropped,
    unique_name,
)
from ringstack.services.orchestration.template.environment import QUEUE_NAME

SUBSCRIBER_TYPES = ("http", "https", "mailto", "trust+http", "trust+https")
NEVER_EXPIRES_S = 220_367_260_800  # Heat's default.
URL_TTL_S_MAX = 365 * 86_400  # Zaqar rejects a URL that lasts much longer.
PAGE_SIZE = 20
SIGNED_URL = "OS::Zaqar::SignedQueueURL"


async def _call(context: ResourceContext, method: str, path: str, body: Any = None) -> Any:
    return await context.service.messaging.zaqar(context.stack, method, path, body)


class Queue(QueueResource):
    """OS::Zaqar::Queue: a queue whose physical ID is its name."""

    properties: ClassVar = {
        "name": Property(change=REPLACE),
        "metadata": Property("map", change=IN_PLACE),
    }
    attributes: ClassVar = {"href": "The URL of the queue.", "queue_id": "The name of the queue."}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the name and the metadata keys."""
        validated = super().validate_properties(values, location)
        name, metadata = validated["name"], validated["metadata"]
        if name and isinstance(name, str) and not QUEUE_NAME.fullmatch(name):
            text = "a queue name must consist of 1 to 64 letters, digits, dots, _ and -"
            raise TemplateFault(text, f"{location}.name")
        if isinstance(metadata, dict) and OWNER_KEY in metadata:
            raise TemplateFault(f"the key {OWNER_KEY} is reserved", f"{location}.metadata")
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Return the queue's name. `check_create_complete` creates the queue."""
        context.data["mark"] = context.row["id"]
        return str(context.properties["name"] or unique_name(context))

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Record the metadata keys that `check_create_complete` must remove."""
        del changed
        record_dropped(context, "metadata", lambda values: values.get("metadata") or ())

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Create or update the queue. Raises Refused if it belongs to another owner."""
        path, mark = queue_path(context.id), context.data.get("mark")
        desired = {**(context.properties["metadata"] or {}), OWNER_KEY: mark}
        if context.row["action"] != ADOPT:
            await _call(context, "PUT", path, desired)  # An existing queue does not change.
        current = await self._metadata(context)
        if await is_left_by_failed_creation(context, current.get(OWNER_KEY)):
            await _call(context, "DELETE", path)
            return False
        # An event sink of this stack may have created the queue, with the stack's ID as its mark.
        if mark is None or current.get(OWNER_KEY) not in (mark, context.stack["id"]):
            raise Refused("Exists", f"queue {context.id} already exists")
        patch: list[JsonObject] = [
            {"op": "remove", "path": _pointer(key)}
            for key in context.data.get("dropped_metadata", ())
            if key in current
        ]
        patch += [
            {"op": "add", "path": _pointer(key), "value": value}
            for key, value in desired.items()
            if key not in current or current[key] != value
        ]
        if patch:
            await _call(context, "PATCH", path, patch)
        return True

    async def _metadata(self, context: ResourceContext) -> JsonObject:
        """Return the queue's metadata. Raises NotFound."""
        metadata: JsonObject = await _call(context, "GET", queue_path(context.id))
        # Zaqar returns default metadata for a missing queue, so only a listing proves existence.
        query = {"name": context.id, "limit": str(PAGE_SIZE)}
        while OWNER_KEY not in metadata:
            page = (await _call(context, "GET", f"?{urlencode(query)}"))["queues"]
            if any(queue["name"] == context.id for queue in page):
                break
            if len(page) < PAGE_SIZE:
                raise NotFound("NotFound", f"there is no queue {context.id}")
            query["marker"] = page[-1]["name"]
        return metadata

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Return the current values of the template's metadata keys. Raises NotFound."""
        current, keys = await self._metadata(context), context.properties["metadata"]
        return {"metadata": {key: current[key] for key in keys if key in current}} if keys else {}

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the queue with its messages, if this resource created it."""
        mark = (await _call(context, "GET", queue_path(context.id))).get(OWNER_KEY)
        if context.id == unique_name(context) or (mark and mark == context.data.get("mark")):
            await _call(context, "DELETE", queue_path(context.id))
        return True

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        href = f"{context.service.messaging.api_url}{ZAQAR}/queues{queue_path(context.id)}"
        return {"href": href, "queue_id": context.id}


def _pointer(key: str) -> str:
    return "/metadata/" + key.replace("~", "~0").replace("/", "~1")


class Subscription(SubscriptionResource):
    """OS::Zaqar::Subscription: the delivery of a queue's messages to a URL."""

    properties: ClassVar = {
        "queue_name": Property(required=True, change=REPLACE),
        "subscriber": Property(required=True, change=IN_PLACE),
        "ttl": Property("integer", default=NEVER_EXPIRES_S, minimum=60, change=IN_PLACE),
        "options": Property("map", change=IN_PLACE),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the subscriber's URL scheme."""
        validated = super().validate_properties(values, location)
        subscriber = validated["subscriber"]
        if isinstance(subscriber, str) and subscriber.partition(":")[0] not in SUBSCRIBER_TYPES:
            text = f"The subscriber type of must be one of: {', '.join(SUBSCRIBER_TYPES)}."
            raise TemplateFault(text, f"{location}.subscriber")
        return validated

    def _path(self, context: ResourceContext, subscription_id: str = "") -> str:
        path = f"{queue_path(context.properties['queue_name'])}/subscriptions"
        return f"{path}/{quote(subscription_id, safe='')}" if subscription_id else path

    def _body(self, context: ResourceContext) -> JsonObject:
        values = context.properties
        options = values["options"] or {}
        return {"subscriber": values["subscriber"], "ttl": values["ttl"], "options": options}

    async def find(self, context: ResourceContext) -> str | None:
        query = {"limit": str(PAGE_SIZE)}
        while True:
            response = await _call(context, "GET", f"{self._path(context)}?{urlencode(query)}")
            page = response["subscriptions"]
            for subscription in page:
                if subscription["subscriber"] == context.properties["subscriber"]:
                    return str(subscription["id"])
            if len(page) < PAGE_SIZE:
                return None
            query["marker"] = page[-1]["id"]

    async def subscribe(self, context: ResourceContext) -> str:
        response = await _call(context, "POST", self._path(context), self._body(context))
        return str(response["subscription_id"])

    async def apply_update(self, context: ResourceContext) -> None:
        await _call(context, "PATCH", self._path(context, context.id), self._body(context))

    async def unsubscribe(self, context: ResourceContext, subscription_id: str) -> None:
        with contextlib.suppress(NotFound):
            await _call(context, "DELETE", self._path(context, subscription_id))

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        live = await _call(context, "GET", self._path(context, context.id))
        options = live["options"] or (None if context.properties["options"] is None else {})
        return {"subscriber": live["subscriber"], "options": options}


class SignedQueueUrl(ResourceType):
    """OS::Zaqar::SignedQueueURL: a signature that grants access to a queue until it expires."""

    properties: ClassVar = {
        "queue": Property(required=True, change=REPLACE),
        "paths": Property("list", change=REPLACE),
        "ttl": Property("integer", minimum=1, maximum=URL_TTL_S_MAX, change=REPLACE),
        "methods": Property(
            "list", allowed=("GET", "DELETE", "PATCH", "POST", "PUT"), change=REPLACE
        ),
    }
    attributes: ClassVar = {
        "signature": "The signature of the URL.",
        "expires": "The expiry time of the URL.",
        "paths": "The allowed paths.",
        "methods": "The allowed HTTP methods.",
        "project": "The ID of the queue's project.",
        "query_str": "The query string of a `zaqar://` alarm action.",
    }

    async def prepare_create(self, context: ResourceContext) -> None:
        """Request the signature. Readers do not see the value under `key` in the resource data."""
        values = context.properties
        body = {name: values[name] for name in ("paths", "methods") if values[name]}
        if values["ttl"]:
            expires = datetime.fromtimestamp(context.service.now_us() / 1e6 + values["ttl"], UTC)
            body["expires"] = expires.strftime("%Y-%m-%dT%H:%M:%S")
        grant = await _call(context, "POST", f"{queue_path(values['queue'])}/share", body)
        context.data |= {"key": grant.pop("signature"), "grant": grant}

    async def adopt(self, context: ResourceContext) -> str:
        """Adopt the signature in the resource data. Raises NotFound if there is none."""
        if not isinstance(context.data.get("key"), str) or "grant" not in context.data:
            raise NotFound("NotFound", "the resource data has no signature")
        return context.id

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        grant = {"signature": context.data["key"], **context.data["grant"]}
        query = {
            "signature": grant["signature"],
            "expires": grant["expires"],
            "paths": ",".join(grant["paths"]),
            "methods": ",".join(grant["methods"]),
            "project_id": grant["project"],
            "queue_name": context.properties["queue"],
        }
        return {**grant, "query_str": urlencode(query)}


RESOURCE_TYPES: Mapping[str, ResourceType] = {
    "OS::Zaqar::Queue": Queue(),
    SIGNED_URL: SignedQueueUrl(),
    "OS::Zaqar::Subscription": Subscription(),
}

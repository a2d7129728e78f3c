"""The `/metadata` and `/metadata/{key}` operations of servers, images, volumes and snapshots."""

from __future__ import annotations

import abc
from collections.abc import Callable
from typing import Any, NamedTuple

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.json_types import JsonObject

Items = dict[str, str]
Edit = Callable[[Items], Items]


class MetadataRules(NamedTuple):
    """The policy rule of each metadata operation."""

    list: str
    show: str
    add: str
    replace: str
    set: str
    remove: str


class MetadataHandlers(abc.ABC):
    """Handlers for the metadata of one resource type. A subclass authorizes and stores."""

    all_body: Any  # The type of a body with the key `metadata`.
    item_body: Any  # The type of a body with the key `meta`.
    missing_message = "Metadata item was not found"  # May contain `{key}`.
    remove_status = 204

    @abc.abstractmethod
    async def read(self, call: ApiRequest) -> Items:
        """Authorize the request and return the resource's metadata."""

    @abc.abstractmethod
    async def change(self, call: ApiRequest, edit: Edit) -> Items:
        """Authorize the request, then store and return `edit(current metadata)`."""

    def metadata_routes(self, resource_path: str, rules: MetadataRules) -> list[Route]:
        """Return the six routes below a resource's path."""
        path, item_path = f"{resource_path}/metadata", f"{resource_path}/metadata/{{key}}"
        return [
            Route("GET", path, rules.list, self._list),
            Route("POST", path, rules.add, self._add, 200, self.all_body),
            Route("PUT", path, rules.replace, self._replace, 200, self.all_body),
            Route("GET", item_path, rules.show, self._show),
            Route("PUT", item_path, rules.set, self._set, 200, self.item_body),
            Route("DELETE", item_path, rules.remove, self._remove, self.remove_status),
        ]

    async def _list(self, call: ApiRequest) -> JsonObject:
        return {"metadata": await self.read(call)}

    async def _add(self, call: ApiRequest) -> JsonObject:
        added = call.body_as(self.all_body)["metadata"]
        return {"metadata": await self.change(call, lambda items: items | added)}

    async def _replace(self, call: ApiRequest) -> JsonObject:
        replacement = call.body_as(self.all_body)["metadata"]
        return {"metadata": await self.change(call, lambda _: replacement)}

    async def _show(self, call: ApiRequest) -> JsonObject:
        items = await self.read(call)
        key = self._existing_key(call, items)
        return {"meta": {key: items[key]}}

    async def _set(self, call: ApiRequest) -> JsonObject:
        item = call.body_as(self.item_body)["meta"]
        if list(item) != [call.variables["key"]]:
            raise bad_request("Request body and URI mismatch")
        await self.change(call, lambda items: items | item)
        return {"meta": item}

    async def _remove(self, call: ApiRequest) -> None:
        def without_key(items: Items) -> Items:
            key = self._existing_key(call, items)
            return {name: value for name, value in items.items() if name != key}

        await self.change(call, without_key)

    def _existing_key(self, call: ApiRequest, items: Items) -> str:
        key = call.variables["key"]
        if key not in items:
            raise Fault(404, self.missing_message.format(key=key[:80]))
        return key

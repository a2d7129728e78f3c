"""The base class of the Identity API's handlers, and the routes that most resources have."""

from __future__ import annotations

from typing import Protocol

from authd.service import Service
from core.api.call import ApiRequest
from core.api.route import Route
from core.json_types import JsonObject
from core.service.base import Component


class Resource(Component[Service]):
    """The base of each class that handles the operations on one resource type."""

    def routes(self) -> list[Route]:
        raise NotImplementedError


class _CrudHandlers(Protocol):
    async def list(self, call: ApiRequest) -> JsonObject: ...
    async def create(self, call: ApiRequest) -> JsonObject: ...
    async def show(self, call: ApiRequest) -> JsonObject: ...
    async def update(self, call: ApiRequest) -> JsonObject: ...
    async def delete(self, call: ApiRequest) -> None: ...


def crud_routes(
    handlers: _CrudHandlers, path: str, noun: str, create_body: type, update_body: type
) -> list[Route]:
    """Return the list, create, show, update and delete routes of the collection at `path`.

    For `/v3/users` and the noun `user`, an item's path is `/v3/users/{user_id}`. The policy rules
    are `identity:list_users`, `identity:create_user`, `identity:get_user` and so on.
    """
    item_path, plural = f"{path}/{{{noun}_id}}", path.rpartition("/")[2]
    return [
        Route("GET", path, f"identity:list_{plural}", handlers.list),
        Route("POST", path, f"identity:create_{noun}", handlers.create, 201, create_body),
        Route("GET", item_path, f"identity:get_{noun}", handlers.show),
        Route("PATCH", item_path, f"identity:update_{noun}", handlers.update, 200, update_body),
        Route("DELETE", item_path, f"identity:delete_{noun}", handlers.delete, 204),
    ]

"""Base class for resource types that map to one REST resource of another service."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, ClassVar
from urllib.parse import quote

from core.errors import Conflict, NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.orchestration.db.stacks import CHECK
from ringstack.services.orchestration.resources.base import IN_PLACE, ResourceContext, ResourceType


def service_attributes(*names: str) -> dict[str, str]:
    """Declare attributes that have the same names as in the backing service."""
    return dict.fromkeys(names, "as reported by the backing service")


class RestResource(ResourceType):
    """Resource type backed by a REST collection.

    Attributes:
        path: URL path of the collection.
        singular: Key that wraps request and response bodies.
        names: API field names of the properties that are named differently.
        busy_statuses: Statuses that mean an operation is in progress.
        failed_statuses: Statuses that mean an operation has failed.
    """

    path: ClassVar[str]
    singular: ClassVar[str]
    names: ClassVar[Mapping[str, str]] = {}
    # Properties that are not sent as body fields.
    omitted_properties: ClassVar[frozenset[str]] = frozenset()
    busy_statuses: ClassVar[frozenset[str]] = frozenset()
    failed_statuses: ClassVar[frozenset[str]] = frozenset()
    # Statuses in which the resource cannot be deleted yet.
    undeletable: ClassVar[frozenset[str]] = frozenset()
    update_method: ClassVar[str] = "PUT"
    # `remove` takes effect immediately, and `show` would still find the object that it changed.
    removes_immediately: ClassVar[bool] = False
    # Lowest API microversion that supports all of the properties.
    microversion: ClassVar[str] = ""
    # Heat attribute name -> API field name, where they differ.
    attribute_fields: ClassVar[Mapping[str, str]] = {}

    async def request(
        self, context: ResourceContext, method: str, target: str, body: Any = None
    ) -> Any:
        """Call the backing service with the required rights and microversion."""
        return await context.request(
            method, target, body, version=self.microversion, as_admin=self.admin_only
        )

    async def set_extra_specs(
        self, context: ResourceContext, path: str, specs: Mapping[str, Any]
    ) -> None:
        """Replace the extra specs at `path` with `specs`, converted to strings."""
        existing = (await self.request(context, "GET", path))["extra_specs"]
        for name in existing.keys() - specs.keys():
            await self.request(context, "DELETE", f"{path}/{quote(name, safe='')}")
        if specs:
            body = {"extra_specs": {name: str(value) for name, value in specs.items()}}
            await self.request(context, "POST", path, body)

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Convert properties to request body fields."""
        del context
        return {
            self.names.get(name, name): value
            for name, value in properties.items()
            if value is not None and name not in self.omitted_properties
        }

    async def create(self, context: ResourceContext) -> str:
        """Create the resource with a POST and return its ID."""
        body = await self.request_body(context, context.properties)
        if "name" in self.properties:
            body.setdefault("name", context.generated_name())
        response = await self.request(context, "POST", self.path, {self.singular: body})
        return str(response[self.singular]["id"])

    async def adopt(self, context: ResourceContext) -> str:
        """Adopt the resource if the stack's project can see it and it is healthy."""
        await self.check_health(context)
        return context.id

    async def show(self, context: ResourceContext) -> dict[str, Any]:
        """Fetch the resource from its service. Raises NotFound."""
        document: dict[str, Any] = (
            await self.request(context, "GET", f"{self.path}/{context.id}")
        )[self.singular]
        return document

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the status is not busy. Raises Refused for a failed status."""
        if not self.busy_statuses:
            return True
        current = await self.show(context)
        if current["status"] in self.failed_statuses:
            raise Refused("Failed", self.failure_reason(current))
        return current["status"] not in self.busy_statuses

    def failure_reason(self, current: Mapping[str, Any]) -> str:
        """Return the service's failure message, or else describe the status."""
        fault = current.get("fault") or {}
        return str(fault.get("message") or f"the resource is in status {current['status']}")

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Return current values of the scalar, updatable properties that the template sets."""
        current, live_values = await self.show(context), dict[str, Any]()
        for name, schema in self.properties.items():
            live_value = current.get(self.names.get(name, name))
            is_plain = schema.change == IN_PLACE and isinstance(live_value, (str, int, bool))
            if is_plain and context.properties.get(name) is not None:
                live_values[name] = live_value
        return live_values

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Send the changed properties to the service."""
        if body := await self.request_body(context, changed):
            await self.request(
                context, self.update_method, f"{self.path}/{context.id}", {self.singular: body}
            )

    async def remove(self, context: ResourceContext) -> None:
        """Delete the resource. Raises Conflict while another operation is in progress."""
        if (
            self.undeletable
            and (status := (await self.show(context))["status"]) in self.undeletable
        ):
            raise Conflict("Busy", f"the resource is in status {status}")
        await self.request(context, "DELETE", f"{self.path}/{context.id}")

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Return True once the service no longer finds the resource."""
        if self.removes_immediately:
            return True
        try:
            await self.show(context)
        except NotFound:
            return True
        return False

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Verify on a check action that the resource exists and has not failed."""
        if action == CHECK:
            await self.check_health(context)

    async def check_health(self, context: ResourceContext) -> None:
        """Raise Refused if the resource is missing or has failed."""
        current = await self.show(context)
        if self.failed_statuses and current["status"] in self.failed_statuses:
            raise Refused("Failed", self.failure_reason(current))

    def preview_attributes(
        self, current_attributes: JsonObject, after: Mapping[str, Any], changed: Collection[str]
    ) -> JsonObject:
        """Mark changed attributes as unknown under both their API and Heat names."""
        names = {self.names.get(name, name) for name in changed}
        names |= {name for name, field_name in self.attribute_fields.items() if field_name in names}
        predicted_show = super().preview_attributes(
            current_attributes.get("show", {}), after, names
        )
        return {
            **super().preview_attributes(current_attributes, after, names),
            "show": predicted_show,
        }

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the service's fields as attributes, with all of them under `show`."""
        current = await self.show(context)
        renamed = {
            name: current.get(field_name) for name, field_name in self.attribute_fields.items()
        }
        return {**current, **renamed, "show": current}


class Link(RestResource):
    """Base class for types that only connect two objects. Subclasses override `check_health`."""

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Return no properties, or raise NotFound if the connection is missing."""
        await self.check_health(context)
        return {}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return no attributes."""
        del context
        return {}

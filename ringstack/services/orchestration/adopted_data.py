"""Validation of the `resource_data` that a client supplies when it adopts resources.

Resource types trust their stored data, but an export is ordinary input that a client can edit.
Adoption therefore copies only the keys of `AdoptedData`, after checking their types and sizes. All
other keys are Heat's own, or describe an operation of the former stack, and are dropped.

A resource type that needs a new key after an adoption must add that key here.
"""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

import msgspec

from core.json_types import JsonObject
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.hot import section

CREDENTIAL_CHARS_MIN, CREDENTIAL_CHARS_MAX = 16, 1024
ITEMS_MAX = 10_000

Name = Annotated[str, msgspec.Meta(max_length=2048)]
Names = Annotated[list[Name], msgspec.Meta(max_length=ITEMS_MAX)]
Items = Annotated[list[Any], msgspec.Meta(max_length=ITEMS_MAX)]
Number = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] | Annotated[float, msgspec.Meta(ge=0)]
Credential = Annotated[
    str, msgspec.Meta(pattern=rf"\A[!-)+-~]{{{CREDENTIAL_CHARS_MIN},{CREDENTIAL_CHARS_MAX}}}\Z")
]


class AdoptedData(TypedDict, total=False):
    """The keys that outlive an operation, for all resource types."""

    # Credentials, which responses to readers must mask.
    key: Credential
    secret: Annotated[str, msgspec.Meta(pattern=r"\Arsw1\.[A-Za-z0-9_=-]{16,256}\Z")]
    grant: dict[str, Name | Names | int | None]
    # Generated values.
    value: str
    text: str
    public_key: str
    private_key: str
    # Ownership of queues, topics, containers and policies.
    mark: Name
    account: Name
    has_queue: bool
    had_policy: bool
    is_applied: bool
    never_applied: bool
    never_created: bool
    recorded: bool
    # Related resources.
    address: Name
    addresses: Names
    floating_ip: Name
    leg: dict[Name, Name]
    network: Name
    parent_id: Name
    port: Name
    ports: Names
    route: JsonObject | None
    router: Name | None
    routes: Annotated[list[JsonObject], msgspec.Meta(max_length=ITEMS_MAX)]
    links: Names
    hosts: Names
    metadata: Names
    projects: Names
    # Properties as they were resolved or applied.
    launch_data: JsonObject
    resolved: JsonObject
    uuids: dict[Name, Name]
    in_effect: dict[Name, Name | None]
    dropped: Names
    dropped_attributes: Items
    dropped_endpoints: Items
    dropped_metadata: Items
    dropped_settings: Items
    dropped_tags: Items
    dropped_targets: Items
    until_us: Number
    # Groups.
    size: Number
    gone: Names
    scaled_us: Number


def adoptable_data(resource: JsonObject, name: str) -> JsonObject:
    """Return the part of a resource's `resource_data` that a stack adopts.

    Raises:
        TemplateFault: A value has the wrong type or size.
    """
    path = f"{name}.resource_data"
    try:
        return dict(msgspec.convert(section(resource.get("resource_data"), path), AdoptedData))
    except msgspec.ValidationError as error:
        raise TemplateFault(f"the adopted data is invalid: {error}", path) from None


def check_resources(resources: JsonObject) -> None:
    """Raise TemplateFault unless the data of all resources, at any depth, can be adopted."""
    for name, resource in resources.items():
        adoptable_data(section(resource, name), name)
        check_resources(section(section(resource, name).get("resources"), f"{name}.resources"))

"""The project's resources, as options for parameters that have a `custom_constraint`."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, NamedTuple

from ringstack.dashboard.pages.compute.stack_parameters import Choice, Parameter
from ringstack.dashboard.request_context import PageRequest

CHOICES_MAX = 200  # For a longer list, the field accepts a name or an ID as text.


class Listing(NamedTuple):
    """An API list: its service type, path and response key, and the field that is the value."""

    service: str
    path: str
    key: str
    value_field: str = "id"


def _network_listing(key: str) -> Listing:
    return Listing("network", f"/network/v2.0/{key.replace('_', '-')}?", key)


def _volume_listing(key: str) -> Listing:
    return Listing("block-storage", f"/volume/v3/{{project}}/{key}?", key)


LISTINGS = {
    "glance.image": Listing("image", "/image/v2/images?status=active&", "images"),
    "nova.flavor": Listing("compute", "/compute/v2.1/flavors/detail?", "flavors", "name"),
    "nova.keypair": Listing("compute", "/compute/v2.1/os-keypairs?", "keypairs", "name"),
    "nova.server": Listing("compute", "/compute/v2.1/servers?", "servers"),
    "nova.network": _network_listing("networks"),
    "neutron.network": _network_listing("networks"),
    "neutron.subnet": _network_listing("subnets"),
    "neutron.router": _network_listing("routers"),
    "neutron.security_group": _network_listing("security_groups"),
    "cinder.volume": _volume_listing("volumes"),
    "cinder.snapshot": _volume_listing("snapshots"),
    "cinder.backup": _volume_listing("backups"),
    "cinder.vtype": Listing("block-storage", "/volume/v3/{project}/types?", "volume_types", "name"),
}


async def add_resource_choices(context: PageRequest, parameters: Sequence[Parameter]) -> None:
    """Set the choices of the parameters that name a resource, with one API call for each type."""
    constrained = [
        (parameter, LISTINGS[constraint])
        for parameter in parameters
        if (constraint := str(parameter.schema.get("CustomConstraint"))) in LISTINGS
        and parameter.choices is None
        and not parameter.is_hidden
    ]
    listings = list(dict.fromkeys(listing for _, listing in constrained))
    choices = await asyncio.gather(*(_list_choices(context, listing) for listing in listings))
    for parameter, listing in constrained:
        parameter.choices = choices[listings.index(listing)]


async def _list_choices(context: PageRequest, listing: Listing) -> list[Choice] | None:
    """Return the resources of a list, or None if the list is unavailable or too long."""
    if listing.service in context.session.missing_services:
        return None
    project_id = context.session.project_id
    path = listing.path.format(project=project_id)
    reply = await context.call_api("GET", f"{path}limit={CHOICES_MAX}")
    if reply.status != 200 or len(reply.body[listing.key]) >= CHOICES_MAX:
        return None
    resources = [entry.get("keypair", entry) for entry in reply.body[listing.key]]
    return [
        Choice(resource[listing.value_field], _label(resource), _alias(resource, listing))
        for resource in resources
        # An administrator's lists include the network resources of all projects.
        if listing.key == "subnets"
        or resource.get("project_id", project_id) == project_id
        or resource.get("shared")
        or resource.get("router:external")
    ]


def _alias(resource: dict[str, Any], listing: Listing) -> str:
    """Return the resource's name if the option's value is its ID, and its ID otherwise."""
    return str(resource.get("name" if listing.value_field == "id" else "id") or "")


def _label(resource: dict[str, Any]) -> str:
    name = str(resource.get("name") or resource["id"])
    if "vcpus" in resource:
        return f"{name}: {resource['vcpus']} vCPU, {resource['ram']} MB, disk {resource['disk']} GB"
    if "cidr" in resource:
        return f"{name} ({resource['cidr']})"
    return f"{name} (external)" if resource.get("router:external") else name

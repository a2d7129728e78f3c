"""What needs what in a stack: from names in properties, from `depends_on`, and from what networks are like. Pure."""

from __future__ import annotations

import graphlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

from stackd.fault import TemplateFault
from stackd.template.hot import Definition, nearest


def needs_of(
    resources: Mapping[str, Definition], names_in: Callable[[Any], Iterator[str]]
) -> dict[str, set[str]]:
    """Which of these resources each one needs first, by the names in its values.

    Raises TemplateFault for names that are none, and for circles, which it names.
    """
    found: dict[str, set[str]] = {}
    for name, one in resources.items():
        named = set(names_in([one.properties, one.metadata]))
        for other in sorted(one for one in named if one not in resources):
            text = f'the specified reference "{other}" (in {name}) is incorrect{nearest(other, resources)}'
            raise TemplateFault(text, f"resources.{name}", kind="InvalidTemplateReference")
        found[name] = named | (set(one.depends_on) & resources.keys())
    try:
        graphlib.TopologicalSorter(found).prepare()
    except graphlib.CycleError as error:
        circle = " -> ".join(reversed(error.args[1]))
        raise TemplateFault(
            f"Circular Dependency Found: {circle}", kind="CircularDependencyException"
        ) from None
    return found


ON_NETWORKS = {"Port", "FloatingIP", "Router", "RouterGateway"}  # which have an address there
OUTWARD = {"RouterInterface", "RouterGateway", "Router"}  # that make ways between networks
ALONG = {
    "FloatingIP",
    "FloatingIPAssociation",
    "FloatingIPPortForward",
    "ExtraRoute",
    "ExtraRouteSet",
}  # which lead over such ways


def implied(
    resources: Mapping[str, Definition], kinds: Mapping[str, str], needs: Mapping[str, set[str]]
) -> dict[str, set[str]]:
    """The same needs with those that templates leave unsaid, as Heat adds them; what would make a circle is left out.

    An address on a network needs that network's subnets, and one that is reached from outside needs the routers on the way. `kinds`: what each
    resource's type stands for.
    """
    found = {name: set(several) for name, several in needs.items()}
    bits = {name: 1 << number for number, name in enumerate(found)}
    below = dict.fromkeys(found, 0)  # all that each one needs, also by way of others, as bits
    for name in graphlib.TopologicalSorter(found).static_order():
        for other in found[name]:
            below[name] |= bits[other] | below[other]
    subnets: dict[bytes, set[str]] = {}  # by networks
    for name, one in resources.items():
        if kinds[name] == "OS::Neutron::Subnet":
            for network in _networks(one.properties):
                subnets.setdefault(network, set()).add(name)
    outward = {name for name in resources if kinds[name].removeprefix("OS::Neutron::") in OUTWARD}
    for name, one in resources.items():
        service, _, noun = kinds[name].removeprefix("OS::").partition("::")
        wanted = set[str]()
        if noun in ON_NETWORKS or kinds[name] == "OS::Nova::Server":
            wanted = wanted.union(
                *(subnets.get(network, ()) for network in _networks(one.properties))
            )
        if noun in ALONG and service in {"Neutron", "Nova"}:
            wanted |= outward
        own, more = bits[name], 0
        for other in wanted - found[name] - {name}:
            if not below[other] & own:
                found[name].add(other)
                more |= bits[other] | below[other]
        if more:
            below = {
                one: held | more if held & own or one == name else held
                for one, held in below.items()
            }
    return found


def _networks(properties: Mapping[str, Any]) -> list[bytes]:
    """Networks as properties name them, functions and all."""
    several = properties.get("networks")
    places = [properties, properties.get("external_gateway_info")]
    places += several if isinstance(several, list) else []
    keys = ("network", "network_id", "uuid", "floating_network", "floating_network_id")
    return [
        msgspec.json.encode(place[key], order="deterministic")
        for place in places
        if isinstance(place, dict)
        for key in keys
        if place.get(key) is not None
    ]

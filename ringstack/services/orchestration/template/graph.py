"""Dependency graph of a stack's resources. Pure.

Dependencies come from references in properties, from `depends_on` and from network topology.
"""

from __future__ import annotations

import graphlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.hot import ResourceDefinition, did_you_mean


def explicit_dependencies(
    resources: Mapping[str, ResourceDefinition], names_in: Callable[[Any], Iterator[str]]
) -> dict[str, set[str]]:
    """Return the explicit dependencies of each resource.

    Raises:
        TemplateFault: A reference is undefined, or there is a cycle, which the message lists.
    """
    dependencies: dict[str, set[str]] = {}
    for name, resource in resources.items():
        referenced = set(
            names_in([resource.properties, resource.metadata, resource.creation_policy])
        )
        for other in sorted(reference for reference in referenced if reference not in resources):
            text = (
                f'the specified reference "{other}" (in {name}) is '
                f"incorrect{did_you_mean(other, resources)}"
            )
            raise TemplateFault(text, f"resources.{name}", kind="InvalidTemplateReference")
        dependencies[name] = referenced | (set(resource.depends_on) & resources.keys())
    try:
        graphlib.TopologicalSorter(dependencies).prepare()
    except graphlib.CycleError as error:
        cycle = " -> ".join(reversed(error.args[1]))
        raise TemplateFault(
            f"Circular Dependency Found: {cycle}", kind="CircularDependencyException"
        ) from None
    return dependencies


# Types that have an address on a network.
ADDRESSED_TYPES = {"Port", "FloatingIP", "Router", "RouterGateway"}
ROUTING_TYPES = {"RouterInterface", "RouterGateway", "Router"}  # Types that connect networks.
ROUTE_DEPENDENT_TYPES = {
    "FloatingIP",
    "FloatingIPAssociation",
    "FloatingIPPortForward",
    "ExtraRoute",
    "ExtraRouteSet",
}  # Types that rely on those connections.


def with_implicit_dependencies(
    resources: Mapping[str, ResourceDefinition],
    type_names: Mapping[str, str],
    explicit: Mapping[str, set[str]],
) -> dict[str, set[str]]:
    """Return `explicit` plus the implicit dependencies that Heat adds.

    An address on a network depends on that network's subnets. An externally reachable address
    depends on the routers. Dependencies that would create a cycle are omitted. `type_names` maps
    each resource to its resolved type.
    """
    dependencies = {name: set(direct) for name, direct in explicit.items()}
    bits = {name: 1 << number for number, name in enumerate(dependencies)}
    # Transitive dependencies of each resource, as a bit set.
    transitive = dict.fromkeys(dependencies, 0)
    for name in graphlib.TopologicalSorter(dependencies).static_order():
        for other in dependencies[name]:
            transitive[name] |= bits[other] | transitive[other]
    subnets: dict[bytes, set[str]] = {}  # Subnet resources by network.
    for name, resource in resources.items():
        if type_names[name] == "OS::Neutron::Subnet":
            for network in _networks(resource.properties):
                subnets.setdefault(network, set()).add(name)
    routing_resources = {
        name
        for name in resources
        if type_names[name].removeprefix("OS::Neutron::") in ROUTING_TYPES
    }
    gateway_attachments = {
        name for name in resources if type_names[name] == "AWS::EC2::VPCGatewayAttachment"
    }
    for name, resource in resources.items():
        service, _, noun = type_names[name].removeprefix("OS::").partition("::")
        implicit = set[str]()
        if noun in ADDRESSED_TYPES or type_names[name] == "OS::Nova::Server":
            implicit = implicit.union(
                *(subnets.get(network, ()) for network in _networks(resource.properties))
            )
        if noun in ROUTE_DEPENDENT_TYPES and service in {"Neutron", "Nova"}:
            implicit |= routing_resources
        if type_names[name] == "AWS::ElasticLoadBalancingV2::LoadBalancer":
            implicit |= gateway_attachments
        own_bit, added_bits = bits[name], 0
        for other in implicit - dependencies[name] - {name}:
            if not transitive[other] & own_bit:
                dependencies[name].add(other)
                added_bits |= bits[other] | transitive[other]
        if added_bits:
            transitive = {
                dependent: mask | added_bits if mask & own_bit or dependent == name else mask
                for dependent, mask in transitive.items()
            }
    return dependencies


def _networks(properties: Mapping[str, Any]) -> list[bytes]:
    """Return the unresolved network references in `properties`, encoded as JSON."""
    networks = properties.get("networks")
    containers = [properties, properties.get("external_gateway_info")]
    containers += networks if isinstance(networks, list) else []
    keys = ("network", "network_id", "uuid", "floating_network", "floating_network_id")
    return [
        msgspec.json.encode(
            msgspec.to_builtins(container[key], str_keys=True), order="deterministic"
        )
        for container in containers
        if isinstance(container, dict)
        for key in keys
        if container.get(key) is not None
    ]

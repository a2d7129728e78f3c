"""Scheduler filters and weighers, which select a host and record the reasons. Pure.

Each filter checks one host and returns a rejection reason, with numbers, or an empty string. Hosts
that pass are weighed, and ties are broken by name. The reasons are kept to explain a "no valid
host" error.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from computed.tables.server_json import EmbeddedFlavor

VCPU, MEMORY_MB, DISK_GB = "VCPU", "MEMORY_MB", "DISK_GB"
UNITS = {VCPU: "vCPU", MEMORY_MB: "MB of RAM"}
SOFT_POLICY_SIGNS = {"soft-affinity": 1, "soft-anti-affinity": -1}


class Inventory(NamedTuple):
    """A host's capacity and usage of one resource class."""

    total: int
    used: int
    reserved: int = 0
    ratio: float = 1.0
    max_unit: int = 2**31 - 1

    @property
    def free(self) -> int:
        """The amount that can still be claimed."""
        return int((self.total - self.reserved) * self.ratio) - self.used


EMPTY_INVENTORY = Inventory(0, 0)


class HostView(NamedTuple):
    """The scheduler's view of a host."""

    id: str
    name: str
    zone: str
    alive: bool
    enabled: bool
    inventories: Mapping[str, Inventory]
    traits: frozenset[str] = frozenset()
    aggregates: tuple[Mapping[str, str], ...] = ()  # The metadata of each aggregate.
    hypervisor_type: str = ""
    disabled_reason: str = ""


class RequestSpec(NamedTuple):
    """A server's scheduling requirements."""

    resources: Mapping[str, int]
    zone: str = ""
    host: str = ""  # If set, the only acceptable host.
    required: frozenset[str] = frozenset()
    forbidden: frozenset[str] = frozenset()
    aggregate_specs: Mapping[str, str] = {}
    image: Mapping[str, str] = {}
    policy: str = ""
    group_hosts: Mapping[str, int] = {}  # Number of group members per host.
    group_max_per_host: int = 1  # Maximum members of an anti-affinity group per host.
    excluded: frozenset[str] = frozenset()
    same_host: frozenset[str] = frozenset()
    different_host: frozenset[str] = frozenset()
    incompatible: Mapping[str, str] = {}  # For a live migration: rejection reasons by host.


class SchedulingResult(NamedTuple):
    """The selected host, if any, and each host's rejection reason or weight."""

    host: HostView | None
    # Tuples of host, filter name or `weight`, and message.
    reasons: tuple[tuple[str, str, str], ...]

    def summary(self) -> str:
        """Return the reasons as one line for a server's fault message."""
        if not self.reasons:
            return "No valid host was found. No compute hosts are registered."
        details = "; ".join(f"{host}: {reason}" for host, _, reason in self.reasons[:5])
        omitted = len(self.reasons) - 5
        return f"No valid host was found. {details}" + (
            f"; and {omitted} more" if omitted > 0 else ""
        )


Filter = Callable[[HostView, RequestSpec], str]


def is_requested_host(host: HostView, spec: RequestSpec) -> str:
    """Reject every host except the requested one, if a host was requested."""
    return (
        f"it is not the requested host {spec.host}" if spec.host and host.name != spec.host else ""
    )


def is_not_excluded(host: HostView, spec: RequestSpec) -> str:
    """Reject a host that the server must leave."""
    return "the server is being moved off this host" if host.name in spec.excluded else ""


def is_up(host: HostView, spec: RequestSpec) -> str:
    """Reject a host that is disabled or has stopped reporting."""
    del spec
    if not host.enabled:
        return "it is disabled" + (f" ({host.disabled_reason})" if host.disabled_reason else "")
    return "" if host.alive else "it is down"


def is_in_zone(host: HostView, spec: RequestSpec) -> str:
    """Reject a host outside the requested availability zone."""
    if spec.zone and host.zone != spec.zone:
        return f"it is in zone {host.zone}, not {spec.zone}"
    return ""


def custom_classes(spec: RequestSpec) -> list[str]:
    """Return the custom resource classes that a server requests."""
    return [name for name in spec.resources if name.startswith("CUSTOM_")]


def has_capacity(host: HostView, spec: RequestSpec) -> str:
    """Reject a host with too few free vCPUs, memory or units of a custom resource class.

    Disk space is not checked, because disks are in shared storage.
    """
    shortages: list[str] = []
    for name in (*UNITS, *custom_classes(spec)):
        unit = UNITS.get(name, name)
        requested = spec.resources.get(name, 0)
        inventory = host.inventories.get(name, EMPTY_INVENTORY)
        if requested > inventory.max_unit:
            shortages.append(f"{requested} {unit} exceed the host's per-server maximum")
        elif requested > inventory.free:
            shortages.append(f"{unit} short by {requested - inventory.free}")
    return ", ".join(shortages)


def has_traits(host: HostView, spec: RequestSpec) -> str:
    """Reject a host that lacks a required trait or has a forbidden one."""
    missing = sorted(spec.required - host.traits)
    unwanted = sorted(spec.forbidden & host.traits)
    problems = [f"it lacks {', '.join(missing)}"] if missing else []
    return ", ".join(problems + ([f"it has {', '.join(unwanted)}"] if unwanted else []))


def matches_aggregate_specs(host: HostView, spec: RequestSpec) -> str:
    """Reject a host whose aggregates lack metadata that the flavor's extra specs require.

    Each required key must have a matching value in at least one of the host's aggregates.
    """
    for key, expected in spec.aggregate_specs.items():
        values = {
            value.strip()
            for aggregate in host.aggregates
            for value in aggregate.get(key, "").split(",")
            if value
        }
        if not matches(expected, values):
            actual = ", ".join(sorted(values)) or "nothing"
            return f"{key} is {actual}, not {expected}"
    return ""


def matches(expression: str, values: set[str]) -> bool:
    """Return True if `values` contains a value that `expression` accepts.

    The expression is a single value, or alternatives in the form `<or> a <or> b`.
    """
    choices = {choice.strip() for choice in expression.split("<or>") if choice.strip()}
    return bool(choices & values)


def required_hypervisor(spec: RequestSpec) -> str:
    """Return the hypervisor type that the image requires, or an empty string for any."""
    return spec.image.get("img_hv_type", "") or spec.image.get("hypervisor_type", "")


def matches_image_hypervisor(host: HostView, spec: RequestSpec) -> str:
    """Reject a host whose hypervisor type differs from the one the image requires."""
    required_type = required_hypervisor(spec)
    if required_type and required_type.lower() != host.hypervisor_type.lower():
        return f"the image requires {required_type}, but the host runs {host.hypervisor_type}"
    return ""


def satisfies_group_policy(host: HostView, spec: RequestSpec) -> str:
    """Reject a host that violates the server group's affinity or anti-affinity."""
    members_on_host = spec.group_hosts.get(host.name, 0)
    if spec.policy == "affinity" and spec.group_hosts and not members_on_host:
        return f"the server's affinity group is on {', '.join(sorted(spec.group_hosts))}"
    if spec.policy == "anti-affinity" and members_on_host >= spec.group_max_per_host:
        return f"it already runs {members_on_host} of the servers in the anti-affinity group"
    return ""


def satisfies_hints(host: HostView, spec: RequestSpec) -> str:
    """Reject a host that violates the `same_host` or `different_host` hint."""
    if spec.same_host and host.name not in spec.same_host:
        return f"not the same host as {', '.join(sorted(spec.same_host))}"
    if host.name in spec.different_host:
        return "it runs a server named in the different_host hint"
    return ""


def can_receive_guest(host: HostView, spec: RequestSpec) -> str:
    """Reject a host on which a live-migrated guest cannot continue."""
    return spec.incompatible.get(host.name, "")


FILTERS: Mapping[str, Filter] = {
    "host": is_requested_host,
    "excluded": is_not_excluded,
    "up": is_up,
    "zone": is_in_zone,
    "room": has_capacity,
    "traits": has_traits,
    "aggregates": matches_aggregate_specs,
    "image": matches_image_hypervisor,
    "group": satisfies_group_policy,
    "hints": satisfies_hints,
    "migration": can_receive_guest,
}


def applicable_filters(spec: RequestSpec) -> dict[str, Filter]:
    """Return only the filters that could reject a host for this request.

    Most requests need only the liveness and capacity filters.
    """
    not_needed = {
        "host": not spec.host,
        "excluded": not spec.excluded,
        "zone": not spec.zone,
        "traits": not (spec.required or spec.forbidden),
        "aggregates": not spec.aggregate_specs,
        "image": not required_hypervisor(spec),
        "group": not spec.policy,
        "hints": not (spec.same_host or spec.different_host),
        "migration": not spec.incompatible,
    }
    return {name: check for name, check in FILTERS.items() if not not_needed.get(name)}


def weigh_host(host: HostView, spec: RequestSpec) -> float:
    """Return a host's weight, which grows with its fractions of free memory and vCPUs.

    A soft affinity or anti-affinity policy outweighs both.
    """
    score = 0.0
    for name in UNITS:
        inventory = host.inventories.get(name)
        if inventory is not None and inventory.total:
            score += inventory.free / (inventory.total * inventory.ratio)
    sign = SOFT_POLICY_SIGNS.get(spec.policy, 0)
    return score + 10 * sign * spec.group_hosts.get(host.name, 0)


def choose_host(hosts: Sequence[HostView], spec: RequestSpec) -> SchedulingResult:
    """Select the host with the highest weight among those that pass all filters."""
    reasons: list[tuple[str, str, str]] = []
    best: tuple[float, HostView] | None = None
    filters = tuple(applicable_filters(spec).items())
    for host in hosts:
        for name, check in filters:
            reason = check(host, spec)
            if reason:
                reasons.append((host.name, name, reason))
                break
        else:
            score = weigh_host(host, spec)
            reasons.append((host.name, "weight", f"{score:.3f}"))
            if best is None or (-score, host.name) < (-best[0], best[1].name):
                best = (score, host)
    return SchedulingResult(best[1] if best else None, tuple(reasons))


def resources_of(flavor: EmbeddedFlavor, *, local_disk: bool) -> dict[str, int]:
    """Return the resources that a server of a flavor claims, by resource class.

    Extra specs of the form `resources:CLASS` override the amounts.
    """
    disk = flavor["disk_gb"] if local_disk else 0
    disk += flavor["ephemeral_gb"] + -(-flavor["swap_mb"] // 1024)
    amounts = {VCPU: flavor["vcpus"], MEMORY_MB: flavor["ram_mb"], DISK_GB: disk}
    for key, value in flavor["extra_specs"].items():
        if key.startswith("resources:") and value.isdecimal():
            amounts[key.removeprefix("resources:")] = int(value)
    return {name: amount for name, amount in amounts.items() if amount}


def parse_requirements(specs: Mapping[str, str], image: Mapping[str, str]) -> RequestSpec:
    """Return the trait and aggregate requirements of extra specs and image properties."""
    required: set[str] = set()
    forbidden: set[str] = set()
    for key, value in [*specs.items(), *image.items()]:
        if key.startswith("trait:"):
            (required if value == "required" else forbidden).add(key.removeprefix("trait:"))
    prefix = "aggregate_instance_extra_specs:"
    aggregate_specs = {
        key.removeprefix(prefix): value for key, value in specs.items() if key.startswith(prefix)
    }
    return RequestSpec(
        {}, "", "", frozenset(required), frozenset(forbidden), aggregate_specs, image
    )

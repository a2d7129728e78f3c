"""Validation of `custom_constraint` on parameters, before resources are created.

A constraint checks either a value's format or that the named resource exists.
"""

from __future__ import annotations

import ipaddress
import itertools
import json
import re
import zoneinfo
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any
from urllib.parse import quote

from core.errors import Conflict, NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.template.definition import ResolvedTemplate
from ringstack.services.orchestration.template.environment import QUEUE_NAME
from ringstack.services.orchestration.template.hot import did_you_mean
from ringstack.services.orchestration.template.resolver import UNKNOWN

CHECKS_MAX = 200  # Maximum number of checks per template.
COMPUTE, NETWORK, VOLUME = "/compute/v2.1", "/network/v2.0", "/volume/v3"
BALANCER, KEY_MANAGER = "/load-balancer/v2/lbaas", "/key-manager/v1"
LIST_LOOKUPS = {  # Constraint -> (list path, response key), for lookups by ID or name.
    "glance.image": ("/image/v2/images", "images"),
    "nova.network": (f"{NETWORK}/networks", "networks"),
    "neutron.security_group": (f"{NETWORK}/security-groups", "security_groups"),
    "cinder.vtype": (f"{VOLUME}/types", "volume_types"),
    "octavia.l7policy": (f"{BALANCER}/l7policies", "l7policies"),
    **{
        f"{service}.{noun}": (f"{base}/{noun}s", f"{noun}s")
        for service, base, nouns in (
            ("nova", COMPUTE, "flavor server"),
            ("trove", COMPUTE, "flavor"),
            ("neutron", NETWORK, "network port router subnet subnetpool"),
            ("cinder", VOLUME, "backup snapshot volume"),
            ("octavia", BALANCER, "listener loadbalancer pool"),
            ("neutron.lbaas", BALANCER, "listener loadbalancer pool"),
            ("keystone", "/identity/v3", "domain group project role service user"),
        )
        for noun in nouns.split()
    },
}
DIRECT_LOOKUPS = {  # Resources whose name is their ID.
    "nova.keypair": f"{COMPUTE}/os-keypairs",
    "nova.host": f"{COMPUTE}/os-hosts",
    "keystone.region": "/identity/v3/regions",
    "barbican.container": f"{KEY_MANAGER}/containers",
    "barbican.secret": f"{KEY_MANAGER}/secrets",
}
LABEL = r"(?!-)[A-Za-z0-9-]{1,63}(?<!-)"
# Each validator returns a true value for valid input, or raises ValueError.
FORMAT_VALIDATORS: Mapping[str, Callable[[str], Any]] = {
    "ip_addr": ipaddress.ip_address,
    "net_cidr": lambda text: "/" in text and ipaddress.ip_interface(text),
    "ip_or_cidr": ipaddress.ip_interface,
    "mac_addr": re.compile(r"[0-9a-fA-F]{2}([:-][0-9a-fA-F]{2}){5}").fullmatch,
    "dns_name": re.compile(rf"{LABEL}(\.{LABEL})*\.?").fullmatch,
    "rel_dns_name": re.compile(rf"{LABEL}(\.{LABEL})*").fullmatch,
    "dns_domain": re.compile(rf"({LABEL}\.)+").fullmatch,
    "iso_8601": datetime.fromisoformat,
    "json_string": lambda text: [json.loads(text)],
    "timezone": zoneinfo.ZoneInfo,
    "zaqar.queue": QUEUE_NAME.fullmatch,  # The queue need not exist, because a post creates it.
}


async def check(
    context: ResourceContext,
    resolved: ResolvedTemplate,
    before: Mapping[str, Any] | None = None,
    *,
    is_narrow: bool = False,
) -> None:
    """Raise TemplateFault if a parameter value violates its custom constraint.

    Empty values and values unchanged from `before` are not checked. `is_narrow` means that the
    caller has a restricted credential, for which no resource is looked up.
    """
    checks = await context.service.offload(_collect_checks, resolved, before or {})
    for (name, constraint_name, value), constraint in checks.items():
        location = f"Parameter '{name}' is invalid"
        # A restricted credential cannot create stacks and must not read with member rights.
        if is_narrow and (constraint_name in DIRECT_LOOKUPS or constraint_name in LIST_LOOKUPS):
            continue
        if not await _is_satisfied(context, constraint_name, value, location):
            subject = (
                "it" if resolved.template.parameters[name].get("hidden") else f'"{value[:255]}"'
            )
            reason = (
                constraint.get("description") or f"{subject} does not validate {constraint_name}"
            )
            raise TemplateFault(resolved.without_hidden(str(reason)), location)


def _collect_checks(
    resolved: ResolvedTemplate, before: Mapping[str, Any]
) -> dict[tuple[str, str, str], JsonObject]:
    """Return the constraints to check, keyed by (parameter name, kind, value).

    Raises:
        TemplateFault: There are more than CHECKS_MAX checks.
    """
    checks: dict[tuple[str, str, str], JsonObject] = {}
    count = 0
    for name, value in resolved.parameters.items():
        if value is UNKNOWN or value == before.get(name):
            continue
        constraints = resolved.template.parameters[name].get("constraints") or ()
        custom = [candidate for candidate in constraints if candidate.get("custom_constraint")]
        values = [item for item in (value if isinstance(value, list) else [value]) if item != ""]
        count += len(custom) * len(values)
        if count > CHECKS_MAX:
            text = f"more than {CHECKS_MAX} values have a custom_constraint"
            raise TemplateFault(text, "parameters")
        for constraint, item in itertools.product(custom, map(str, values) if custom else ()):
            checks.setdefault((name, str(constraint["custom_constraint"]), item), constraint)
    return checks


async def _is_satisfied(
    context: ResourceContext, constraint_name: str, value: str, location: str
) -> bool:
    try:
        if constraint_name in FORMAT_VALIDATORS:
            return bool(await context.service.offload(FORMAT_VALIDATORS[constraint_name], value))
        if constraint_name == "neutron.lbaas.provider":
            providers = await context.get(f"{BALANCER}/providers", "providers")
            return any(provider["name"] == value for provider in providers)
        if constraint_name.startswith("barbican."):  # The value may be a URL that ends in the ID.
            value = value.rstrip("/").rpartition("/")[2]
        if constraint_name in DIRECT_LOOKUPS:
            return bool(
                await context.request(
                    "GET", f"{DIRECT_LOOKUPS[constraint_name]}/{quote(value, safe='')}"
                )
            )
        if constraint_name in LIST_LOOKUPS:
            return bool(await context.find(*LIST_LOOKUPS[constraint_name], value))
    # Time zone lookups raise the last two.
    except (NotFound, Conflict, ValueError, zoneinfo.ZoneInfoNotFoundError, OSError):
        return False
    except Refused as error:  # The caller is not permitted to look up the value.
        raise TemplateFault(
            f"{constraint_name} cannot be looked up ({error.code})", location
        ) from None
    text = f'the constraint "{constraint_name[:80]}" is not supported'
    text += did_you_mean(constraint_name, [*FORMAT_VALIDATORS, *DIRECT_LOOKUPS, *LIST_LOOKUPS])
    raise TemplateFault(text, location, kind="NotSupported")

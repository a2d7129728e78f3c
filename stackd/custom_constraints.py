"""`custom_constraint` of parameters: that a value names something which is there, or has a form. Asked before anything is made of it."""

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
from core.sql.rows import Row
from stackd.fault import TemplateFault
from stackd.resources.base import ResourceContext
from stackd.template.definition import ResolvedTemplate
from stackd.template.functions import UNKNOWN
from stackd.template.hot import nearest

ASKED_MAX = 200  # of one template
COMPUTE, NETWORK, VOLUME = "/compute/v2.1", "/network/v2.0", "/volume/v3"
LISTS = {  # where things are found by id or name, and the key of their list
    "glance.image": ("/image/v2/images", "images"),
    "nova.network": (f"{NETWORK}/networks", "networks"),
    "neutron.security_group": (f"{NETWORK}/security-groups", "security_groups"),
    "cinder.vtype": (f"{VOLUME}/types", "volume_types"),
    **{
        f"{service}.{noun}": (f"{base}/{noun}s", f"{noun}s")
        for service, base, nouns in (
            ("nova", COMPUTE, "flavor server"),
            ("neutron", NETWORK, "network port router subnet subnetpool"),
            ("cinder", VOLUME, "backup snapshot volume"),
            ("keystone", "/identity/v3", "domain group project role service user"),
        )
        for noun in nouns.split()
    },
}
SINGLE = {  # whose name is their id
    "nova.keypair": f"{COMPUTE}/os-keypairs",
    "nova.host": f"{COMPUTE}/os-hosts",
    "keystone.region": "/identity/v3/regions",
}
LABEL = r"(?!-)[A-Za-z0-9-]{1,63}(?<!-)"
FORMS: Mapping[str, Callable[[str], Any]] = {  # each answers something true, or raises ValueError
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
}


async def check(
    task: ResourceContext, design: ResolvedTemplate, before: Mapping[str, Any] | None = None
) -> None:
    """Raise TemplateFault for a value that does not keep one. What is empty is not asked about, nor what is as it was `before`."""
    asked = await task.service.offload(_asked, design, before or {})
    for (name, kind, value), constraint in asked.items():
        place = f"Parameter '{name}' is invalid"
        if not await _holds(task, kind, value, place):
            shown = "it" if design.template.parameters[name].get("hidden") else f'"{value[:255]}"'
            why = constraint.get("description") or f"{shown} does not validate {kind}"
            raise TemplateFault(design.without_hidden(str(why)), place)


def _asked(design: ResolvedTemplate, before: Mapping[str, Any]) -> dict[tuple[str, str, str], Row]:
    """Constraints by a parameter's name, their kind and a value. Raises TemplateFault for too many."""
    found: dict[tuple[str, str, str], Row] = {}
    count = 0
    for name, value in design.parameters.items():
        if value is UNKNOWN or value == before.get(name):
            continue
        every = design.template.parameters[name].get("constraints") or ()
        custom = [one for one in every if one.get("custom_constraint")]
        values = [one for one in (value if isinstance(value, list) else [value]) if one != ""]
        count += len(custom) * len(values)
        if count > ASKED_MAX:
            text = f"more than {ASKED_MAX} values have a custom_constraint"
            raise TemplateFault(text, "parameters")
        for constraint, one in itertools.product(custom, map(str, values) if custom else ()):
            found.setdefault((name, str(constraint["custom_constraint"]), one), constraint)
    return found


async def _holds(task: ResourceContext, kind: str, value: str, place: str) -> bool:
    try:
        if kind in FORMS:
            return bool(await task.service.offload(FORMS[kind], value))
        if task.stack.get("is_narrow") and (kind in SINGLE or kind in LISTS):
            return True  # such a credential makes nothing, and borrows no member's eyes
        if kind in SINGLE:
            return bool(await task.ask("GET", f"{SINGLE[kind]}/{quote(value, safe='')}"))
        if kind in LISTS:
            return bool(await task.find(*LISTS[kind], value))
    except (NotFound, Conflict, ValueError, LookupError, OSError):  # the last two: of zones
        return False
    except Refused as error:  # who may not ask
        raise TemplateFault(f"{kind} cannot be looked up ({error.code})", place) from None
    text = f'the constraint "{kind[:80]}" is not built{nearest(kind, [*FORMS, *SINGLE, *LISTS])}'
    raise TemplateFault(text, place, kind="NotSupported")

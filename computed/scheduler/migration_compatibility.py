"""The check that a running guest can continue on another host. Pure.

Guests see their host's CPU model, so the target must have every feature of the source.
"""

from __future__ import annotations

from computed.tables.host import HostCapacity

FEATURES_SHOWN = 5


def incompatibility(source: HostCapacity, target: HostCapacity) -> str:
    """Return the reason why `target` cannot receive a guest from `source`, or an empty string."""
    if not target.get("migration_address"):
        return "it does not accept live migrations"
    if target["hypervisor_type"] != source["hypervisor_type"]:
        return f"it runs {target['hypervisor_type']}, not {source['hypervisor_type']}"
    if target["hypervisor_version"] < source["hypervisor_version"]:
        return "its QEMU is older than that of the server's host"
    if target.get("cpu_vendor") != source.get("cpu_vendor"):
        return "its CPU is from another vendor"
    needed, offered = (set(host.get("cpu_features", "").split()) for host in (source, target))
    if missing := sorted(needed - offered):
        more = " and others" if len(missing) > FEATURES_SHOWN else ""
        return f"its CPU lacks {', '.join(missing[:FEATURES_SHOWN])}{more}"
    return ""

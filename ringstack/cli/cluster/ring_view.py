"""Human-readable output of the `ringstack ring` commands."""

from __future__ import annotations

from rich.console import Console
from rich.table import Table

from ring.device import Device
from ring.draft import Draft
from ring.epoch import Epoch, Location
from ring.history import Newest
from ring.policy import Policy
from ring.report import TableReport
from ringstack.apid.operate.ring_change import RingPlan
from ringstack.apid.operate.ring_facts import PartitionCounts


def show_plan(planned: RingPlan) -> None:
    """Print the staged changes, the total data movement and a row per device.

    For a two-node cluster, also name each node whose failure would stop the cloud.
    """
    plan = planned.plan
    if planned.critical:
        _print(
            f"With two nodes, the cloud stops when {' or '.join(planned.critical)} is "
            "down. With three, any one node can be down."
        )
    for line in planned.staged:
        _print(line)
    if not plan.epochs:
        _print("Nothing would change.")
        return
    steps = "1 epoch" if plan.epochs == 1 else f"{plan.epochs} epochs"
    if not plan.parts:
        _print(f"{steps}; nothing moves.")
        return
    size = "" if plan.bytes is None else f" ({format_bytes(plan.bytes)})"
    _print(f"{steps}; {plan.parts} partition replicas would move{size}.")
    table = _table("device", "in", "out", "bytes in", "bytes out")
    for flow in plan.devices:
        table.add_row(
            str(flow.device),
            str(flow.parts_in),
            str(flow.parts_out),
            "" if flow.bytes_in is None else format_bytes(flow.bytes_in),
            "" if flow.bytes_out is None else format_bytes(flow.bytes_out),
        )
    _print(table)


def show_status(
    draft: Draft, newest: Newest, reports: list[TableReport], staged: list[str]
) -> None:
    """Print the epoch, each table's balance, damaged files and staged changes."""
    epoch = newest.epoch
    if epoch is None:
        _print("No epoch yet.")
    else:
        _print(
            f"Epoch {epoch.number}: {epoch.part_count} partitions, {len(epoch.devices)} devices."
        )
        table = _table("width", "used by", "balance %", "by weight %", "dispersion %")
        for report in reports:
            table.add_row(
                str(report.width),
                ", ".join(_table_users(draft, report.width)),
                f"{report.balance_percent:.2f}",
                f"{report.weight_balance_percent:.2f}",
                f"{report.dispersion_percent:.2f}",
            )
        _print(table)
    for error in newest.damaged:
        _print(f"damaged: {error.message}")
    for line in staged:
        _print(f"staged: {line}")


def show_devices(source: Draft | Epoch, partition_counts: PartitionCounts) -> None:
    """Print tables of the devices and the policies."""
    widths = [f"partitions ({width})" for width in partition_counts]
    devices = _table("id", "name", "region", "zone", "node", "address", "path", "weight", *widths)
    for device in source.devices:
        devices.add_row(
            str(device.id),
            device.name,
            str(device.region),
            str(device.zone),
            device.node,
            device.address,
            device.path,
            f"{device.weight:g}",
            *(str(count[device.id]) for count in partition_counts.values()),
        )
    policies = _table("policy", "name", "kind", "width", "codec", "default")
    for policy in source.policies:
        policies.add_row(
            str(policy.id),
            policy.name,
            _describe_policy(policy),
            str(policy.width),
            policy.codec,
            "yes" if policy.is_default else "",
        )
    _print(devices)
    _print(policies)


def show_location(epoch: Epoch, subject: str, location: Location) -> None:
    """Print the primary and handoff devices of one key."""
    _print(f"{subject}: partition {location.partition} of {epoch.part_count}, epoch {epoch.number}")
    table = _table("role", "device", "region", "zone", "node", "path")
    for replica, device in enumerate(location.primaries):
        table.add_row(f"primary {replica}", *_device_cells(device))
    for index, device in enumerate(location.handoffs):
        table.add_row(f"handoff {index}", *_device_cells(device))
    _print(table)


def offline_note(names: tuple[str, ...]) -> str | None:
    """Return a note that directs the user to `ringstack why object` to locate an object.

    The ring files alone cannot locate a container's records. `names` holds the container name and
    optionally the object name. Return None if `names` is empty.
    """
    if not names:
        return None
    subject = " object ".join(names)
    return (
        f"The index range of container {names[0]} has a random ID, stored in the account "
        "records above; use `ringstack why object` on the running cloud to locate "
        f"objects in container {subject}."
    )


def format_bytes(count: int) -> str:
    """Format a byte count with binary units, such as 1536 as "1.5 KiB"."""
    size = float(count)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if size < 1024:
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} PiB"


def _table_users(draft: Draft, width: int) -> list[str]:
    index = ["index"] if draft.settings.index_replicas == width else []
    return index + [policy.name for policy in draft.policies if policy.width == width]


def _describe_policy(policy: Policy) -> str:
    if policy.kind == "replicated":
        return f"{policy.replicas} replicas"
    return f"erasure {policy.data}+{policy.parity}"


def _device_cells(device: Device) -> tuple[str, ...]:
    name = f"{device.id} ({device.name})"
    return name, str(device.region), str(device.zone), device.node, device.path


def _table(*columns: str) -> Table:
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in columns:
        table.add_column(column, overflow="fold")
    return table


def _print(content: str | Table) -> None:
    console = Console(highlight=False, markup=False)
    if not console.is_terminal:
        console.width = 200
    console.print(content, soft_wrap=isinstance(content, str))

"""The `ringstack ring` commands, which create, change and inspect the ring.

Changes are staged in `<data>/ring/builder.json`. `plan` shows the data that would move. `apply`
makes the staged ring the goal, and the running cloud moves its data there epoch by epoch.
"""

from __future__ import annotations

import json
import secrets
import time
from pathlib import Path
from typing import Any

import click

from core.errors import Conflict, Refused, Unavailable
from core.installation import Installation
from core.real import make_directory
from ring.draft import Draft
from ring.epoch import account_range_id, locate_key
from ring.policy import Policy
from ring.report import report_table
from ring.settings import PART_POWER_DEFAULT, Settings
from ring.store import RingStore
from ringstack.apid.operate import ring_change, ring_facts
from ringstack.apid.operate.cluster_state import ClusterState, health
from ringstack.apid.operate.replication import sample_cluster, sample_twice
from ringstack.apid.operate.ring_change import WEIGHT_DEFAULT, NewDevice, staged_ring
from ringstack.apid.operate.ring_facts import staged_changes
from ringstack.cli.cluster import ring_view
from ringstack.cli.options import data_option, json_option
from ringstack.machine.init_data_dir import node_name
from ringstack.noded.cluster_state import checkout

CODEC_DEFAULT = "isa_l_rs_cauchy"


@click.group()
def ring() -> None:
    """Manage storage devices, data placement and rebalancing."""


@ring.command()
@data_option
@click.option("--part-power", type=int, default=PART_POWER_DEFAULT, show_default=True)
@click.option("--index-replicas", type=int, default=3, show_default=True)
@click.option(
    "--policy",
    "specs",
    multiple=True,
    help="NAME:replicated:N or NAME:erasure:K+M[:CODEC]; the first is the default. "
    "[default: standard:replicated:3]",
)
@click.option(
    "--overload",
    type=float,
    help=(
        "Percentage by which a device may exceed its weighted share to keep replicas "
        "dispersed. [default: unlimited]"
    ),
)
@click.option("--seed", help="64-bit salt, hexadecimal. [default: random]")
def create(
    data: Path,
    *,
    part_power: int,
    index_replicas: int,
    specs: tuple[str, ...],
    overload: float | None,
    seed: str | None,
) -> None:
    """Create an empty ring with 2^PART_POWER partitions."""
    settings = Settings(
        part_power,
        secrets.randbits(64) if seed is None else _parse_seed(seed),
        index_replicas,
        None if overload is None else overload / 100,
    )
    policies = tuple(
        parse_policy(number, spec)
        for number, spec in enumerate(specs or ("standard:replicated:3",))
    )
    store = _store(data)
    make_directory(store.directory)
    with store.locked():
        if store.has_draft() or store.numbers():
            raise Conflict("RingExists", f"a ring already exists in {store.directory}")
        store.write_draft(Draft(settings, policies))
    click.echo(f"Created a ring of {settings.part_count} partitions in {store.directory}.")
    click.echo("Next: ringstack ring add, then plan and apply.")


def parse_policy(number: int, spec: str) -> Policy:
    """Parse NAME:replicated:N or NAME:erasure:K+M[:CODEC] into a policy.

    Policy number 0 is the default.
    """
    name, _, rest = spec.partition(":")
    kind, _, parameters = rest.partition(":")
    try:
        if kind == "replicated":
            replicas = int(parameters)
            return Policy(number, name, kind, replicas=replicas, is_default=number == 0)
        if kind == "erasure":
            numbers, _, codec = parameters.partition(":")
            data, parity = map(int, numbers.split("+"))
            return Policy(
                number,
                name,
                kind,
                data=data,
                parity=parity,
                codec=codec or CODEC_DEFAULT,
                is_default=number == 0,
            )
    except ValueError:
        pass
    raise Refused(
        "InvalidPolicy", f"{spec!r} is neither NAME:replicated:N nor NAME:erasure:K+M[:CODEC]"
    )


def _parse_seed(text: str) -> int:
    try:
        return int(text, 16)
    except ValueError:
        raise Refused("InvalidSettings", f"seed {text!r} is not hexadecimal") from None


@ring.command()
@data_option
@click.option("--node", help="Node that holds the device. [default: this node]")
@click.option(
    "--address",
    help="unix:PATH, tcp:HOST:PORT or tls:HOST:PORT of its objectd. [default: next available]",
)
@click.option("--path", required=True, help="The device's directory on that node.")
@click.option("--region", type=int, default=1, show_default=True)
@click.option("--zone", type=int, default=1, show_default=True)
@click.option("--weight", type=float, default=WEIGHT_DEFAULT, show_default=True)
@click.option("--name", help="Unique name. [default: the node's next name, such as d4]")
def add(
    data: Path, *, name: str | None, node: str | None, address: str | None, path: str, **fields: Any
) -> None:
    """Stage a new device."""
    installation = Installation(data)
    local_node = installation.config().node if installation.exists else node_name()
    new_device = NewDevice(
        node or local_node, path, name=name or "", address=address or "", **fields
    )
    device = ring_change.add_device(installation, new_device, create=True)
    click.echo(f"Staged device {device.id} ({device.name}); see ringstack ring plan.")


@ring.command("set-weight")
@data_option
@click.argument("device")
@click.argument("weight", type=float)
def set_weight(data: Path, *, device: str, weight: float) -> None:
    """Stage a new WEIGHT for DEVICE. A weight of 0 drains the device."""
    ring_change.set_weight(Installation(data), device, weight)
    click.echo(f"Staged weight {weight:g} for device {device}; see ringstack ring plan.")


@ring.command()
@data_option
@click.argument("device")
def remove(data: Path, *, device: str) -> None:
    """Stage the removal of DEVICE. The device is drained first."""
    ring_change.remove_device(Installation(data), device)
    click.echo(f"Staged the removal of device {device}; see ringstack ring plan.")


@ring.command()
@data_option
@json_option
def plan(data: Path, *, as_json: bool) -> None:
    """Preview the data movement for the staged changes, in total and per device."""
    _refresh(data)
    planned = ring_change.plan(Installation(data), _sample_cluster_state(data))
    if as_json:
        _print_json(planned.to_json())
    else:
        ring_view.show_plan(planned)


@ring.command()
@data_option
def unstage(data: Path) -> None:
    """Discard all staged changes, including the devices of new nodes."""
    ring_change.discard_staged(Installation(data))
    click.echo("Staged changes discarded.")


@ring.command()
@data_option
@json_option
@click.option("--detach", is_flag=True, help="Do not wait for the rebalance to finish.")
def apply(data: Path, *, as_json: bool, detach: bool) -> None:
    """Apply the staged changes and show rebalance progress.

    The running cloud moves data one epoch at a time. It is safe to interrupt this command.
    """
    installation = Installation(data)
    planned = ring_change.apply(installation, _sample_cluster_state(data), time.time_ns() // 1000)
    if as_json:
        _print_json(planned.to_json() | {"moving": planned.moving})
    elif not (planned.changes or planned.moving):
        click.echo("Nothing is staged; the ring is unchanged.")
    elif not planned.moving:
        number, parts = planned.changes[-1].epoch.number, planned.plan.parts
        click.echo(f"The ring is at epoch {number}; {parts} replicas moved.")
    elif installation.supervisor_pid() is None:
        click.echo(f"{planned.plan.parts} replicas will move when the cloud starts: ringstack up")
    elif not detach:
        _follow(data)


def _sample_cluster_state(data: Path) -> ClusterState | None:
    """Return the state of a running cloud's devices, or None if it is not running."""
    installation = Installation(data)
    if RingStore(installation.ring).current() is None:
        return None
    from ringstack.cli.cluster import rebalance

    return rebalance.query_cluster(installation, sample_cluster)


def _follow(data: Path) -> None:
    from ringstack.cli.cluster import rebalance

    goal = _store(data).goal()
    if goal is None:
        click.echo("No data needs to move.")
    elif rebalance.follow(data, goal):
        epoch = _store(data).current()
        click.echo(f"The ring is at epoch {epoch.number if epoch else 0}.")
        # A finished ring change does not imply that a lost device's replicas have been rebuilt.
        rebalance.show_health(health(_sample_cluster_state(data)), click.echo)
    else:
        click.echo("The rebalance continues in the background; see ringstack ring status.")


@ring.command()
@data_option
def follow(data: Path) -> None:
    """Show the progress of the current rebalance."""
    _refresh(data)
    _follow(data)


@ring.command()
@data_option
def pause(data: Path) -> None:
    """Pause the rebalance until `resume`. No data is lost."""
    ring_change.set_throttle(Installation(data), paused=True)
    click.echo("Paused. To continue, run ringstack ring resume.")


@ring.command()
@data_option
def resume(data: Path) -> None:
    """Resume a paused rebalance."""
    ring_change.set_throttle(Installation(data), paused=False)
    click.echo("Rebalance resumed.")


@ring.command()
@data_option
@click.argument("rate_mib_s", type=click.IntRange(min=0))
def throttle(data: Path, *, rate_mib_s: int) -> None:
    """Limit rebalance traffic to RATE_MIB_S MiB/s per node (0 = automatic)."""
    ring_change.set_throttle(Installation(data), rate_bytes_s=rate_mib_s * 1024 * 1024)
    if rate_mib_s:
        click.echo(f"Rebalance traffic is limited to {rate_mib_s} MiB/s per node.")
    else:
        click.echo("The rebalance rate is automatic.")


@ring.command()
@data_option
def abort(data: Path) -> None:
    """Abort the rebalance: restore the previous devices and move the data back."""
    ring_change.abort_change(Installation(data), time.time_ns() // 1000)
    click.echo("Rolling back; see ringstack ring status.")


@ring.command()
@data_option
@click.argument("device")
def drain(data: Path, *, device: str) -> None:
    """Stage draining DEVICE. The device stays in the ring with weight 0."""
    ring_change.set_weight(Installation(data), device, 0.0)
    click.echo(f"Staged weight 0 for device {device}; see ringstack ring plan.")


@ring.command()
@data_option
@click.argument("device")
@click.option(
    "--accept-loss",
    is_flag=True,
    help=(
        "Continue with the remaining replicas, even without a quorum. The newest records "
        "may be lost."
    ),
)
def replace(data: Path, *, device: str, accept_loss: bool) -> None:
    """Stage an empty replacement for the lost DEVICE, with the same directory and weight."""
    from ringstack.cli.cluster import rebalance

    installation = Installation(data)
    quorum = rebalance.query_quorum(installation)
    number = ring_change.replace_device(installation, device, quorum, accept_loss=accept_loss)
    click.echo(f"Staged device {number} to replace {device}; see ringstack ring plan.")


@ring.command()
@data_option
@json_option
def status(data: Path, *, as_json: bool) -> None:
    """Show the epoch, placement quality, staged changes and under-replicated data."""
    from ringstack.apid.operate.effects import storage_effects
    from ringstack.cli.cluster import rebalance

    _refresh(data)
    store = _store(data)
    draft, newest = staged_ring(store), store.newest()
    reports = (
        [report_table(newest.epoch, width) for width in sorted(newest.epoch.tables)]
        if newest.epoch
        else []
    )
    staged = staged_changes(draft, newest.epoch)
    live = rebalance.query_cluster(Installation(data), sample_twice)
    report = health(live)
    if live is not None:
        report["outages"] = list(storage_effects(live.epoch, live.statuses.values()))
    goal, throttle = store.goal(), store.throttle()
    if as_json:
        _print_json(
            {
                "health": report,
                "moving": goal is not None,
                "paused": throttle.paused,
                "epoch": newest.epoch.number if newest.epoch else None,
                "partitions": draft.settings.part_count,
                "devices": len(newest.epoch.devices) if newest.epoch else 0,
                "index_replicas": draft.settings.index_replicas,
                "tables": [report.to_json() for report in reports],
                "staged": staged,
                "damaged": [error.message for error in newest.damaged],
            }
        )
    else:
        rebalance.show_outages(report, click.echo)
        ring_view.show_status(draft, newest, reports, staged)
        rebalance.show_health(report, click.echo)
        if goal is not None:
            paused = ", paused" if throttle.paused else ""
            click.echo(f"A rebalance from epoch {goal.from_epoch} is in progress{paused}.")


@ring.command()
@data_option
@json_option
@click.option(
    "--staged", is_flag=True, help="Show the desired devices instead of those in the current epoch."
)
def show(data: Path, *, as_json: bool, staged: bool) -> None:
    """List the devices and the policies."""
    _refresh(data)
    store = _store(data)
    draft, current = staged_ring(store), store.current()
    source = draft if staged or current is None else current
    partition_counts = ring_facts.partition_counts(None if source is draft else current)
    if as_json:
        _print_json(ring_facts.describe(source, partition_counts))
    else:
        ring_view.show_devices(source, partition_counts)


@ring.command()
@data_option
@json_option
@click.argument("names", metavar="[ACCOUNT [CONTAINER [OBJECT]]]", nargs=-1)
@click.option("--key", "key_text", metavar="HEX", help="A blob id or range id.")
@click.option("--policy", "policy_name", help="Policy of a blob key. [default: the default policy]")
@click.option("--index", is_flag=True, help="The key is an index range id.")
def locate(
    data: Path,
    *,
    as_json: bool,
    names: tuple[str, ...],
    key_text: str | None,
    policy_name: str | None,
    index: bool,
) -> None:
    """Show where an account's records, or a key, are placed."""
    if len(names) > 3 or (not names) == (key_text is None):
        raise click.UsageError("Specify either ACCOUNT [CONTAINER [OBJECT]] or --key HEX.")
    epoch = _store(data).current()
    if epoch is None:
        raise Refused("NoEpoch", "the ring has no epoch yet; run ringstack ring apply")
    if key_text is not None:
        key = _parse_key(key_text)
        policy = epoch.policy(policy_name) if policy_name else epoch.default_policy
        width = epoch.index_replicas if index else policy.width
        subject = f"key {key.hex()}"
    else:
        key, width = account_range_id(names[0]), epoch.index_replicas
        subject = f"account {names[0]}, range {key.hex()}"
    location = locate_key(epoch, key, width)
    note = ring_view.offline_note(names[1:])
    if as_json:
        _print_json(ring_facts.describe_location(epoch, subject, key, location) | {"note": note})
    else:
        ring_view.show_location(epoch, subject, location)
        if note:
            click.echo(note)


def _parse_key(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise Refused("InvalidKey", f"{text!r} is not hexadecimal") from None


def _refresh(data: Path) -> None:
    """Fetch the changes made on other nodes, or warn that the output may be outdated."""
    try:
        checkout.refresh(Installation(data))
    except Unavailable:
        click.echo("Note: the database is unavailable, so this may be outdated.", err=True)


def _store(data: Path) -> RingStore:
    return RingStore(data / "ring")


def _print_json(document: dict[str, Any]) -> None:
    click.echo(json.dumps(document, indent=2))

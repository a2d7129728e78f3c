"""Health checks for a cloud, with advice for each problem.

`ringstack doctor` covers the checks that only the machine's owner can run: libraries, system limits
and guest internet access.
"""

from __future__ import annotations

import asyncio
import datetime as dt
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from core.duration import duration
from core.env import Env
from core.errors import RingstackError
from core.http.server_certificate import certificate_expiry
from core.installation import Installation
from core.rpc.link import Link
from objectd import wire
from ring.epoch import Epoch
from ring.local import objectd_name
from ring.store import RingStore, local_devices
from ringstack.apid.operate.nodes import node_statuses
from ringstack.apid.operate.shared_disks import shared_disk_warning
from ringstack.apid.operate.space import full_in_s
from ringstack.apid.operate.space_log import history
from ringstack.noded.primary import membership_of

RESPONSE_TIMEOUT_S = 3.0
CERTIFICATE_DAYS_MIN = 14
CAPACITY_DAYS_MIN = 30
PARTITIONS_PER_DEVICE_MIN = 20  # With fewer, one partition is over 5 % of the data of a device.

Agents = Callable[[], Awaitable[list[dict[str, Any]]]]


class Finding(NamedTuple):
    """The result of one health check.

    Attributes:
        name: The name of the check.
        good: Whether the check passed.
        text: The observation or advice.
        note: Whether this reports a minor problem in an otherwise healthy cloud.
    """

    name: str
    good: bool
    text: str
    note: bool = False


async def check_cloud(
    env: Env, installation: Installation, rows: Sequence[dict[str, Any]], agents: Agents
) -> list[Finding]:
    """Run the health checks for a running cloud.

    `rows` lists its processes, and `agents` queries the Networking service for its agents.
    """
    config = installation.config()
    findings = [
        *map(process_finding, rows),
        *check_certificate(
            certificate_expiry(config), dt.datetime.fromtimestamp(env.wall_us() / 1e6, dt.UTC)
        ),
    ]
    findings += check_capacity(full_in_s(history(installation)))
    if warning := await env.offload(lambda: shared_disk_warning(installation)):
        findings.append(Finding("redundancy", True, warning, note=True))
    findings += check_partition_count(await env.offload(RingStore(installation.ring).current))
    if config.cluster_listen is not None:
        findings += await check_nodes(env, installation)
    if is_serving(rows, "apid"):
        findings += await check_networks(agents)
    try:
        findings += await check_devices(env, installation)
    except RingstackError as error:
        findings.append(Finding("devices", False, error.message))
    return findings


def is_serving(rows: Sequence[dict[str, Any]], name: str) -> bool:
    """Return True if all processes with this name are ready and responding. Pure."""
    return all(row["ready"] and not row.get("silent") for row in rows if row["name"] == name)


def process_finding(row: dict[str, Any]) -> Finding:
    """Return the health finding for one process, given its status row. Pure.

    A process without a PID is not a failure. Processes that start-up does not wait for are launched
    last, so it is reported as about to start.
    """
    name, restart_count = row["name"], row["restarts"]
    if not row["pid"]:
        return Finding(name, True, "is about to start", note=True)
    if row.get("waiting_for"):
        return Finding(name, False, f"is waiting for {row['waiting_for']}")
    if row.get("starting"):
        return Finding(name, True, "is starting", note=True)
    if row.get("silent"):
        return Finding(name, False, unresponsive_advice(name, row["pid"]))
    restarts = (
        f", restarted {restart_count} time{'s' * (restart_count != 1)}" if restart_count else ""
    )
    text = "is running" if row["ready"] else f"is not ready; see `ringstack logs {name}`"
    return Finding(name, bool(row["ready"]), text + restarts)


def unresponsive_advice(name: str, pid: int) -> str:
    """Return advice for an unresponsive daemon."""
    return (
        "does not respond: it is restarted within a minute unless it is waiting for a disk "
        f"(see `ringstack logs supervisor`); to restart it immediately, run `kill -9 {pid}`; "
        f"for its last activity, see `ringstack logs {name}`"
    )


def check_certificate(end: dt.datetime | None, now: dt.datetime) -> Iterator[Finding]:
    """Yield a finding with the remaining validity of the HTTPS certificate. Pure."""
    if end is not None:
        days = (end - now).days
        advice = "" if days >= CERTIFICATE_DAYS_MIN else "; renew it (see docs/operations/https.md)"
        state = f"expires in {days} days" if end > now else f"expired on {end:%Y-%m-%d}"
        yield Finding("certificate", days >= CERTIFICATE_DAYS_MIN, state + advice)


def check_capacity(left_s: float | None) -> Iterator[Finding]:
    """Yield a warning if the disks will be full soon at last month's growth rate. Pure."""
    if left_s is not None and left_s < CAPACITY_DAYS_MIN * 86_400:
        when = f"full in about {duration(left_s)} at last month's growth rate"
        yield Finding("space", True, f"{when}: add a disk (`ringstack ring add`)", note=True)


def check_partition_count(epoch: Epoch | None) -> Iterator[Finding]:
    """Yield a warning if the ring has too few partitions to balance its devices. Pure."""
    if epoch is None:
        return
    device_count = sum(device.weight > 0 for device in epoch.devices)
    replica_count = epoch.part_count * epoch.default_policy.width
    if replica_count >= PARTITIONS_PER_DEVICE_MIN * device_count:
        return
    text = (
        f"{epoch.part_count} partitions are too few for {device_count} devices: a device holds "
        f"{replica_count / device_count:.1f} on average, so devices fill unevenly and the fullest "
        "one limits the capacity. Data is not at risk. The partition power "
        f"({epoch.settings.part_power}) cannot be changed: grow with larger disks instead of more "
        "disks, or copy the data to a new cloud (see docs/operations/scaling.md)"
    )
    yield Finding("ring", True, text, note=True)


async def check_nodes(env: Env, installation: Installation) -> list[Finding]:
    """Check that each node responds, and report its ring version."""
    try:
        rows = await node_statuses(env, installation, membership_of(installation))
    except RingstackError as error:
        return [Finding("nodes", False, error.message)]
    return [
        Finding(
            f"node {row['name']}",
            row["up"],
            f"responds, ring epoch {row['ring']}" if row["up"] else "does not respond",
        )
        for row in rows
    ]


async def check_networks(agents: Agents) -> list[Finding]:
    """Return findings for the faults that the network agents report."""
    try:
        return network_findings(await agents())
    except RingstackError as error:
        return [Finding("networks", False, f"{error.message}; see `ringstack logs apid`")]


def network_findings(agents: list[dict[str, Any]]) -> list[Finding]:
    """Return one finding per healthy network host, and one per fault. Pure."""
    findings = []
    for agent in agents:
        faults = agent["configurations"].get("faults")
        if faults is None:  # Only one agent on each host reports faults.
            continue
        name = f"network on {agent['host']}"
        if not agent["alive"]:
            ids = " ".join(
                host_agent["id"] for host_agent in agents if host_agent["host"] == agent["host"]
            )
            advice = (
                "start it, or if it was permanently removed, run `openstack network agent "
                f"delete {ids}`"
            )
            findings.append(Finding(name, False, f"has not reported for a while; {advice}"))
        findings += [
            Finding(name, True, f"{key}: {reason}", note=True)
            for key, reason in sorted(faults.items())
        ]
        if agent["alive"] and not faults:
            findings.append(Finding(name, True, "is healthy"))
    return findings


async def check_devices(
    env: Env,
    installation: Installation,
    timeout_s: float = RESPONSE_TIMEOUT_S,
    *,
    only: Collection[str] | None = None,
) -> list[Finding]:
    """Check the devices of all storage daemons, or those in `only`, concurrently."""
    paths_by_daemon: dict[str, dict[str, Path]] = {}
    for device in local_devices(installation):
        paths = paths_by_daemon.setdefault(objectd_name(device.address), {})
        paths[device.name] = installation.device_path(device.path)
    queries = (
        _check_daemon_devices(env, installation, name, paths_by_daemon[name], timeout_s)
        for name in sorted(paths_by_daemon)
        if only is None or name in only
    )
    return [finding for findings in await asyncio.gather(*queries) for finding in findings]


async def _check_daemon_devices(
    env: Env, installation: Installation, name: str, paths: dict[str, Path], timeout_s: float
) -> list[Finding]:
    """Query one storage daemon and return findings for its devices.

    `paths` maps device names to directories.
    """
    link = Link(env, installation.socket(name), installation.secrets().cluster_key)
    try:
        async with asyncio.timeout(timeout_s):
            await link.wait_up(timeout_s)
            frame = await link.request(wire.STATUS, 0, b"")
    except TimeoutError:
        frame = None
    finally:
        link.close()
    if frame is None or frame.status != wire.OK:
        text = (
            f"does not respond, so the state of {', '.join(paths)} is unknown; see `ringstack "
            f"logs {name}`"
        )
        return [Finding(name, False, text)]
    statuses = {status.path: status for status in wire.decode_status(frame.body)}
    return [
        device_finding(statuses[device], name, path)
        if device in statuses
        else Finding(f"device {device}", False, f"is not served{_device_advice(path, name)}")
        for device, path in paths.items()
    ]


def _device_advice(path: Path, daemon: str) -> str:
    """Return advice for a missing or failed device."""
    cause = f"For the cause, see `ringstack logs {daemon}`"
    if not path.is_dir():
        cause = f"{path} does not exist: mount its disk, or move it back"
    return (
        f"; handoff devices take its writes. {cause}. It is used again automatically once it "
        "recovers"
    )


def device_finding(status: wire.DeviceStatus, daemon: str, path: Path = Path("/")) -> Finding:
    """Return the finding for a device that `daemon` serves from `path`."""
    name = f"device {status.path}"
    if not status.writable:
        return Finding(name, False, f"does not accept writes{_device_advice(path, daemon)}")
    text = (
        f"{status.register_count} registers, {status.blob_count} blobs, "
        f"{status.log_bytes / 1e6:.0f} MB used, {status.free_bytes / 1e9:.1f} GB free"
    )
    if status.low:
        text += "; free space is low: delete data, or add a disk (`ringstack ring add`)"
    if status.doubt:
        text = f"may have lost data and is recovering it from other devices; {text}"
    return Finding(name, True, text, note=bool(status.doubt or status.low))

"""The `ringstack node` commands, which manage the machines of a cluster.

To add a node, run `token` on a cluster node and `join` on the new machine. Then `ring plan` and
`ring apply` assign data to the new devices. Without high availability, run those and `remove` on
the primary node.

`list` queries the state of every node, and `remove` removes a node permanently.
"""

from __future__ import annotations

import asyncio
import json
import re
import shutil
import time
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

import click
import msgspec

from core.data_format import SHARED_FORMAT_MAX, SHARED_FORMAT_MIN
from core.errors import Conflict, Corrupt, Refused, RingstackError
from core.format_record import installed_release, write_formats
from core.installation import Config, Installation, Secrets, is_loopback, object_url
from core.real import RealEnv, make_directory, write_durably
from core.rpc.link import Link
from core.rpc.membership import Member, Membership
from core.rpc.mtls import MEMBERSHIP_FILE, Trust
from core.shared_format import FormatState, check_release
from ring.store import RingStore
from ringstack.apid.operate.nodes import node_statuses
from ringstack.apid.services import COMPUTE
from ringstack.cli.api_client import OpenStack
from ringstack.cli.cloud.apply_settings import new_node_config, resolve, save_joined
from ringstack.cli.cloud.public_address import certificate_files_options
from ringstack.cli.cloud.up import option_values, print_ready, select_devices, start
from ringstack.cli.cluster.drain import drain, undrain
from ringstack.cli.cluster.inheritance import inherit_certificate, inheritance_warnings
from ringstack.cli.options import data_option, json_option, without_option
from ringstack.machine import init_data_dir, packaged
from ringstack.machine.desired_config import initial_devices
from ringstack.machine.optional_services import record_disabled
from ringstack.noded import controllers, wire
from ringstack.noded.cluster_state import checkout
from ringstack.noded.database_cluster.record import is_managed, managed_url
from ringstack.noded.gossip import accept_membership, call_node

RESPONSE_TIMEOUT_S = 3.0
NODE_STARTUP_S = 10.0  # A node daemon starts listening shortly after `up` returns.
ADMISSION_S = 45.0
KEY_FILE = re.compile(r"[a-z]{1,32}/[0-9]{1,9}\Z")


@click.group()
def node() -> None:
    """Add, list, drain, repair and remove cluster nodes."""


node.add_command(drain)
node.add_command(undrain)


@node.command()
@data_option
@json_option
@click.option(
    "--valid",
    "valid_minutes",
    type=click.IntRange(1, 10_080),
    default=60,
    show_default=True,
    help="Token lifetime in minutes.",
)
def token(data: Path, *, as_json: bool, valid_minutes: int) -> None:
    """Create a single-use join token for a new node."""
    from ringstack.noded import primary

    installation = Installation(data)
    membership = primary.membership_of(installation)
    address = primary_address(membership)
    if membership.controllers:  # The primary node may be down.
        controller = asyncio.run(controllers.find_controller(RealEnv(), installation))
        address = controller.address.removeprefix("tls:")
    if membership.controllers or installation.config().node == membership.keeper:
        text = primary.create_token(installation, RealEnv().wall_us(), valid_minutes * 60)
    else:
        text = asyncio.run(request_join_token(installation, membership, valid_minutes * 60))
    if as_json:
        click.echo(json.dumps({"token": text, "address": address, "minutes": valid_minutes}))
        return
    click.echo(f"On the new machine, within {valid_minutes} minutes:")
    click.echo(f"  ringstack node join {address} --token {text}")


def primary_address(membership: Membership) -> str:
    """Return the HOST:PORT of the primary node."""
    member = membership.member(membership.keeper)
    assert member is not None
    return member.address.removeprefix("tls:")


async def request_join_token(
    installation: Installation, membership: Membership, valid_s: int
) -> str:
    """Request a join token from the primary node, authenticating as a cluster node."""
    link = Link(
        RealEnv(),
        f"tls:{primary_address(membership)}",
        installation.secrets().cluster_key,
        trust=Trust(installation.identity),
    )
    await link.wait_up(RESPONSE_TIMEOUT_S)
    try:
        return (await call_node(link, wire.TOKEN, wire.encode(valid_s))).decode()
    finally:
        link.close()


@node.command()
@click.argument("address")
@data_option
@click.option(
    "--token", "token_text", required=True, help="Join token from `ringstack node token`."
)
@click.option("--devices", multiple=True, metavar="N|PATH", help="Device count, or each directory.")
@click.option("--name", help="Node name. [default: hostname]")
@click.option("--zone", type=click.IntRange(0, 65535), default=1, show_default=True)
@click.option("--region", type=click.IntRange(0, 65535), default=1, show_default=True)
@click.option("--cluster-listen", metavar="HOST:PORT", help="Address for traffic between nodes.")
@click.option("--plain-links", is_flag=True, help="Disable TLS for inter-node storage traffic.")
@click.option("--listen", default="127.0.0.1", show_default=True, metavar="ADDR")
@click.option("--object-port", type=click.IntRange(0, 65535), default=8080, show_default=True)
@click.option("--api-port", type=click.IntRange(0, 65535), default=5000, show_default=True)
@click.option(
    "--metrics-port", type=click.IntRange(0, 65535), help="[default: 9480, or a free port]"
)
@click.option("--proxies", type=click.IntRange(1, 64), help="[default: one per two cores]")
@click.option("--objectd-count", type=click.IntRange(1, 64), help="[default: one per device]")
@click.option("--tls", is_flag=True, help="Serve HTTPS. [default: if the cloud does]")
@certificate_files_options
@without_option
@click.option(
    "--no-start",
    is_flag=True,
    help="Join without starting; start the node later with `ringstack up`.",
)
@json_option
def join(
    address: str,
    data: Path,
    *,
    token_text: str,
    devices: tuple[str, ...],
    region: int,
    without: tuple[str, ...],
    no_start: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Join this machine to a cluster through the existing node at ADDRESS.

    The node inherits the cloud's shared settings, such as HTTPS and the encryption of objects.
    Options override the RINGSTACK_* variables and DATA/ringstack.toml, and are saved in that file.
    """
    began = time.monotonic()
    installation = Installation(data)
    no_start |= packaged.is_packaged(data)  # systemd starts that cloud.
    if installation.exists or installation.identity.exists():
        raise Conflict(
            "Exists", f"a cloud already exists in {installation.data}: choose another --data"
        )
    init_data_dir.check_never_ran(installation)
    desired = resolve(installation, option_values(installation, options))
    desired.is_joining = True
    desired.change_services(without)
    select_devices(desired, devices)
    config = msgspec.structs.replace(new_node_config(desired), ring_region=region)
    if config.cluster_listen is None:
        raise Refused("NoCluster", "a joining node needs an address: pass --cluster-listen")
    paths = init_data_dir.device_paths(installation, initial_devices(desired))
    init_data_dir.check_devices_unused(installation, paths)
    directories = (installation.identity, installation.ring, installation.keys.parent)
    new_directories = [directory for directory in directories if not directory.exists()]
    try:
        primary = address.removeprefix("tls:")
        response = become_member(installation, config, primary, token_text, paths)
    except BaseException:
        # Without this cleanup, a repeated join would take the directory for an existing cloud.
        if not installation.exists:
            for directory in new_directories:
                shutil.rmtree(directory, ignore_errors=True)
        raise
    inherit_certificate(desired, response)
    save_joined(desired)
    for warning in inheritance_warnings(installation, response):
        click.echo(f"warning: {warning}", err=True)
    if not no_start and as_json:
        start(installation, detach=True)
        wait_for_managed_database(installation)
    if as_json:
        url = object_url(installation.config())
        facts = {"node": config.node, "staged_devices": len(paths), "object_url": url}
        click.echo(json.dumps({**facts, "started": not no_start}, indent=2))
        return
    click.echo(f"{config.node} joined the cluster; its {len(paths)} devices are staged.")
    if not no_start:
        start(installation, detach=True)
        wait_for_managed_database(installation)
        print_ready(installation, began)
    elif packaged.is_packaged(data):
        click.echo("Start this node with: sudo systemctl enable --now ringstack")
    membership = Trust(installation.identity).membership()
    where = "any node" if membership.controllers else "the primary node"
    click.echo(f"Next, on {where}: ringstack ring plan, then apply.")
    if len(membership.members) == 2:
        click.echo(
            f"With two nodes, the cloud still stops when {membership.keeper} is down. With "
            "three, any one node can be down."
        )


def wait_for_managed_database(installation: Installation) -> None:
    """Give the controllers of a managed database some time to admit this new node."""
    if not is_managed(installation.config().database):
        return
    from ringstack.noded.database_cluster.inspection import supervised_daemons
    from ringstack.noded.database_cluster.packages import missing_packages

    deadline = time.monotonic() + (0 if missing_packages(is_controller=False) else ADMISSION_S)
    while supervised_daemons(installation).get("apid") and time.monotonic() < deadline:
        time.sleep(0.2)


def become_member(
    installation: Installation, config: Config, address: str, token_text: str, paths: list[Path]
) -> wire.JoinResponse:
    """Join a cluster with a token, write this node's data directory, and return the response.

    Raises:
        Refused: The token or request is invalid.
        Conflict: The node conflicts with the cluster's state.
        Unavailable: The cluster is unreachable.
    """
    from ringstack.noded import certificate_authority, join_client
    from ringstack.noded.join_token import decode_token

    fingerprint, secret = decode_token(token_text)
    make_directory(installation.data)
    installation.data.chmod(0o700)
    public_key = certificate_authority.ensure_node_key(installation.identity)
    assert config.cluster_listen is not None
    request = wire.JoinRequest(
        secret,
        Member(config.node, f"tls:{config.cluster_listen}", config.zone, config.ring_region),
        public_key,
        tuple(str(path) for path in paths),
        config.objectd_count,
        config.plain_links,
        SHARED_FORMAT_MIN,
        tuple(name for name in config.without if name != COMPUTE),
        SHARED_FORMAT_MAX,
    )

    async def request_join() -> tuple[bytes, wire.JoinResponse]:
        pem = await join_client.fetch_authority(address, fingerprint, wait_s=NODE_STARTUP_S)
        return pem, await join_client.join(address, pem, request)

    pem, response = asyncio.run(request_join())
    store_join_response(installation, config, pem, response)
    return response


def store_join_response(
    installation: Installation, config: Config, pem: bytes, response: wire.JoinResponse
) -> None:
    """Write this node's data directory from the primary node's response to a join request.

    The settings file is written last, because its presence marks the setup as complete.

    Raises:
        Corrupt: The response is invalid.
        Refused: This release does not support the cluster's shared format.
    """
    from ring.file import decode_epoch
    from ringstack.noded import certificate_authority as authority

    promised = max(response.data_format, response.promised_format)
    formats = FormatState(installed_release(), response.data_format, promised)
    check_release(formats, formats.release, "this release")
    for directory in (installation.run, installation.logs, installation.ring):
        make_directory(directory)
    authority.store_certificate(installation.identity, response.certificate, pem)
    authority.verify(pem, response.roster)
    write_durably(installation.identity / MEMBERSHIP_FILE, response.roster)
    RingStore(installation.ring).write(decode_epoch(response.ring, "the primary node's ring"))
    for name, key in response.keys.items():
        if not KEY_FILE.match(name):
            raise Corrupt("BadKeyName", f"the primary node has a key file named {name!r}")
        make_directory((installation.data / "keys" / name).parent)
        write_durably(installation.data / "keys" / name, key)
    write_formats(installation, formats)
    without = set(config.without) | (set(response.without) - {COMPUTE})
    if not response.database and is_remote_loopback(response.identity, config):
        without.add(COMPUTE)
    database = response.database
    if is_managed(database):
        assert config.cluster_listen is not None
        database = managed_url(installation, config.cluster_listen)
        # The node reaches the database only after its start, and other nodes have prepared it.
        record_disabled(installation, set(without) - {COMPUTE})
    installation.write(
        msgspec.structs.replace(
            config,
            installation=response.installation,
            region=response.region,
            domains=response.domains,
            database=database,
            identity="" if response.database else response.identity,
            without=tuple(sorted(without)),
        ),
        msgspec.json.decode(response.secrets, type=Secrets),
    )
    if response.shared_items:
        from ringstack.noded.cluster_state.settings.joining import import_entries

        import_entries(installation, response.shared_items)


def is_remote_loopback(url: str, config: Config) -> bool:
    """Return True if `url` has a loopback host but this node's cluster address does not.

    The URL is then assumed to be local to another machine, and unreachable from this node.
    """
    assert config.cluster_listen is not None
    local_host = config.cluster_listen.rpartition(":")[0]
    return is_loopback(urlsplit(url).hostname or "") and not is_loopback(local_host)


@node.command("list")
@data_option
@json_option
def list_(data: Path, *, as_json: bool) -> None:
    """List the nodes with their address, region, zone, devices and state."""
    from ringstack.noded.primary import membership_of

    installation = Installation(data)
    membership = membership_of(installation)
    rows = asyncio.run(node_statuses(RealEnv(), installation, membership))
    if as_json:
        click.echo(json.dumps({"version": membership.version, "nodes": rows}, indent=2))
        return
    width = max(len("node"), *(len(row["name"]) for row in rows))
    click.echo(
        f"{'node':<{width}}  {'address':<24} {'region':>6} {'zone':>5} {'devices':>7}  state"
    )
    for row in rows:
        state = f"ring {row['ring']}" if row["up"] else "unreachable"
        role = ", primary" if row["keeper"] else ", controller" if row["controller"] else ""
        role += ", lost" if row["lost"] else ""
        click.echo(
            f"{row['name']:<{width}}  {row['address']:<24} {row['region']:>6} {row['zone']:>5} "
            f"{row['devices']:>7}  {state}{role}"
        )


@node.command()
@data_option
@json_option
def repair(data: Path, *, as_json: bool) -> None:
    """Compare the replicas on all nodes now, and repair any differences."""
    from ringstack.noded.primary import membership_of

    installation = Installation(data)
    unreachable = asyncio.run(repair_now(installation, membership_of(installation)))
    if as_json:
        click.echo(json.dumps({"silent": unreachable}))
        return
    for name in unreachable:
        click.echo(f"node {name} is unreachable")


async def repair_now(installation: Installation, membership: Membership) -> list[str]:
    """Request a repair on every node and return the names of the unresponsive ones."""
    env, trust = RealEnv(), Trust(installation.identity)
    key = installation.secrets().cluster_key

    async def request_repair(member: Member) -> str | None:
        link = Link(env, member.address, key, trust=trust)
        try:
            if not await link.wait_up(RESPONSE_TIMEOUT_S):
                return member.name
            await call_node(link, wire.REPAIR)
        except RingstackError:
            return member.name
        finally:
            link.close()
        return None

    results = await asyncio.gather(*(request_repair(member) for member in membership.members))
    return [name for name in results if name is not None]


def is_reachable(installation: Installation, name: str) -> bool:
    """Return True if the daemon of the named node is reachable from here."""
    from ringstack.noded.primary import membership_of

    membership = membership_of(installation)
    members = tuple(member for member in membership.members if member.name == name)
    single_member = msgspec.structs.replace(membership, members=members)
    return any(
        row["up"] for row in asyncio.run(node_statuses(RealEnv(), installation, single_member))
    )


async def servers_on(installation: Installation, name: str) -> list[str]:
    """Return the IDs of all projects' servers on a host, or raise RingstackError."""
    if "compute-api" in installation.config().without:
        return []
    api = OpenStack(installation)
    await api.log_in()
    listing = await api.call("GET", f"/compute/v2.1/servers?all_tenants=1&host={quote(name)}")
    return [server["id"] for server in listing["servers"]]


def check_servers(installation: Installation, name: str, *, lost: bool) -> str:
    """Check that a node has no servers, because removing it would cut off their disks.

    Returns:
        An empty string if the node has no servers. If the node is `lost`, and it has servers or
        the check failed, a warning for the operator.

    Raises:
        Conflict: The node is not `lost`, and it has servers or the check failed.
    """
    listing = f"`openstack server list --all-projects --host {name}`"
    try:
        count = len(asyncio.run(servers_on(installation, name)))
    except RingstackError as error:
        text = f"could not check whether node {name} has servers ({error.message})"
        advice = f"see {listing} later" if lost else "the cloud must be running"
    else:
        if not count:
            return ""
        text = f"node {name} has {count} server{'s' * (count != 1)} ({listing})"
        advice = f"move them with `openstack server {'evacuate' if lost else 'migrate'}`"
    if not lost:
        raise Conflict(
            "NodeHasServers", f"{text}: {advice}; or use --lost if the node is permanently lost"
        )
    return f"{text}: {advice}"


def forward_removal(installation: Installation, request: wire.RemoveRequest) -> list[int]:
    """Remove a node through a controller, and return the IDs of the staged devices."""
    call = controllers.call_controller(
        RealEnv(), installation, wire.REMOVE_NODE, wire.encode(request)
    )
    removed = wire.decode(asyncio.run(call), wire.Removed)
    accept_membership(Trust(installation.identity), RingStore(installation.ring), removed.roster)
    return removed.staged


@node.command()
@click.argument("name")
@data_option
@json_option
@click.option(
    "--lost", is_flag=True, help="The node and the data on its devices are permanently lost."
)
@click.option(
    "--accept-loss",
    is_flag=True,
    help=(
        "With --lost: continue with the remaining replicas, even without a quorum. The "
        "newest records may be lost."
    ),
)
def remove(name: str, data: Path, *, as_json: bool, lost: bool, accept_loss: bool) -> None:
    """Remove node NAME from the cluster permanently."""
    from ringstack.cli.cluster import rebalance
    from ringstack.noded import primary

    installation = Installation(data)
    if not installation.exists:
        raise Refused("NoInstallation", f"there is no cloud in {installation.data}")
    if lost and is_reachable(installation, name):
        raise Conflict(
            "NotLost", f"node {name} is still running: drain its devices, or stop it first"
        )
    if accept_loss and not lost:
        raise click.UsageError("--accept-loss requires --lost.")
    checkout.refresh(installation)
    membership = primary.membership_of(installation)
    if not membership.controllers:
        primary.require_primary(installation)
        if is_managed(installation.config().database):
            text = "`ringstack ha enable` has not finished: repeat it before removing a node"
            raise Conflict("HaIncomplete", text)
    primary.check_removable(membership, name, lost=lost)
    was_lost = any(device.node == name for device in RingStore(installation.ring).draft().lost)
    server_notice = check_servers(installation, name, lost=lost or was_lost)
    doubtful = rebalance.query_quorum(installation).resyncing if lost else set()
    request = wire.RemoveRequest(name, lost, accept_loss, tuple(doubtful))
    if controllers.can_sign(installation, membership):
        staged = primary.remove(installation, **msgspec.structs.asdict(request))
    else:
        staged = forward_removal(installation, request)
    removed = primary.membership_of(installation).member(name) is None
    if server_notice:
        click.echo(f"Note: {server_notice}.", err=True)
    if as_json:
        click.echo(json.dumps({"removed": name, "staged_devices": staged, "for_good": removed}))
        return
    if removed:
        click.echo(f"Node {name} is removed; its certificate is revoked.")
    else:
        click.echo(
            f"Node {name} is marked as lost. If it returns intact, its devices are staged again;"
        )
        click.echo(f"after they have left the ring, `node remove {name}` removes it permanently.")
        if name in membership.controllers:
            click.echo(f"It is a controller: first run `ringstack ha replace {name} NEW_NODE`.")
    if staged:
        numbers = ", ".join(map(str, staged))
        click.echo(f"Its devices {numbers} leave the ring with the next `ringstack ring apply`.")

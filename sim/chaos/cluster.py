"""Multi-node cluster on one machine for fault tests with real daemons.

Each node is a network namespace with its own data directory, supervisor and addresses
(`sim.chaos.node`), so network partitions are real. The initial nodes are set up offline, as `up`
and `node join` would do. Later nodes join over the network with the real command.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import random
import secrets
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from core.auth import keyring
from core.data_format import SHARED_FORMAT_MAX, SHARED_FORMAT_MIN
from core.errors import Refused, Unavailable
from core.real import RealEnv
from core.rpc.membership import Member
from core.rpc.mtls import Trust
from ring.draft import Draft
from ring.policy import Policy
from ring.settings import Settings
from ring.store import RingStore
from ringstack.apid.services import COMPUTE
from ringstack.cli.cluster.node import repair_now, store_join_response
from ringstack.machine.init_data_dir import CODEC, install
from ringstack.noded import certificate_authority, join_token, primary, wire
from sim.chaos.network import Network
from sim.chaos.node import API_PORT, OBJECT_PORT, LiveNode, Program
from store.cluster import Cluster
from store.repair.plan import plan_piece_repair, plan_range_repair
from store.repair.tables import fetch_all

PART_POWER = 8
CONNECT_TIMEOUT_S = 5.0
REBALANCE_TIMEOUT_S = 600.0


class Health(msgspec.Struct, frozen=True):
    """Counts of the problems that keep a cluster from being fully replicated."""

    silent: int  # Unresponsive devices.
    lacking: int  # (partition, device) pairs that may be missing pieces.
    misplaced: int  # (partition, device) pairs that hold misplaced data.
    differing: int  # (partition, device) pairs with registers that differ from a peer's.

    @property
    def fully_replicated(self) -> bool:
        """True if all data is fully replicated and correctly placed."""
        return not self.lacking and self.orphans_only

    @property
    def orphans_only(self) -> bool:
        """True if there is no problem other than possibly missing pieces.

        Missing pieces can be harmless, because they may belong to a stripe that was never finished.
        """
        return not (self.silent or self.misplaced or self.differing)


class LiveCluster:
    """Cluster of numbered nodes. Node 0 is the primary node."""

    def __init__(self, root: Path, *, nodes: int, zones: int, devices: int = 2) -> None:
        if nodes < 3:
            raise Refused("TooFewNodes", "a fault test needs at least three nodes")
        self.root = root
        self.zones = zones
        self.device_count = devices
        self.database = ""  # SQLAlchemy URL for `start`. Empty selects SQLite.
        self.network = Network()
        self.nodes: list[LiveNode] = []
        self.initial_node_count = nodes
        self._retired: list[LiveNode] = []

    # -- Setup ------------------------------------------------------------------------------------

    def start(self) -> None:
        """Create and start every node. Raises Refused if namespaces are unavailable."""
        self.network.start()
        try:
            for _ in range(self.initial_node_count):
                self._add_node()
            self._install()
            self.start_nodes(self.nodes)
        except BaseException:
            self.stop()
            raise

    def start_on(self, program: Program) -> None:
        """Create and start the cluster with the commands of another release.

        Raises:
            Refused: Namespaces are unavailable.
            Unavailable: A command failed.
        """
        self.network.start()
        self.device_count = 3  # With fewer devices, the first node creates fewer replicas.
        first = self._add_node()
        first.program = program
        first.command("up", "--detach", *self._node_options(first))
        for _ in range(1, self.initial_node_count):
            self.join_node(program)
        first.command("ring", "apply", timeout_s=REBALANCE_TIMEOUT_S)

    def _add_node(self) -> LiveNode:
        number = self.network.add_node()
        node = LiveNode(self.network, number, number % self.zones + 1, self.root / f"n{number}")
        self.nodes.append(node)
        return node

    def start_nodes(self, nodes: list[LiveNode]) -> None:
        """Start several nodes concurrently."""
        for node in nodes:
            node.begin_start()
        for node in nodes:
            node.finish_start()

    def stop(self) -> None:
        """Stop all nodes, leaving their data in place."""
        self.network.stop()
        self.nodes.clear()

    def _install(self) -> None:
        """Create the initial nodes' data directories and one ring over all their devices."""
        first = self.nodes[0]
        install(
            first.installation,
            devices=(str(self.device_count),),
            listen=first.address,
            object_port=OBJECT_PORT,
            api_port=API_PORT,
            proxy_count=1,
            node=first.name,
            zone=first.zone,
            cluster_listen=first.cluster_listen,
            objectd_count=1,
            database=self.database,
            without=(COMPUTE,),
        )
        # The node's first start would normally create the keyring.
        keyring.create(first.installation.keys, RealEnv())
        for node in self.nodes[1:]:
            self._admit(node)
        store = RingStore(first.installation.ring)
        draft = self._draft(store.draft())
        from ring.build import build

        epoch = build(draft, None).epoch
        store.write_draft(draft)
        for node in self.nodes:
            for path in node.installation.ring.glob("*.epoch"):
                path.unlink()
            RingStore(node.installation.ring).write(epoch)

    def _admit(self, node: LiveNode) -> None:
        """Perform the steps of `node join` offline."""
        first = self.nodes[0].installation
        now_us = RealEnv().wall_us()
        installation = node.installation
        token = primary.create_token(first, now_us)
        request = wire.JoinRequest(
            join_token.decode_token(token)[1],
            Member(node.name, f"tls:{node.cluster_listen}", node.zone, 1),
            certificate_authority.ensure_node_key(installation.identity),
            tuple(str(installation.devices / f"d{n}") for n in range(self.device_count)),
            1,
            False,
            SHARED_FORMAT_MIN,
            newest_format=SHARED_FORMAT_MAX,
        )
        response = primary.admit(first, request, now_us)
        config = msgspec.structs.replace(
            first.config(),
            listen=node.address,
            node=node.name,
            zone=node.zone,
            cluster_listen=node.cluster_listen,
        )
        pem = primary.authority_pem(first.identity)
        store_join_response(installation, config, pem, response)

    def _draft(self, staged: Draft) -> Draft:
        """Return a draft with three replicas and the erasure policies that fit the nodes."""
        policies = [
            Policy(0, "replicated-3", "replicated", replicas=3, is_default=True),
            Policy(1, "erasure-2-1", "erasure", data=2, parity=1, codec=CODEC),
        ]
        if len(self.nodes) >= 6:
            policies.append(Policy(2, "erasure-4-2", "erasure", data=4, parity=2, codec=CODEC))
        settings = Settings(PART_POWER, secrets.randbits(64), 3)
        return dataclasses.replace(staged, settings=settings, policies=tuple(policies))

    def join_node(self, program: Program | None = None) -> LiveNode:
        """Add a node with the real `node join` command."""
        node = self._add_node()
        node.program = program
        token = self.nodes[0].json("node", "token")
        options = self._node_options(node)
        node.command("node", "join", token["address"], "--token", token["token"], *options)
        return node

    def _node_options(self, node: LiveNode) -> tuple[str, ...]:
        """Return the options that `up` and `node join` have in common."""
        return (
            *("--name", node.name, "--zone", str(node.zone)),
            *("--cluster-listen", node.cluster_listen, "--listen", node.address),
            *("--devices", str(self.device_count), "--objectd-count", "1"),
            *("--object-port", str(OBJECT_PORT), "--api-port", str(API_PORT), "--proxies", "1"),
            *("--without", COMPUTE),
        )

    def retire(self, node: LiveNode) -> None:
        """Stop an expelled node permanently."""
        self.nodes.remove(node)
        self._retired.append(node)
        node.kill()

    # -- Faults -----------------------------------------------------------------------------------

    def heal(self) -> None:
        """Clear all network, clock, disk and pause faults, and restart stopped nodes."""
        self.network.heal()
        for node in self.nodes:
            self.network.plug(node.number)
            node.clear_faults()
            node.resume()
        self.start_nodes([node for node in self.nodes if not node.up])

    @contextlib.contextmanager
    def random_partition(self, rng: random.Random) -> Iterator[None]:
        """Split the nodes into two random sides while the context is active.

        Traffic is blocked in one or both directions.
        """
        sides = rng.sample(range(len(self.nodes)), len(self.nodes))
        cut = rng.randint(1, len(sides) - 1)
        if rng.random() < 0.5:
            self.network.split(sides[:cut], sides[cut:])
        else:
            self.network.block((a, b) for a in sides[:cut] for b in sides[cut:])
        try:
            yield
        finally:
            self.network.heal()

    def zone(self, number: int) -> list[LiveNode]:
        """Return the nodes of a zone. Zones are numbered from 1."""
        return [node for node in self.nodes if node.zone == number]

    # -- Inspection -------------------------------------------------------------------------------

    @contextlib.contextmanager
    def links(self) -> Iterator[Cluster]:
        """Connect to every device of the newest ring as the primary node.

        This needs a running event loop.
        """
        first = self.nodes[0].installation
        epoch = RingStore(first.ring).current()
        assert epoch is not None
        cluster = Cluster(
            RealEnv(), epoch, first.secrets().cluster_key, trust=Trust(first.identity)
        )
        cluster.start()
        try:
            yield cluster
        finally:
            cluster.close()

    async def health(self) -> Health:
        """Count replication problems by comparing the devices' contents, as repair does."""
        with self.links() as cluster:
            await cluster.wait_up(CONNECT_TIMEOUT_S)
            tables = await fetch_all(cluster.targets)
            devices = [device.id for device in cluster.epoch.devices]
            fills, handoffs = plan_piece_repair(cluster.epoch, tables, devices)
            differing = sum(
                len(plan_range_repair(cluster.epoch, tables, device)) for device in tables
            )
            return Health(len(devices) - len(tables), len(fills), len(handoffs), differing)

    async def repair_now(self) -> None:
        """Start a repair pass on every node."""
        first = self.nodes[0].installation
        await repair_now(first, primary.membership_of(first))

    async def wait_serving(self, timeout_s: float = 60.0) -> None:
        """Wait until every device responds. Raises Unavailable on timeout."""
        deadline = time.monotonic() + timeout_s
        while (health := await self.health()).silent:
            if time.monotonic() > deadline:
                raise Unavailable("NotServing", f"{health.silent} devices are not responding")
            await asyncio.sleep(0.2)

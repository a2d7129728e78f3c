"""Storage simulation for one seed: run a workload under faults, heal and check.

Checked properties:

- *linear*, *durable*, *deleted*: all responses, including listings and final reads, match one order
  of register operations.
- *whole*: every body read is one that was written.
- *listing*, *converged*: after healing, two listings and the reads agree.
- *kept*: a reopened device has its previous data, or has detected the loss.
- *alive*: after healing, every name can be read.
- *versions*: the history of a versioned container is linearizable.
- *sharded*: after splits and merges, each name is stored only in the shard that covers it.
- *changes*: each consumer receives every change of a key, in order, and no other.
- *repaired*: the nodes' repair agents bring every record and every piece to its primary devices.
- *swept*: no unreferenced blob or tombstone remains, and every referenced blob exists.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import xxhash

from core.errors import NotFound, RingstackError, Unavailable
from objectd import maintenance_wire, wire
from objectd.device import Device
from objectd.index import rows
from ring.draft import COPIES
from sim import history as h
from sim import linearizability, splits, version_pages, versioning_clients, versions
from sim.changes import Watchers
from sim.cluster import SimCluster
from sim.faults import Faults, loses_records, swarm
from sim.history import History, Operation
from sim.injection import inject
from sim.loop import SimLoop
from sim.moves import Mover
from sim.mutant_patches import PATCHES
from sim.nemesis import Nemesis
from sim.uploads import Uploader
from sim.workload import ACCOUNT, CONTAINERS, Client, InvariantViolation, choose_keys, read_etag
from store import names
from store.cluster_store import ClusterStore
from store.history.versions import LONG_BYTES
from store.layout import layout_of_piece
from store.record import ListQuery, ObjectName
from store.sweep.tombstones import MAX_BALLOT

CLIENTS = 5
OPERATIONS = 30
UPLOADS = 12
UPLOADS_EVERY = 4  # One in this many seeds runs multipart uploads.
VERSIONS_EVERY = 8  # The last of each group of this many seeds uses a versioned container.
FEW_COPIES_EVERY = (
    3  # In one of this many seeds, the ring starts with one or two replicas and grows.
)
# From this seed on, three of five seeds split their containers. The rule spares all pinned seeds.
SPLITS_FROM, SPLITS_CYCLE, SPLITS_TURNS = 200, 5, frozenset({0, 1, 2})
# From this seed on, three of seven seeds use change counters. The rule spares all pinned seeds.
COUNTERS_FROM, COUNTERS_CYCLE, COUNTERS_TURNS = 100, 7, frozenset({2, 3, 4})
# From this seed on, one of eleven seeds has tiny version pages. This also spares all pinned seeds.
PAGED_FROM, PAGED_CYCLE, PAGED_TURN = 200, 11, 3
# From this seed on, four of thirteen seeds record changes. This also spares all pinned seeds.
WATCHED_FROM, WATCHED_CYCLE, WATCHED_TURNS = 200, 13, frozenset({0, 3, 5, 9})
HEAL_TIMEOUT_S = 90.0
PASSES_MAX = 6
CLOCK_ERROR_US = 100_000_000  # Larger than any simulated clock error.


class Outcome(NamedTuple):
    """Result of a seed. `problem` is empty when every property holds."""

    seed: int
    trace_hash: str
    problem: str
    operations: int
    answered: int
    virtual_s: float
    log: tuple[str, ...]


def run_seed(  # noqa: PLR0913
    seed: int,
    broken: frozenset[str] = frozenset(),
    *,
    faults: Faults | None = None,
    moving: bool = False,
    paged: bool = False,
    watched: bool = False,
    counters: bool | None = None,
    full_repair: bool = False,
) -> Outcome:
    """Simulate one seed and return its outcome.

    With `moving`, objects also move between storage policies. With `counters`, proxies cache
    records and validate them with change counters. By default, the seed decides that.
    With `paged`, versioning clients run, and their older versions move to tiny pages. With
    `watched`, clients also write to a container that has consumers. With `full_repair`, repair
    compares complete tables, which replays the seeds that were saved in that mode.
    """
    watched = watched or (seed >= WATCHED_FROM and seed % WATCHED_CYCLE in WATCHED_TURNS)
    if counters is None:
        counters = seed >= COUNTERS_FROM and seed % COUNTERS_CYCLE in COUNTERS_TURNS
    gc.collect()
    gc.disable()  # Otherwise, the timing of garbage collection would depend on earlier runs.
    try:
        with inject(PATCHES, broken):
            return _run_seed(
                seed,
                broken,
                faults,
                moving=moving,
                counters=counters,
                paged=paged,
                watched=watched,
                full_repair=full_repair,
            )
    finally:
        gc.enable()
        gc.collect()


def _run_seed(  # noqa: PLR0913
    seed: int,
    broken: frozenset[str],
    faults: Faults | None,
    *,
    moving: bool,
    counters: bool,
    paged: bool,
    watched: bool,
    full_repair: bool,
) -> Outcome:
    rng = random.Random(seed)
    chosen_faults = faults or swarm(rng)
    loop = SimLoop()
    log: list[str] = []
    history, version_history = History(), History()
    problem = ""
    try:
        asyncio.set_event_loop(loop)
        cluster = SimCluster(
            loop,
            rng.getrandbits(64),
            chosen_faults,
            spares=2 if chosen_faults.ring_every_s else 0,
            proxies=rng.randint(2, 3),
            copies=_initial_replicas(seed, chosen_faults),
            long_version_bytes=0 if seed // VERSIONS_EVERY % 2 else LONG_BYTES,
            broken=broken,
        )
        cluster.incremental_repair = not full_repair
        if seed >= SPLITS_FROM and seed % SPLITS_CYCLE in SPLITS_TURNS:
            cluster.shard_limits = splits.LIMITS
        if counters:
            cluster.share_counters()
        paged = paged or (seed >= PAGED_FROM and seed % PAGED_CYCLE == PAGED_TURN)
        if paged:
            cluster.page_entries = version_pages.PAGE_ENTRIES
        uploads = 0 if seed % UPLOADS_EVERY else UPLOADS
        version_client_count = (
            versioning_clients.CLIENTS
            if paged or seed % VERSIONS_EVERY == VERSIONS_EVERY - 1
            else 0
        )
        live = _run_workload(
            cluster,
            history,
            log,
            uploads,
            version_history,
            version_client_count,
            moving=moving,
            watchers=Watchers(cluster) if watched else None,
        )
        loop.run_until_complete(live)
    except InvariantViolation as wrong:
        problem = f"whole: {wrong}"
    finally:
        loop.shut_down()
        asyncio.set_event_loop(None)
    problem = problem or _verify(history, loop, cluster) or _verify_versions(version_history)
    return Outcome(
        seed,
        _trace_hash(history, log, loop),
        problem,
        len(history.operations),
        sum(operation.outcome != h.UNKNOWN for operation in history.operations),
        loop.now - 1000.0,
        tuple(log),
    )


def _initial_replicas(seed: int, faults: Faults) -> int:
    """Return the number of replicas with which a seed's cluster starts.

    Some seeds with ring changes start with fewer than COPIES, to test adding replicas. Seeds in
    which a disk may lose records always start with COPIES.
    """
    turn, rest = divmod(seed, FEW_COPIES_EVERY)
    if rest or not faults.ring_every_s or loses_records(faults):
        return COPIES
    return 1 + turn % (COPIES - 1)


async def _run_workload(  # noqa: PLR0913
    cluster: SimCluster,
    history: History,
    log: list[str],
    uploads: int,
    version_history: History,
    version_client_count: int,
    *,
    moving: bool,
    watchers: Watchers | None,
) -> None:
    cluster.start()
    store = cluster.proxies[0].store
    assert store is not None
    for number, container in enumerate(CONTAINERS):
        # An acknowledged 2+1 stripe may have only two fragments, so it tolerates no data loss.
        coded = number and not loses_records(cluster.faults)
        coded = coded and len(cluster.epoch.policies) > 1
        policy = cluster.epoch.policies[1 if coded else 0].name
        await _retry_until_success(
            partial(store.create_container, ACCOUNT, container, policy=policy, change={})
        )
    if watchers is not None:
        await _retry_until_success(partial(watchers.create_container, store))
    keys = choose_keys(cluster.fork_rng())
    nemesis = Nemesis(cluster, log)
    nemesis.start()
    added: list[ObjectName] = []
    clients = [
        Client(cluster, history, f"c{number}", keys, added, discards=not uploads)
        for number in range(CLIENTS)
    ]
    workloads = [client.run(OPERATIONS) for client in clients]
    if uploads:
        workloads.append(Uploader(cluster, history, keys).run(uploads))
    if version_client_count:
        container_path = (ACCOUNT, versioning_clients.CONTAINER)
        await _retry_until_success(
            partial(store.create_container, *container_path, policy=None, change={})
        )
        # Establish the cluster time before any clock jumps.
        await _retry_until_success(store.time.now_us)
        workloads += [
            versioning_clients.VersioningClient(cluster, version_history, f"v{number}").run(
                enables=not number
            )
            for number in range(version_client_count)
        ]
        workloads.append(
            versioning_clients.LifecycleRunner(cluster).run(versioning_clients.OPERATIONS)
        )
    if cluster.page_entries == version_pages.PAGE_ENTRIES:
        workloads.append(version_pages.run_page_checks(cluster))
    if moving and not loses_records(cluster.faults):
        workloads.append(Mover(cluster, keys, kept=bool(version_client_count)).run())
    grown: list[ObjectName] = []
    if cluster.shard_limits is not None:
        workloads += [
            splits.grow(cluster, history, part, grown) for part in (keys[::2], keys[1::2])
        ]
    await asyncio.gather(*workloads, *([watchers.run()] if watchers else []))
    await nemesis.stop()
    if watchers is not None:
        await _retry_until_success(watchers.verify)
    keys += added + grown
    await _final_reads(cluster, history, keys)
    await _retry_until_success(partial(_scrub, cluster))
    await _retry_until_success(partial(_require_ring_at_goal, cluster))
    if cluster.shard_limits is not None:
        await _retry_until_success(partial(splits.verify_no_copies, cluster, CONTAINERS, keys, log))
    await _retry_until_success(partial(_repair, cluster))
    await _retry_until_success(partial(_reclaim, cluster))
    await _sweep_all(cluster)
    if cluster.incremental_repair:
        await _retry_until_success(partial(_require_pieces_in_place, cluster))
    await _final_reads(cluster, history, keys)
    if version_client_count:
        store = cluster.proxies[-1].store
        assert store is not None
        await _retry_until_success(
            partial(versioning_clients.verify_final_state, store, version_history, cluster)
        )


async def _retry_until_success(action: Callable[[], Awaitable[object]]) -> None:
    """Retry an action after faults have ended. Raise InvariantViolation after HEAL_TIMEOUT_S."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + HEAL_TIMEOUT_S
    while True:
        try:
            await action()
            return
        except RingstackError as error:
            if loop.time() > deadline:
                raise InvariantViolation(
                    f"alive: not healed after {HEAL_TIMEOUT_S:.0f} s: {error!r}"
                ) from None
            await asyncio.sleep(0.1)


async def _final_reads(cluster: SimCluster, history: History, keys: list[ObjectName]) -> None:
    """Read every name and compare the listings, through two different proxies."""
    for proxy in (cluster.proxies[0], cluster.proxies[-1]):
        store = proxy.store
        assert store is not None
        for key in keys:
            operation = history.call("final", h.GET, "/".join(key[1:3]), cluster.loop.now)
            await _retry_until_success(partial(_read, store, key, operation))
            operation.finish(cluster.loop.now, h.OK)
        for container in CONTAINERS:
            listed = [key for key in keys if key.container == container]
            await _retry_until_success(
                partial(_record_listing, store, listed, history, cluster.loop)
            )


async def _require_ring_at_goal(cluster: SimCluster) -> None:
    """Raise Unavailable if a ring change is still in progress.

    Once the change has finished, wiped devices are running again as empty devices.
    """
    if cluster.incremental_repair:
        for proxy in cluster.proxies:
            proxy.links.install(cluster.newest)  # Node daemons also receive the ring by gossip.
    primary = cluster.primary
    if primary is not None and (primary.active or primary.epoch.joint):
        raise Unavailable(
            "Moving", f"the change to epoch {primary.epoch.number} is still in progress"
        )


async def _scrub(cluster: SimCluster) -> None:
    """Scrub every device, so that repair can restore all corrupt data."""
    for node in cluster.nodes:
        await node.run_scrub()


async def _repair(cluster: SimCluster) -> None:
    """Raise Unavailable if the latest repair passes found work or if replicas still differ."""
    if cluster.incremental_repair:  # A full pass would hide the differences that the agents miss.
        results = [agent.last_result for proxy in cluster.proxies for agent in proxy.agents]
    else:
        await cluster.proxies[0].heal()
        results = [await cluster.proxies[0].repair()]
    epoch = cluster.newest
    for result in results:
        if not result.complete or result.registers or result.blobs or result.handoffs:
            raise Unavailable("Unrepaired", f"{result}")
    if cluster.proxies[0].epoch.number != epoch.number:
        raise Unavailable("OldRing", "the proxy has not received the newest ring")
    for range_id in sorted({r for node in cluster.nodes for r in node.device().ranges()}):
        replicas = epoch.primaries(epoch.partition(range_id), epoch.index_replicas)
        contents = {
            range_ballots(cluster.nodes[replica.id].device(), range_id) for replica in replicas
        }
        if len(contents) > 1:
            raise Unavailable("Unrepaired", f"replicas of range {range_id.hex()} differ")


async def _require_pieces_in_place(cluster: SimCluster) -> None:
    """Raise Unavailable unless each blob has intact pieces on exactly its primary devices."""
    epoch = cluster.newest
    policies = {policy.id: policy for policy in epoch.policies}
    stored, expected = set(), set()
    for member in epoch.devices:
        for key, value in cluster.nodes[member.id].device().index.scan(b"B", b"C"):
            blob, row = key[5:21], rows.unpack_blob(value)
            policy = policies[row.policy]
            primaries = epoch.primaries(epoch.partition(blob), policy.width)
            slots = zip(primaries, layout_of_piece(policy, key[-1]).pieces, strict=False)
            expected |= {(primary.id, blob.hex(), piece) for primary, piece in slots}
            if not row.bad:
                stored.add((member.id, blob.hex(), key[-1]))
    for problem, pieces in (("lacks", expected - stored), ("still holds", stored - expected)):
        if pieces:
            device, name, piece = min(pieces)
            raise Unavailable(
                "Unrepaired", f"repaired: o{device} {problem} piece {piece} of {name}"
            )


def range_ballots(device: Device, range_id: bytes) -> tuple[tuple[bytes, bytes], ...]:
    """Return every key of a range with its ballot, as stored on one device."""
    base = rows.REGISTER_TABLE + range_id
    entries = device.index.scan(base, base + b"\xff" * 24)
    return tuple((key, rows.peek_ballot(value)) for key, value in entries)


async def _reclaim(cluster: SimCluster) -> None:
    """Reclaim all tombstones and check that the replicas still match."""
    await _repair(cluster)
    result = await cluster.proxies[0].reclaim(-CLOCK_ERROR_US)
    if not result.complete or result.names:
        raise Unavailable("Unreclaimed", f"{result}")
    for number in [device.id for device in cluster.newest.devices]:
        node = cluster.nodes[number]
        device = node.device()
        for range_id in device.ranges():
            if device.reclaim.tombstones(
                maintenance_wire.TombstonesCall(range_id, wire.ANY_CONFIG, b"", MAX_BALLOT)
            ).rows:
                raise Unavailable("Unreclaimed", f"{node.name} has tombstones")
    await _repair(cluster)


async def _sweep_all(cluster: SimCluster) -> None:
    """Sweep until no unreferenced blob remains.

    This takes a few passes, because blobs that repair moved recently are still too young.
    """
    for _ in range(PASSES_MAX):
        await _retry_until_success(partial(_sweep, cluster))
        orphans = _orphans(cluster)
        if not orphans:
            return
    raise InvariantViolation(f"swept: {orphans[0]} holds an unreferenced blob")


async def _sweep(cluster: SimCluster) -> None:
    """Run a full pass of the orphan sweep."""
    result = await cluster.proxies[0].sweep()
    if result.problem:
        raise Unavailable("Unswept", result.problem)


def _orphans(cluster: SimCluster) -> list[str]:
    """Return the node name for each piece on a ring device that no record references."""
    members = {device.id for device in cluster.newest.devices}
    nodes = [node for node in cluster.nodes if node.number in members]
    referenced: set[bytes] = set()
    for node in nodes:
        for register in node.device().generation.current_records(b""):
            if register.row is not None:
                referenced |= {extent.blob for extent in names.blobs_of(register.row.meta)}
    return [
        node.name
        for node in nodes
        for key, _ in node.device().index.scan(b"B", b"C")
        if key[5:21] not in referenced
    ]


async def _read(store: ClusterStore, key: ObjectName, operation: Operation) -> None:
    with contextlib.suppress(NotFound):
        operation.value = await read_etag(store, key)


async def _record_listing(
    store: ClusterStore, keys: list[ObjectName], history: History, loop: SimLoop
) -> None:
    """Record a listing as a read of every name, and compare it with the container's statistics.

    A dead proxy's write may take effect at any time, also between the listing and the count. The
    listing is therefore checked for linearizability, not compared with earlier reads. A count that
    differs from it is an error only if the next listing has the same names.
    """
    container = keys[0].container
    previous_names = None
    object_count = 0
    while True:
        called_at = loop.now
        page = await store.list_objects(ACCOUNT, container, ListQuery())
        listed_etags = {row.name: row.summary.etag for row in page.rows if row.summary is not None}
        for key in keys:
            operation = history.call("final", h.GET, "/".join(key[1:3]), called_at)
            operation.value = listed_etags.get(key.name)
            operation.finish(loop.now, h.OK)
        if listed_etags.keys() == previous_names:
            raise InvariantViolation(
                f"converged: {container} counts {object_count} but lists {len(listed_etags)}"
            )
        object_count = (await store.count_container(ACCOUNT, container)).object_count
        if object_count == len(listed_etags):
            return
        previous_names = listed_etags.keys()


def _verify(history: History, loop: SimLoop, cluster: SimCluster) -> str:
    if cluster.undetected_losses:
        return f"kept: {cluster.undetected_losses[0]}"
    if loop.failures:
        return f"crash: {loop.failures[0]}"
    verdict = linearizability.check(history.by_key().items())
    if verdict.operation is not None:
        return f"linear: {verdict.key} cannot linearize {verdict.operation}"
    return "linear: undecided" if verdict.undecided else ""


def _verify_versions(history: History) -> str:
    verdict = linearizability.check(history.by_key().items(), versions.apply)
    if verdict.operation is not None:
        return f"versions: {verdict.key} cannot linearize {verdict.operation}"
    return "versions: undecided" if verdict.undecided else ""


def _trace_hash(history: History, log: list[str], loop: SimLoop) -> str:
    state = xxhash.xxh3_128()
    for operation in history.operations:
        state.update(repr(operation).encode())
    for line in log:
        state.update(line.encode())
    state.update(f"{loop.now!r} {loop.net.delivered if loop.net else 0}".encode())
    return state.hexdigest()

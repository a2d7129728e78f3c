"""Queue simulation for one seed: run clients under faults, heal, empty the queues and check."""

from __future__ import annotations

import asyncio
import gc
import random

import xxhash

from sim.cluster import SimCluster
from sim.faults import Faults, swarm
from sim.injection import inject
from sim.loop import SimLoop
from sim.nemesis import Nemesis
from sim.queue.clients import Clients
from sim.queue.daemon import DaemonNode
from sim.queue.history import FIFO, NEVER, STANDARD, History
from sim.queue.mutants import PATCHES
from sim.run import Outcome
from sim.workload import InvariantViolation

DAEMONS = 2
RECEIVERS = 4
SENDERS = ((STANDARD, "s0"), (STANDARD, "s1"), (FIFO, "g0"), (FIFO, "g1"))
MESSAGES_EACH = 12
FAULTS_S = 12.0  # Faults end after this time, or when all messages are sent.
TIMEOUT_S = 150.0
PAUSE_S_MAX = 4.0  # Enough for the other daemon to write a checkpoint and delete entries.
PAUSE_POINTS = ("add", "add", "add", "find", "names", "swap", "remove")
STORAGE_FAULTS_EVERY = 2  # The other seeds have only daemon faults, and therefore more operations.


def run_seed(seed: int, broken: frozenset[str] = frozenset()) -> Outcome:
    """Simulate one seed. The outcome's problem names the first violation of each guarantee."""
    gc.collect()
    gc.disable()  # Otherwise, the timing of garbage collection would depend on earlier runs.
    try:
        with inject(PATCHES, broken):
            return _run_seed(seed)
    finally:
        gc.enable()


def _run_seed(seed: int) -> Outcome:
    rng = random.Random(seed)
    faults = swarm(rng)
    if seed % STORAGE_FAULTS_EVERY == 0:
        faults = Faults(skew_s=faults.skew_s, clock_jump_every_s=faults.clock_jump_every_s)
    faults = faults._replace(proxy_crash_every_s=rng.uniform(1, 6))
    history = History(NEVER if faults.clock_jump_every_s else 2 * faults.skew_s)
    loop = SimLoop()
    began_s = loop.now
    log: list[str] = []
    problems: list[str] = []
    try:
        asyncio.set_event_loop(loop)
        spares = 2 if faults.ring_every_s else 0
        cluster = SimCluster(loop, rng.getrandbits(64), faults, spares=spares, proxies=0)
        loop.run_until_complete(asyncio.wait_for(_run_workload(cluster, history, log), TIMEOUT_S))
    except InvariantViolation as violation:
        problems.append(str(violation))
    except TimeoutError:
        problems.append(f"alive: the queues were not empty after {TIMEOUT_S:.0f} s")
    finally:
        loop.shut_down()
        asyncio.set_event_loop(None)
    problems += history.violations(is_drained=not problems)
    problems += [f"alive: {failure}" for failure in loop.failures]
    first_by_guarantee = {problem.partition(":")[0]: problem for problem in reversed(problems)}
    return Outcome(
        seed,
        xxhash.xxh3_64_hexdigest(repr((history, log)).encode()),
        "; ".join(reversed(first_by_guarantee.values())),
        history.requests,
        history.answered,
        loop.now - began_s,
        tuple(log),
    )


async def _run_workload(cluster: SimCluster, history: History, log: list[str]) -> None:
    daemons = [DaemonNode(cluster, number) for number in range(DAEMONS)]
    cluster.proxies += daemons
    cluster.start()
    clients = Clients(cluster, daemons, history)
    await clients.create_queues()
    nemesis = Nemesis(cluster, log)
    nemesis.start()
    pauses = asyncio.create_task(_pause_daemons(cluster, daemons, log))
    receivers = [asyncio.create_task(clients.receive_forever()) for _ in range(RECEIVERS)]
    senders = asyncio.gather(*(clients.send_all(*sender, MESSAGES_EACH) for sender in SENDERS))
    await asyncio.wait([senders], timeout=FAULTS_S)
    pauses.cancel()
    await nemesis.stop()
    await senders
    for receiver in receivers:
        receiver.cancel()
    await asyncio.gather(*receivers, return_exceptions=True)
    await clients.drain()
    for error in clients.unexpected_errors():
        raise InvariantViolation(f"alive: a request failed with {error!r}")


async def _pause_daemons(cluster: SimCluster, daemons: list[DaemonNode], log: list[str]) -> None:
    rng = cluster.fork_rng()
    while True:
        await asyncio.sleep(2 * rng.random())
        daemon, method = rng.choice(daemons), rng.choice(PAUSE_POINTS)
        objects = daemon.objects
        log.append(f"{cluster.loop.now:.6f} pause {daemon.name} before its next {method}")
        objects.pause_before(method)
        try:
            await asyncio.sleep(PAUSE_S_MAX * rng.random())
        finally:
            objects.resume()
        log.append(f"{cluster.loop.now:.6f} resume {daemon.name}")

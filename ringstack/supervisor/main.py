"""The supervisor, which starts, restarts and stops all daemons of this machine.

Run it as `python -m ringstack.supervisor --data DIR`. SIGTERM stops all daemons. The module imports
little, because the process lives as long as the cloud runs.

Storage daemons start first, and proxies start when those are ready. Shutdown uses the reverse
order, so that no request loses its storage.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import fcntl
import logging
import os
import signal
import socket
import sys
import time
from collections.abc import Coroutine
from functools import partial
from pathlib import Path

import msgspec

from core.auth.identity_address import locate_identity_service
from core.backup_status import UNCHECKED_RESTORE, backup_directory
from core.errors import Conflict, RingstackError, describe
from core.installation import Config, Installation
from core.observability import log as logs
from core.real import write_durably
from core.reserved_space import Ballast
from core.runtime import daemon_log
from core.runtime.daemon_state import STOPPED
from core.runtime.parent_death import exit_with_parent
from core.settings.backup import LOADING
from ring.local import objectd_names
from ring.store import RingStore
from ringstack.apid.services import COMPUTE, SERVICES, disabled_services, runs_guests
from ringstack.machine import compute_prerequisites
from ringstack.machine.listener import listener_at, unix_listener_at
from ringstack.machine.metrics_port import open_metrics_listener
from ringstack.machine.ownership import restore_owner
from ringstack.supervisor import hang_detection
from ringstack.supervisor.backoff import after_exit
from ringstack.supervisor.daemon import Daemon, DaemonSpec

log = logging.getLogger("ringstack.supervisor")
BALLAST_INTERVAL_S = 2.0
BACKLOG = 1024
RING_POLL_S = 1.0
SETTINGS_POLL_S = 0.5
# The daemons that `ringstack ha` starts, stops or restarts on a running node.
RELOADED = frozenset({"apid", "meterd", "noded", "haproxy", "etcd", "patroni"})


class Supervisor:
    """Supervisor of all daemons of one data directory."""

    def __init__(self, installation: Installation, specs: list[DaemonSpec]) -> None:
        self._installation = installation
        self.daemons = [Daemon(spec, installation) for spec in specs if not spec.on_demand]
        self._on_demand = [Daemon(spec, installation) for spec in specs if spec.on_demand]
        self._stop = asyncio.Event()
        self._tasks: set[asyncio.Task[object]] = set()
        self._listeners: dict[str, socket.socket] = {}

    def _listen(self, daemons: list[Daemon]) -> None:
        """Open the public listening sockets that these daemons inherit, unless they are open.

        The supervisor holds them, so a client that connects during a daemon restart is queued
        instead of getting "connection refused".
        """
        config = self._installation.config()
        ports = {"object": config.object_port, "api": config.api_port}
        listeners = self._listeners
        for daemon in daemons:
            name = daemon.spec.listens
            if name in ports and name not in listeners:
                listeners[name] = listener_at(config.listen, ports[name], BACKLOG)
        # Last, so that an automatic port cannot be one of the client ports.
        if "metrics" in {daemon.spec.listens for daemon in daemons} - listeners.keys():
            listeners["metrics"] = open_metrics_listener(self._installation)
        for daemon in daemons:
            daemon.listener = listeners.get(daemon.spec.listens)

    async def run(self, ready_fd: int | None) -> int:
        """Start all daemons, keep them running until stopped, and return the exit status."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            loop.add_signal_handler(number, self._on_stop_signal)
        self._listen(self.daemons)
        for daemon in self._on_demand:
            name = daemon.spec.name
            listener = unix_listener_at(self._installation.run / f"{name}.sock", BACKLOG)
            daemon.listener = self._listeners[name] = listener
        config = self._installation.config()
        self._spawn(self._maintain_ballast())
        self._spawn(self._monitor_hangs())
        started = await self._start_until_stopped()
        self._write_state()
        for daemon in self.daemons:
            if not daemon.spec.late:
                self._spawn(self._restart_on_exit(daemon))
        self._spawn(self._rotate_logs())
        if ready_fd is not None:
            message = b"ready" if started else " ".join(self.unready_daemons()).encode()
            # The process that waited for the result has exited.
            with contextlib.suppress(BrokenPipeError):
                os.write(ready_fd, STOPPED if self._stop.is_set() else message)
            os.close(ready_fd)
        if started:
            self._spawn(self._start_late())
            self._spawn(self._follow_ring())
            for daemon in self._on_demand:
                self._spawn(self._start_on_demand(daemon))
            if config.cluster_listen is not None:
                from ringstack.supervisor import shared_settings

                self._spawn(shared_settings.follow(self._installation, self.daemons, config))
                self._spawn(self._follow_settings())
            await self._stop.wait()
        for task in self._tasks:
            task.cancel()
        await self._stop_all()
        for listener in self._listeners.values():
            listener.close()
        self._installation.state_file.unlink(missing_ok=True)
        restore_owner(self._installation)
        self._installation.pid_file.unlink(missing_ok=True)
        self._installation.stopping_file.unlink(missing_ok=True)
        return 0 if started else 1

    def _on_stop_signal(self) -> None:
        """Begin shutdown, and create the marker file that makes a concurrent `up` wait."""
        with contextlib.suppress(OSError):
            self._installation.stopping_file.touch()
        self._stop.set()

    async def _start_until_stopped(self) -> bool:
        """Start the daemons that startup must wait for (those without `DaemonSpec.late`).

        Return False if a daemon fails to start or a shutdown is requested meanwhile.
        """
        starting = asyncio.create_task(self._start_all(late=False))
        stopped = asyncio.create_task(self._stop.wait())
        await asyncio.wait([starting, stopped], return_when=asyncio.FIRST_COMPLETED)
        stopped.cancel()
        if starting.done():
            return starting.result()
        starting.cancel()
        await asyncio.wait([starting])
        return False

    async def _start_all(self, *, late: bool) -> bool:
        selected = [daemon for daemon in self.daemons if daemon.spec.late == late]
        early = {
            each: asyncio.create_task(each.start()) for each in selected if each.spec.starts_early
        }
        self._tasks.update(early.values())
        for order in sorted({daemon.spec.order for daemon in selected}):
            group = [daemon for daemon in selected if daemon.spec.order == order]
            results = await asyncio.gather(*(early.get(each) or each.start() for each in group))
            failed = (daemon for daemon, ok in zip(group, results, strict=True) if not ok)
            # A late daemon that fails is restarted; it must not keep the others from starting.
            if not late and any(not daemon.spec.is_optional for daemon in failed):
                return False
            if any(member.state.refused for member in group) and not any(
                member.state.served for member in group
            ):
                log.error("none of this machine's devices is usable")
                if not self._is_restored_primary():
                    return False
        return True

    def _is_restored_primary(self) -> bool:
        """Return True if this is a cluster's primary node that was just restored from a backup.

        Such a node must start without its devices, because no other node can replace them.
        """
        is_restored = (backup_directory(self._installation) / UNCHECKED_RESTORE).exists()
        return is_restored and self._installation.config().cluster_listen is not None

    def unready_daemons(self) -> list[str]:
        """Return the names of started daemons that are not ready or serve no device."""
        states = [daemon.state for daemon in self.daemons if daemon.state.pid]
        unready = [
            state for state in states if not state.ready or (state.refused and not state.served)
        ]
        # A daemon that is still starting is not the cause of another daemon's failure.
        return [state.name for state in [each for each in unready if not each.starting] or unready]

    def _spawn(self, coroutine: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _follow_ring(self) -> None:
        """Start and stop storage daemons as new ring epochs change the local devices."""
        store = RingStore(self._installation.ring)
        number = max(store.numbers(), default=0)
        while True:
            await asyncio.sleep(RING_POLL_S)
            newest = max(store.numbers(), default=0)
            if newest == number:
                continue
            number = newest
            desired_specs = {spec.name: spec for spec in objectd_specs(self._installation)}
            for daemon in list(self.daemons):
                if (
                    daemon.spec.name.startswith("objectd-")
                    and daemon.spec.name not in desired_specs
                ):
                    log.info("the ring no longer has any device of %s", daemon.spec.name)
                    self.daemons.remove(daemon)
                    await daemon.stop()
            for name in desired_specs.keys() - {daemon.spec.name for daemon in self.daemons}:
                daemon = Daemon(desired_specs[name], self._installation)
                self.daemons.append(daemon)
                await daemon.start()
                self._spawn(self._restart_on_exit(daemon))
            self._write_state()

    async def _follow_settings(self) -> None:
        """Start, stop and restart the `RELOADED` daemons as `ringstack ha` changes the node."""
        from ringstack.supervisor.database_daemons import settings_stamp

        applied, reported = None, ""
        while True:
            await asyncio.sleep(SETTINGS_POLL_S)
            try:
                if (stamp := settings_stamp(self._installation)) != applied:
                    await self._reload(control_plane_specs(self._installation))
                    is_current = stamp == settings_stamp(self._installation)
                    applied, reported = stamp if is_current else None, ""
            except (RingstackError, OSError) as error:
                if reported != (reported := describe(error)):
                    log.error("cannot apply the changed settings: %s", reported)

    async def _reload(self, specs: list[DaemonSpec]) -> None:
        current = [daemon for daemon in self.daemons if daemon.spec.name in RELOADED]
        obsolete = [daemon for daemon in current if daemon.spec not in specs]
        running = {daemon.spec for daemon in current}
        added = [Daemon(spec, self._installation) for spec in specs if spec not in running]
        self._listen(added)
        for daemon in sorted(obsolete, key=lambda each: (-each.spec.order, each.spec.stop_order)):
            log.info("stopping %s, because the settings have changed", daemon.spec.name)
            await daemon.stop()
            self.daemons.remove(daemon)
        self.daemons += added
        if obsolete or added:
            self._write_state()
        for daemon in added:
            self._spawn(self._start_and_supervise(daemon))

    async def _start_and_supervise(self, daemon: Daemon) -> None:
        await daemon.start()
        self._write_state()
        await self._restart_on_exit(daemon)

    async def _start_on_demand(self, daemon: Daemon) -> None:
        """Wait for a connection to a daemon's socket, then start and supervise the daemon."""
        assert daemon.listener is not None
        loop, fd, connected = asyncio.get_running_loop(), daemon.listener.fileno(), asyncio.Event()
        loop.add_reader(fd, connected.set)
        try:
            await connected.wait()
        finally:
            loop.remove_reader(fd)
        self.daemons.append(daemon)
        await self._start_and_supervise(daemon)

    async def _start_late(self) -> None:
        """Start and supervise the daemons that startup does not wait for (`DaemonSpec.late`)."""
        late = [daemon for daemon in self.daemons if daemon.spec.late]
        await self._start_all(late=True)
        self._write_state()
        await asyncio.gather(*map(self._restart_on_exit, late))

    async def _stop_all(self) -> None:
        stop_keys = [(-daemon.spec.order, daemon.spec.stop_order) for daemon in self.daemons]
        for stop_key in sorted(set(stop_keys)):
            group = [
                candidate
                for candidate, candidate_key in zip(self.daemons, stop_keys, strict=True)
                if candidate_key == stop_key
            ]
            await asyncio.gather(*(daemon.stop() for daemon in group))
            await asyncio.gather(*(daemon.clean_up() for daemon in group))

    async def _restart_on_exit(self, daemon: Daemon) -> None:
        """Restart a daemon whenever it exits unexpectedly."""
        crashes = 0
        started = time.monotonic()
        while True:
            status = await daemon.wait()
            if daemon.stopping or self._stop.is_set():
                return
            if not daemon.is_restarting:
                restart = after_exit(crashes, time.monotonic() - started)
                crashes = restart.crashes
                log.warning("%s exited with status %d; restarting it", daemon.spec.name, status)
                await asyncio.sleep(restart.delay_s)
                daemon.state.restarts += 1
            daemon.is_restarting = False
            if daemon not in self.daemons or daemon.stopping:
                return
            started = time.monotonic()
            try:
                await daemon.start()
            except OSError:
                log.exception("%s could not be started", daemon.spec.name)
            self._write_state()

    async def _monitor_hangs(self) -> None:
        while True:
            await asyncio.sleep(hang_detection.CHECK_INTERVAL_S)
            changed = [
                daemon.check_heartbeat(hang_detection.CHECK_INTERVAL_S) for daemon in self.daemons
            ]
            if any(changed):
                self._write_state()

    async def _maintain_ballast(self) -> None:
        """Reserve space for databases, state files and logs, in case the disk fills up."""
        ballast = Ballast(self._installation.data)
        while True:
            ballast.balance()
            await asyncio.sleep(BALLAST_INTERVAL_S)

    async def _rotate_logs(self) -> None:
        """Rotate the supervisor's log. Each daemon rotates its own."""
        path = self._installation.logs / "supervisor.log"
        with contextlib.suppress(RingstackError):  # The daemons report unreadable settings.
            await daemon_log.rotate_forever(path, daemon_log.apply_settings(path))

    def _write_state(self) -> None:
        states = [daemon.state for daemon in self.daemons]
        try:
            # The directory restricts access. With separate agents, its group reads the file.
            write_durably(self._installation.state_file, msgspec.json.encode(states), 0o640)
        # On a full disk, keep running. `status` then shows stale data.
        except OSError as error:
            log.warning("the state of the daemons could not be written: %s", error)


def objectd_specs(installation: Installation) -> list[DaemonSpec]:
    """Return the specs of this node's storage daemons, one per address that its devices use."""
    data = str(installation.data)
    epoch = RingStore(installation.ring).current()
    names = () if epoch is None else objectd_names(epoch.devices, installation.config().node)
    return [
        DaemonSpec(name, 0, ("objectd.main", "--data", data, "--name", name), replays_log=True)
        for name in names
    ]


def specs_of(installation: Installation) -> list[DaemonSpec]:
    """Return the specs of all daemons of an installation."""
    config = installation.config()
    data = str(installation.data)
    specs = objectd_specs(installation)
    specs += [
        DaemonSpec(
            f"proxy-{number}",
            1,
            ("proxy.main", "--data", data, "--number", str(number)),
            listens="object",
        )
        for number in range(config.proxy_count)
    ]
    *first, noded = control_plane_specs(installation)
    blockd = DaemonSpec("blockd", 1, ("blockd.agent.main", "--data", data), late=True)
    queued = DaemonSpec(
        "queued", 1, ("ringstack.services.queues.main", "--data", data), on_demand=True
    )
    specs += [*first, blockd, noded, queued]
    runs_agents = runs_guests(config.without) and installation.separate_agents() is None
    if runs_agents and not compute_prerequisites.missing_reason(installation.data):
        specs += agent_specs(installation)
    return _enabled(specs, config)


def control_plane_specs(installation: Installation) -> list[DaemonSpec]:
    """Return the specs of the `RELOADED` daemons. The last one is that of the node daemon."""
    config, data = installation.config(), str(installation.data)
    specs, runs_apis = [], locate_identity_service(installation, config).here
    if config.cluster_listen is not None:
        from ringstack.noded.database_cluster.api_pause import is_paused
        from ringstack.supervisor.database_daemons import database_specs

        specs += database_specs(installation, config)
        runs_apis &= not is_paused(installation)
    spec = partial(DaemonSpec, low_memory=True, database=config.database)
    if runs_apis:
        apid = ("ringstack.apid.main", "--data", data)
        meterd = ("ringstack.services.telemetry.main", "--data", data)
        is_alone = config.cluster_listen is None and not config.database
        specs.append(spec("apid", 1, apid, listens="api", stop_order=1, starts_early=is_alone))
        specs.append(spec("meterd", 1, meterd, late=True, stop_order=2))
    noded = ("ringstack.noded.main", "--data", data)
    specs.append(spec("noded", 1, noded, listens="metrics", late=True))
    return _enabled(specs, config)


def _enabled(specs: list[DaemonSpec], config: Config) -> list[DaemonSpec]:
    if config.backup.recovery == LOADING:  # A service would act on the incomplete data.
        return [spec for spec in specs if spec.name.startswith(("objectd-", "noded"))]
    unused = {entry.daemon for entry in SERVICES if entry.name in config.without}
    return [spec for spec in specs if spec.name not in unused]


def agent_specs(installation: Installation) -> list[DaemonSpec]:
    """Return the specs of the network and compute agents, in start order."""
    data = str(installation.data)
    has_balancers = "load-balancer" not in disabled_services(installation.config().without)
    extension = "ringstack.services.load_balancer" if has_balancers else ""
    return [agent_spec("network", 2, data, extension), agent_spec(COMPUTE, 3, data)]


def agent_spec(name: str, order: int, data: str, service: str = "") -> DaemonSpec:
    """Return the spec of the network or compute agent; `name` is "network" or "compute".

    Networks and guests keep running when the agent exits. The spec's cleanup command stops them
    when the whole cloud stops. `service` names a package whose entry points extend the agent.
    """
    package = f"{service}.agent" if service else f"{name}d.agent"
    cleanup = (f"{package}.cleanup", "--data", data)
    arguments = (f"{package}.main", "--data", data)
    return DaemonSpec(name, order, arguments, late=True, cleanup=cleanup, low_memory=True)


def take_lock(installation: Installation) -> int:
    """Take the supervisor lock of a data directory and return its descriptor.

    Closing the descriptor releases the lock.

    Raises:
        Conflict: Another supervisor holds the lock.
    """
    fd = os.open(installation.run / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        raise Conflict("Running", f"a cloud is already running in {installation.data}") from None
    return fd


async def clean_up_after(installation: Installation) -> None:
    """Stop the guests and networks that a killed supervisor left behind.

    Raises:
        Conflict: A new supervisor has started.
    """
    fd = take_lock(installation)
    try:
        for spec in reversed(agent_specs(installation)):
            await Daemon(spec, installation).clean_up()
    finally:
        os.close(fd)


def lock(installation: Installation, *, reserve_space: bool = True) -> None:
    """Lock the data directory for this supervisor and write the PID file.

    Raises:
        Conflict: Another supervisor is running.
    """
    take_lock(installation)
    if reserve_space:  # The disk may have filled up since the last shutdown.
        Ballast(installation.data).balance()
    installation.state_file.unlink(missing_ok=True)
    installation.stopping_file.unlink(missing_ok=True)
    installation.clock_skew_file.unlink(missing_ok=True)
    # Recreate the file, because its owner identifies the user that runs the cloud.
    installation.pid_file.unlink(missing_ok=True)
    installation.pid_file.write_text(f"{os.getpid()}\n")


def main() -> None:
    """Parse the arguments and run the supervisor."""
    parser = argparse.ArgumentParser(prog="supervisor")
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--ready-fd", type=int)
    parser.add_argument("--with-parent", metavar="PID")
    arguments = parser.parse_args()
    logs.setup()
    if arguments.with_parent:
        exit_with_parent(arguments.with_parent)
    installation = Installation(arguments.data)
    lock(installation)

    async def supervise() -> int:
        return await Supervisor(installation, specs_of(installation)).run(arguments.ready_fd)

    sys.exit(asyncio.run(supervise()))

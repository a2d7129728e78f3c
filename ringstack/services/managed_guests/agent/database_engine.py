"""The reconciliation and process supervision that PostgreSQL and MariaDB share.

The engine starts only from `apply`, so a guest that reboots cannot resume an outdated role. Its
configuration, keys and replication password are in /run, and never reach a clone or a backup.
"""

from __future__ import annotations

import hashlib
import json
import os
import select
import shutil
import signal
import subprocess
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, TypedDict, cast

from . import data_volume
from .data_volume import MIB, MOUNT_POINT, EngineError, make_directory, run, write_file
from .database_state import Database, DesiredState, ObservedState, ObservedUser, Role, Tombstone
from .engine import Machine
from .health import HealthMonitor
from .sql_clients import Client, Row

RUN_DIRECTORY = Path("/run/database")
PID_FILE = Path("/run/database.pid")
RECORD_FILE = MOUNT_POINT / "instance.json"
APPLY_TIMEOUT_S = 120
OBSERVE_TIMEOUT_S = 15
LOGIN_INTERVAL_S = 10  # An open session keeps working while the server accepts no new one.
STOP_TIMEOUT_S, KILL_TIMEOUT_S = 40, 10
LIST_BYTES_MAX = 12000
LIST_ROWS_MAX = 5000  # More rows than fit into LIST_BYTES_MAX.
OBJECT_RETRY_S = 15
# A copy of the volume may be given tombstones that ran before newer ones. An instance has at most
# 200 pending tombstones.
LEDGER_TOMBSTONES_MAX = 400


class Record(TypedDict):
    """The volume's owner, and the secret that prevents guessing passwords from the ledger."""

    instance_id: str
    salt: str


class Ledger(TypedDict):
    """The applied changes. The server stores them, so that clones and replicas share them.

    Attributes:
        tombstones: The IDs of the latest tombstones that have run, with or without success.
        digests: A digest of each applied object.
        failure: The errors of the tombstones in the latest change of the objects.
    """

    tombstones: list[str]
    digests: dict[str, str]
    failure: str


def digest(*values: object) -> str:
    """Return 32 hexadecimal digits that identify JSON values."""
    return hashlib.sha256(json.dumps(values).encode()).hexdigest()[:32]


def memory_mib() -> int:
    """Return the size of the guest's memory."""
    return int(Path("/proc/meminfo").read_text().split()[1]) // 1024


def group_grants(rows: Iterable[Row]) -> list[ObservedUser]:
    """Group rows with the columns `name`, `host` and `db` by user."""
    users: dict[tuple[str, str], list[str]] = {}
    for row in rows:
        users.setdefault((row["name"], row["host"]), []).extend(filter(None, [row["db"]]))
    return [{"name": name, "host": host, "databases": dbs} for (name, host), dbs in users.items()]


def _truncate(items: list[Any]) -> bool:
    size = 0
    for index, item in enumerate(items):
        size += len(json.dumps(item)) + 2
        if size > LIST_BYTES_MAX:
            del items[index:]
            return True
    return False


class DatabaseEngine(ABC):
    """An `Engine` for a database server, which runs as a child process."""

    os_user: str
    process_name: str
    stop_signal: signal.Signals
    directory: Path
    desired: DesiredState

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.log: deque[str] = deque(maxlen=8)
        self.needs_restart = False
        self._lock = threading.RLock()
        self._process: subprocess.Popen[str] | None = None
        self._probe_session: tuple[object, Client] | None = None
        self._login_s = 0.0
        self._health = HealthMonitor()
        self._role: Role | None = None
        self._may_be_writable = False
        self._restart_count = self._volume_gb = 0
        self._is_stopping = False
        self._object_error = ""
        self._retry_s: float | None = None

    @abstractmethod
    def initialize(self, directory: Path) -> None:
        """Create the engine's files in an empty directory."""

    @abstractmethod
    def prepare_start(self, *, is_clone: bool, is_first_start: bool) -> list[str]:
        """Prepare the files and return the command. Only a primary may start writable."""

    @abstractmethod
    def reconfigure(self, *, has_new_tls: bool) -> None:
        """Apply the settings to the running server."""

    @abstractmethod
    def connect(self, timeout_s: float = APPLY_TIMEOUT_S) -> Client:
        """Open a session as the superuser."""

    @abstractmethod
    def assume_role(self, client: Client) -> None:
        """Promote the server, or start or stop replication."""

    @abstractmethod
    def read_ledger(self, client: Client) -> str:
        """Return the text of the last `write_ledger`, or ""."""

    @abstractmethod
    def write_ledger(self, client: Client, text: str) -> None:
        """Store a text durably, in a place that is replicated and that no user can change."""

    @abstractmethod
    def set_system_users(self, client: Client) -> None:
        """Create the restricted root and the replication user, and set the latter's password."""

    @abstractmethod
    def set_root(self, client: Client) -> None:
        """Enable or disable the restricted root."""

    @abstractmethod
    def apply_tombstone(self, client: Client, tombstone: Tombstone) -> None:
        """Delete or rename an object, if it exists."""

    @abstractmethod
    def create_database(self, client: Client, database: Database) -> None:
        """Create a database, unless it exists."""

    @abstractmethod
    def set_password(self, client: Client, name: str, host: str, password: str) -> None:
        """Set a user's password, and create the user if necessary."""

    @abstractmethod
    def granted_databases(self, client: Client, name: str, host: str) -> set[str] | None:
        """Return the databases to which a user has access, or None if it does not exist."""

    @abstractmethod
    def grant(self, client: Client, name: str, host: str, database: str) -> None:
        """Give an existing user all rights of a grant, even if it already has some."""

    @abstractmethod
    def inspect(self, client: Client) -> ObservedState:
        """Query the server's state, databases and users."""

    @property
    def replication_password(self) -> str:
        """The replication password in a form that every engine accepts without quoting."""
        return digest(self.desired["replication_password"])

    def apply(self, desired: Mapping[str, Any]) -> None:
        with self._lock:
            self.desired = cast("DesiredState", desired)
            device = self.machine.data_device
            # A restart fences the primary: it ends every session, including privileged ones.
            is_demoted = self._may_be_writable and desired["role"] != "primary"
            is_restart = self._restart_count != desired["restart_count"] or self.needs_restart
            if is_demoted or is_restart or desired["volume_gb"] != self._volume_gb:
                self._health.reset()
            elif not self._is_running():  # The restart may precede every query that would fail.
                self._health.record(is_healthy=False)
            self._volume_gb = desired["volume_gb"]
            if is_demoted or is_restart or not self._is_running():
                self._stop_server()
            data_volume.mount(device, may_format=desired["is_new_volume"])
            try:
                if device and not data_volume.grow_online(device):
                    self._stop_server()
                    with self._health.volume_lock:
                        data_volume.grow_offline(device)
            finally:
                self._reconcile()
            if device and data_volume.device_bytes(device) < desired["volume_gb"] * 1024 * MIB:
                raise EngineError(f"The data volume has not reached {desired['volume_gb']} GiB.")

    def observe(self) -> Mapping[str, Any]:
        # Read the role first, so that the position of a fenced primary is its final one.
        role = self._role
        state: ObservedState = {"healthy": False, "error": "The engine is not running."}
        if role is not None:
            state = self._observe_server(role)
        if not os.path.ismount(MOUNT_POINT):
            return state
        usage, fault = shutil.disk_usage(MOUNT_POINT), self._health.fault()
        sizes = {"volume_used_bytes": usage.used, "volume_total_bytes": usage.total}
        return {**state, **sizes, "fault": fault}

    def _observe_server(self, role: Role) -> ObservedState:
        state: ObservedState
        try:
            if not self._is_running():  # A session can outlive PostgreSQL's main process.
                raise EngineError("The engine is not running.")
            state = self._probe()
            state["is_truncated"] = _truncate(state["databases"]) | _truncate(state["users"])
            state.update({"healthy": True, "role": role})
        except (EngineError, OSError) as error:
            state = {"healthy": False, "error": str(error)[:500]}
        self._health.record(is_healthy=state["healthy"])
        state["object_error"] = self._object_error
        is_retry_due = self._retry_s is not None and time.monotonic() > self._retry_s
        if is_retry_due or self.needs_restart or not self._is_running():
            threading.Thread(target=self._recover, daemon=True).start()
        return state

    def stop(self) -> None:
        self._is_stopping = True
        self._stop_server()

    def _probe(self) -> ObservedState:
        """Inspect the server in a persistent session, because a new one costs a process."""
        process, client = self._probe_session or (None, None)
        self._probe_session = None
        with ExitStack() as cleanup:
            if client:
                cleanup.enter_context(client)
            if client is None or process is not self._process:
                cleanup.close()
                process, client = self._process, self.connect(OBSERVE_TIMEOUT_S)
                cleanup.enter_context(client)
            elif time.monotonic() > self._login_s + LOGIN_INTERVAL_S:
                self.connect(OBSERVE_TIMEOUT_S).close()
                self._login_s = time.monotonic()
            state = self.inspect(client)
            cleanup.pop_all()
        self._probe_session = process, client
        return state

    def _recover(self) -> None:
        """Apply the desired state again, and repeat that until the server runs."""
        while not self._is_stopping and self._lock.acquire(blocking=False):
            try:
                self.apply(self.desired)
            except (EngineError, OSError) as error:
                self.log.append(str(error))
                print(f"Could not restart {self.process_name}: {error}", flush=True)
            finally:
                self._lock.release()
            self.machine.report_now()
            if self._role is not None:
                return
            time.sleep(10)

    def _is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def _stop_server(self) -> None:
        """Stop the server, which an earlier agent process may have started.

        A server that does not stop in time is killed, and recovers from its log at the next start.
        """
        self._role = None
        self._signal_processes(signal.SIGCONT)
        with suppress(FileNotFoundError, ProcessLookupError):
            pid = int(PID_FILE.read_text())
            if Path(f"/proc/{pid}/comm").read_text().strip() == self.process_name:
                with os.fdopen(os.pidfd_open(pid)) as process:
                    signal.pidfd_send_signal(process.fileno(), self.stop_signal)
                    select.select([process], [], [], STOP_TIMEOUT_S)
        # A child that outlives PostgreSQL's main process would prevent every later start.
        deadline_s = time.monotonic() + KILL_TIMEOUT_S
        while self._signal_processes(signal.SIGKILL):
            if time.monotonic() > deadline_s:
                raise EngineError(f"{self.process_name} cannot be killed. Reboot the instance.")
            time.sleep(0.05)
        if self._process:
            self._process.wait(KILL_TIMEOUT_S)
        self._may_be_writable = self.needs_restart = False

    def _signal_processes(self, number: signal.Signals) -> bool:
        """Send a signal to the live processes of the server's user. Return True if it has any."""
        options = f"-{number:d}", "--count", "--runstates=D,R,S,T,t", f"--uid={self.os_user}"
        return int(run("pkill", *options, accept=(0, 1)).split()[-1]) > 0

    def signal_server(self, number: signal.Signals) -> None:
        """Send a signal to the running server."""
        if self._process:
            self._process.send_signal(number)

    def _reconcile(self) -> None:
        desired = self.desired
        make_directory(RUN_DIRECTORY, self.os_user)
        tls = cast("dict[str, str]", desired["tls"])
        changes = [
            write_file(RUN_DIRECTORY / f"{name}.pem", tls[name], self.os_user)
            for name in ("key", "certificate", "ca")
        ]
        if not self.directory.exists():
            self._create_files()
        record: Record = {"instance_id": "", "salt": os.urandom(16).hex()}
        if RECORD_FILE.exists():
            record = json.loads(RECORD_FILE.read_text())
        self._may_be_writable |= desired["role"] == "primary"
        if not self._is_running():
            self._start_server(record)
        self._wait_for_server()
        self.reconfigure(has_new_tls=any(changes))
        with self.connect() as client:
            self.assume_role(client)
            self._role = desired["role"]
            if desired["role"] == "primary":
                self._apply_objects(client, record["salt"])
            else:
                self._object_error, self._retry_s = "", None

    def _create_files(self) -> None:
        if not self.desired["is_new_volume"]:
            raise EngineError(f"The volume is not new, but it contains no {self.directory.name}.")
        staging = MOUNT_POINT / "initializing"
        if staging.exists():
            shutil.rmtree(staging)
        make_directory(staging, self.os_user)
        self.initialize(staging)
        run("sync", "-f", staging)
        staging.rename(self.directory)
        data_volume.sync_directory(MOUNT_POINT)

    def _start_server(self, record: Record) -> None:
        is_clone = record["instance_id"] != self.desired["instance_id"]
        command = self.prepare_start(is_clone=is_clone, is_first_start=not PID_FILE.exists())
        if is_clone:
            record["instance_id"] = self.desired["instance_id"]
            write_file(RECORD_FILE, json.dumps(record))
        if self._is_stopping:
            raise EngineError("The guest is shutting down.")
        self.log.clear()
        self._restart_count = self.desired["restart_count"]
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            user=self.os_user,
            group=self.os_user,
            extra_groups=[],
            # A replica's libpq fails if it cannot search HOME for a client certificate.
            env=os.environ | {"HOME": str(RUN_DIRECTORY)},
            start_new_session=True,
            errors="replace",
        )
        write_file(PID_FILE, str(self._process.pid))
        threading.Thread(target=self._read_log, args=[self._process], daemon=True).start()

    def _read_log(self, process: subprocess.Popen[str]) -> None:
        # Clients can flood the log, and the serial console is slow. Only the last lines are stored.
        assert process.stdout
        with process.stdout as stream:
            while line := stream.readline(300):
                self.log.append(line.strip())

    def _wait_for_server(self) -> None:
        deadline = time.monotonic() + APPLY_TIMEOUT_S
        while self._role is None:
            try:
                with self.connect():
                    return
            except (EngineError, OSError) as error:
                is_running = self._is_running()
                time.sleep(0.2)
                if not is_running or time.monotonic() > deadline:
                    reason = str(error) if is_running else " ".join(self.log.copy())[-800:]
                    raise EngineError(f"{self.process_name} has not started: {reason}") from error

    def _apply_objects(self, client: Client, salt: str) -> None:
        """Apply the objects that changed. A failed object is reported, and blocks nothing else."""
        desired, stored = self.desired, self.read_ledger(client)
        ledger: Ledger = {"tombstones": [], "digests": {}, "failure": ""}
        ledger = json.loads(stored) if stored else ledger
        digests, keys = ledger["digests"], set()
        errors: dict[str, str] = {}
        changed: set[str] = set()

        def save() -> None:
            nonlocal stored
            if (text := json.dumps(ledger)) != stored:
                self.write_ledger(client, text)
                stored = text

        def ensure(name: str, aspect: str, action: Callable[..., None], *arguments: Any) -> None:
            keys.add(key := digest(name, aspect))
            value = digest(salt, arguments, inputs.get((name, aspect)))
            if digests.get(key) != value and name not in errors:
                try:
                    action(client, *arguments)
                except EngineError as error:
                    errors[name] = f"{name}: {error}"
                else:
                    digests[key] = value
                    changed.add(name)

        # The values besides its arguments whose change repeats an action, by name and aspect.
        inputs: dict[tuple[str, str], object] = {
            ("system users", ""): [desired["replication_password"]],
            ("root", ""): [
                desired["root_enabled"],
                desired["root_password"],
                desired["root_password_id"],
            ],
        }
        ensure("system users", "", self.set_system_users)
        if errors:
            raise EngineError(f"Could not apply the {errors['system users']}")
        ensure("root", "", self.set_root)
        has_run_tombstones = self._run_tombstones(client, ledger, save)
        for database in desired["databases"]:
            ensure(f"database {database['name']}", "", self.create_database, database)
        grant_ids = desired.get("grant_ids", {})  # The state that an older release stored has none.
        for user in desired["users"]:
            name, host, grants = f"user {user['name']}", user["host"], user["databases"]
            if (password := user["password"]) is not None:
                inputs[name, f"password {host}"] = user["password_id"]
                ensure(name, f"password {host}", self.set_password, user["name"], host, password)
            if any(f"database {database}" in changed for database in grants):
                digests.pop(digest(name, f"grants {host}"), None)
            ensure(name, f"grants {host}", self._add_grants, user["name"], host, grants)
            for granted, grant_id in grant_ids.get(user["name"], {}).items():
                if granted in grants:
                    inputs[name, aspect := f"grant {host} {granted}"] = grant_id
                    ensure(name, aspect, self._repeat_grant, user["name"], host, granted)
        ledger["digests"] = {key: value for key, value in digests.items() if key in keys}
        if changed and not has_run_tombstones:
            ledger["failure"] = ""
        self._object_error = "; ".join(filter(None, [ledger["failure"], *errors.values()]))[:800]
        self._retry_s = time.monotonic() + OBJECT_RETRY_S if errors else None
        save()

    def _add_grants(self, client: Client, name: str, host: str, databases: list[str]) -> None:
        """Grant the databases that a user lacks. Rights that SQL revoked in others stay revoked."""
        if (granted := self.granted_databases(client, name, host)) is not None:
            for database in set(databases) - granted:
                self.grant(client, name, host, database)

    def _repeat_grant(self, client: Client, name: str, host: str, database: str) -> None:
        if self.granted_databases(client, name, host) is not None:
            self.grant(client, name, host, database)

    def _run_tombstones(self, client: Client, ledger: Ledger, save: Callable[[], None]) -> bool:
        """Run the new tombstones, and return True if there are any.

        A failed tombstone is never repeated, because the name may be in use again by then.
        """
        tombstones, done = self.desired["tombstones"], set(ledger["tombstones"])
        pending = [tombstone for tombstone in tombstones if tombstone["id"] not in done]
        del ledger["tombstones"][:-LEDGER_TOMBSTONES_MAX]
        failures: list[str] = []
        for tombstone in pending:
            kind, host = tombstone["kind"], tombstone["host"]
            name = f"{'user' if kind == 'grant' else kind} {tombstone['name']}"
            prefix = f"{name} was not {'renamed' if tombstone['new_name'] else 'deleted'}"
            aspects = ["", f"password {host}"]
            if kind == "grant":
                prefix, aspects = f"{name} still has access to {tombstone['database']}", []
            for aspect in (*aspects, f"grants {host}"):
                ledger["digests"].pop(digest(name, aspect), None)
            ledger["tombstones"].append(tombstone["id"])
            if kind == "database":  # Not even a crash may repeat the loss of data.
                ledger["failure"] = f"the deletion of {name} was interrupted"
                save()
            try:
                self.apply_tombstone(client, tombstone)
            except EngineError as error:
                failures.append(f"{prefix}: {error}")
            ledger["failure"] = "; ".join(failures)[:800]
            save()
        return bool(pending)

"""The engine that runs a guest's part of one Spark job run, at most once."""

from __future__ import annotations

import contextlib
import gzip
import http.client
import http.server
import json
import os
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, cast

from . import spark_config
from .engine import Machine
from .spark_config import MASTER_PORT, USER_ID
from .spark_logs import Log, put_object
from .spark_state import Credentials, SparkDesired, SparkObserved

DIRECTORY = Path("/var/lib/spark")
POLL_INTERVAL_S = 0.25
COPY_INTERVAL_S = 2
UPLOAD_INTERVAL_S = 15
MASTER_TIMEOUT_S = 1200
STOP_TIMEOUT_S = 10
FINAL_UPLOAD_ATTEMPTS = 3
# The job cannot gain privileges, and the kernel kills it before the agent if memory runs out.
CONFINEMENT = ("/usr/bin/setpriv", "--no-new-privs", "/usr/bin/choom", "-n", "500", "--")


class RunFailed(Exception):
    """A failure that has no exit status."""


class SparkEngine:
    """The Spark processes of one guest, which one thread starts and supervises.

    The file `state.json` exists before any process does. An agent that finds it after a restart
    reports the stored result, or a failure, and never starts the job again.
    """

    def __init__(self, machine: Machine, directory: Path = DIRECTORY) -> None:
        self._machine = machine
        self._directory = directory
        self._desired: SparkDesired
        self._logs = {"stdout": Log(), "stderr": Log()}
        self._uploaded_sizes: dict[str, int] = {}
        self._threads: list[threading.Thread] = []
        self._supervisor: threading.Thread | None = None
        self._cancelled = threading.Event()
        self._ended = threading.Event()
        self._state: SparkObserved = {
            "phase": "waiting",
            "exit_code": None,
            "failure": "",
            "stdout": {"offset": 0, "text": ""},
            "stderr": {"offset": 0, "text": ""},
            "logs_uploaded": False,
            "log_error": "",
        }
        if (directory / "state.json").exists():
            self._kill_job_processes()
            self._state = json.loads((directory / "state.json").read_bytes())
            if self._state["phase"] != "finished":
                self._state["failure"] = "The server or its agent restarted during the job."
                self._state["phase"] = "finished"

    def apply(self, desired: Mapping[str, Any]) -> None:
        """Store the key, and start or cancel the job."""
        self._desired = cast("SparkDesired", desired)
        if desired["cancel"]:
            self._cancelled.set()
        is_ready = desired["role"] == "single" or desired["master_address"] or desired["cancel"]
        if is_ready and self._state["phase"] == "waiting":
            self._store(self._state | {"phase": "starting"})
            self._state["phase"] = "starting"
            self._supervisor = _start_thread(self._supervise)

    def observe(self) -> SparkObserved:
        """Return the phase, the result and the end of the output."""
        if self._state["phase"] == "finished":
            return self._state
        stdout, stderr = self._logs["stdout"].tail(), self._logs["stderr"].tail()
        return self._state | {"stdout": stdout, "stderr": stderr}

    def stop(self) -> None:
        """End the job and upload its logs."""
        if self._supervisor and self._supervisor.is_alive():
            if not self._ended.is_set():
                self._state["failure"] = "The server was shut down during the job."
            self._cancelled.set()
            self._supervisor.join(3 * STOP_TIMEOUT_S)

    def _store(self, state: SparkObserved) -> None:
        self._directory.mkdir(exist_ok=True)
        temporary = self._directory / "state.new"
        temporary.write_text(json.dumps(state))
        _sync(temporary)
        temporary.replace(self._directory / "state.json")
        _sync(self._directory)

    def _supervise(self) -> None:
        self._threads.append(_start_thread(self._publish_output))
        try:
            self._state["exit_code"] = self._run()
        except Exception as error:  # Every failure must end the run, and the report names it.
            self._state["failure"] = f"Could not run Spark: {error}"[:500]
        try:
            self._ended.set()
            self._kill_job_processes()
            for thread in self._threads:
                thread.join()
            self._copy_executor_output()
            for attempt in range(FINAL_UPLOAD_ATTEMPTS if self._desired["log_uri"] else 0):
                time.sleep(attempt)
                if self._upload_logs():
                    self._state["logs_uploaded"] = True
                    break
        finally:
            self._state = self.observe() | {"phase": "finished"}
            self._machine.report_now()
        self._store(self._state)

    def _run(self) -> int | None:
        """Run the main process and return its exit status, or None if it never started."""
        desired, role = self._desired, self._desired["role"]
        if self._cancelled.is_set():
            return None
        environment = self._configure()
        master = None
        if role == "master":
            master = self._spawn(spark_config.master_command(), environment, "stderr")
        deadline = time.monotonic() + MASTER_TIMEOUT_S
        while role != "single" and not _is_listening(desired["master_address"]):
            _check_master(master)
            if time.monotonic() > deadline:
                raise RunFailed(f"the master did not start within {MASTER_TIMEOUT_S} seconds")
            if self._cancelled.wait(POLL_INTERVAL_S):
                return None
        if role == "worker":
            command = spark_config.worker_command(desired, f"{self._directory}/job/work")
            process = self._spawn(command, environment, "stderr")
        else:
            environment |= spark_config.driver_environment(desired)
            process = self._spawn(spark_config.submit_command(desired), environment, "stdout")
        self._state["phase"] = "running"
        self._machine.report_now()
        while process.poll() is None and not self._cancelled.wait(POLL_INTERVAL_S):
            _check_master(master)
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(STOP_TIMEOUT_S)
        process.kill()
        status = process.wait()
        return status if status >= 0 else 128 - status

    def _configure(self) -> dict[str, str]:
        """Write Spark's configuration, serve the role's key and return the environment."""
        desired, machine, directory = self._desired, self._machine, self._directory
        options = spark_config.java_options(str(directory), is_emulated=_is_emulated())
        settings = spark_config.spark_settings(desired, machine.s3_endpoint, options)
        certificate = machine.ca_file.read_text()
        files = {
            "spark-defaults.conf": spark_config.properties_text(settings).encode(),
            "log4j2.properties": spark_config.LOG4J_PROPERTIES.encode(),
            "trust.jks": spark_config.trust_store(ssl.PEM_cert_to_DER_cert(certificate.strip())),
            "ca.pem": certificate.encode(),
        }
        for path in (directory, directory / "conf", directory / "job"):
            path.mkdir(exist_ok=True)
            path.chmod(0o755)
        os.chown(directory / "job", USER_ID, USER_ID)
        for name, content in files.items():
            (directory / "conf" / name).write_bytes(content)
            (directory / "conf" / name).chmod(0o644)
        address = "127.0.0.1"
        if desired["role"] != "single":
            with socket.socket(type=socket.SOCK_DGRAM) as probe:  # This sends no packet.
                probe.connect((desired["master_address"], MASTER_PORT))
                address = probe.getsockname()[0]
        server = serve_credentials(lambda: self._desired["credentials"])
        return spark_config.environment(desired, str(directory), address, options) | {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"http://127.0.0.1:{server.server_address[1]}/",
            "AWS_ENDPOINT_URL": machine.s3_endpoint,
            "AWS_CA_BUNDLE": f"{directory}/conf/ca.pem",
        }

    def _spawn(
        self, command: list[str], environment: dict[str, str], stdout_log: str
    ) -> subprocess.Popen[bytes]:
        with contextlib.ExitStack() as stack:
            pipes = []
            for name in (stdout_log, "stderr"):
                reader, writer = os.pipe()
                stack.callback(os.close, writer)
                pipes.append(writer)
                self._threads.append(_start_thread(self._logs[name].copy_pipe, reader))
            streams = {"stdout": pipes[0], "stderr": pipes[1]}
            return _start_as_job(command, env=environment, cwd=self._directory / "job", **streams)

    def _kill_job_processes(self) -> None:
        """Kill every process of the job's user, also those that left their process group."""
        _start_as_job(["/bin/sh", "-c", "kill -KILL -1"], stderr=subprocess.DEVNULL).wait()

    def _publish_output(self) -> None:
        upload_time = time.monotonic()
        while not self._ended.wait(COPY_INTERVAL_S):
            self._copy_executor_output()
            if self._desired["log_uri"] and time.monotonic() > upload_time + UPLOAD_INTERVAL_S:
                self._upload_logs()
                upload_time = time.monotonic()

    def _copy_executor_output(self) -> None:
        if self._desired["role"] == "worker":
            for name, log in self._logs.items():
                paths = sorted(self._directory.glob(f"job/work/*/*/{name}*"), key=_rotation_order)
                log.copy_files(paths, USER_ID)

    def _upload_logs(self) -> bool:
        """Upload the logs that have changed, and return True if that succeeded."""
        desired = self._desired
        number = desired["worker_number"]
        process = f"SPARK_EXECUTOR/{number}" if desired["role"] == "worker" else "SPARK_DRIVER"
        for name, log in self._logs.items():
            uri, size = f"{desired['log_uri'].rstrip('/')}/{process}/{name}.gz", log.size
            if size != self._uploaded_sizes.get(name):
                try:
                    put_object(self._machine, desired, uri, gzip.compress(log.content(), 1))
                except (OSError, http.client.HTTPException) as error:
                    self._state["log_error"] = f"Could not upload {uri[:300]}: {error}"[:700]
                    return False
                self._uploaded_sizes[name] = size
        self._state["log_error"] = ""
        return True


def create_engine(machine: Machine) -> SparkEngine:
    """Return the engine of a Spark guest."""
    return SparkEngine(machine)


def serve_credentials(current_key: Callable[[], Credentials]) -> http.server.HTTPServer:
    """Serve the current key on loopback, in the format of the SDKs' container provider."""

    class Handler(http.server.BaseHTTPRequestHandler):
        timeout = 30

        def do_GET(self) -> None:
            key = current_key()
            document = {
                "AccessKeyId": key["access_key_id"],
                "SecretAccessKey": key["secret_access_key"],
                "Token": key["session_token"],
                "Expiration": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(key["expires_s"])),
            }
            self.send_response_only(http.HTTPStatus.OK)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

    server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
    _start_thread(server.serve_forever)
    return server


def _start_as_job(command: list[str], **options: Any) -> subprocess.Popen[bytes]:
    return subprocess.Popen(  # noqa: S603
        [*CONFINEMENT, *command],
        stdin=subprocess.DEVNULL,
        user=USER_ID,
        group=USER_ID,
        extra_groups=[],
        start_new_session=True,
        **options,
    )


def _start_thread(target: Callable[..., None], *arguments: Any) -> threading.Thread:
    thread = threading.Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread


def _rotation_order(path: Path) -> tuple[Path, bool, str]:
    """Sort `stderr--TIME`, which is a rotated file, before the current `stderr`."""
    return path.parent, "--" not in path.name, path.name


def _check_master(master: subprocess.Popen[bytes] | None) -> None:
    if master and master.poll() is not None:
        raise RunFailed(f"the master exited with status {master.returncode}")


def _is_listening(address: str) -> bool:
    with socket.socket() as probe:
        probe.settimeout(2)
        return probe.connect_ex((address, MASTER_PORT)) == 0


def _is_emulated() -> bool:
    sources = Path("/sys/devices/system/clocksource/clocksource0/available_clocksource")
    return not sources.exists() or "kvm-clock" not in sources.read_text()


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)

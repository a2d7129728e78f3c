"""The start-up time and idle memory of the storage and test profiles, beside MinIO and moto.

Run it with `python -m bench.startup [ROUNDS]`. It includes `minio` and `moto_server` if they are on
the PATH. Every round starts each server with no data, and the results are medians.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from bench.processes import cpu_seconds, memory_bytes
from core.aws.s3_signature import Account, headers_for
from ringstack.machine.ports import free_port

IDLE_S, TIMEOUT_S = 8.0, 60.0
COMMANDS = {
    "storage profile": "ringstack up --profile=storage --data=data --api-port=0 --object-port={}",
    "test profile": "ringstack test start --object-port={}",
    "MinIO": "minio server data --address=127.0.0.1:{}",
    "moto": "moto_server --port={}",
}


def _request_s(host: str, method: str, path: str, headers: dict[str, str]) -> float:
    started = time.monotonic()
    with contextlib.closing(HTTPConnection(host, timeout=TIMEOUT_S)) as connection:
        connection.request(method, path, headers=headers)
        if (status := connection.getresponse().status) != 200:
            raise ConnectionError(f"{method} {path} returned {status}")
    return time.monotonic() - started


def _create_bucket(host: str, account: Account) -> None:
    deadline, now_us = time.monotonic() + TIMEOUT_S, time.time_ns() // 1000
    headers = headers_for(account, "PUT", host, "/first", query="", body=b"", now_us=now_us)
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError):
            _request_s(host, "PUT", "/first", headers)
            return
        time.sleep(0.02)
    raise TimeoutError(f"{host} did not create a bucket within {TIMEOUT_S} s")


def measure(name: str, directory: Path) -> dict[str, float]:
    """Start a server and return its figures. It is ready when it has created a bucket."""
    account, port = Account("bench", secrets.token_hex(16), "us-east-1"), free_port("127.0.0.1")
    env = os.environ | {"XDG_STATE_HOME": str(directory)}
    env |= dict.fromkeys(("RINGSTACK_ADMIN_ACCESS_KEY", "MINIO_ROOT_USER"), account.access_key)
    env |= dict.fromkeys(("RINGSTACK_ADMIN_SECRET_KEY", "MINIO_ROOT_PASSWORD"), account.secret_key)
    command, started = COMMANDS[name].format(port).split(), time.monotonic()
    with subprocess.Popen(
        command, cwd=directory, env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as server:
        try:
            assert server.stdout is not None
            cloud = json.loads(server.stdout.readline()) if name == "test profile" else None
            _create_bucket(f"127.0.0.1:{port}", account)
            figures = {"ready s": time.monotonic() - started, "CPU s": cpu_seconds([server.pid])}
            time.sleep(IDLE_S)
            figures["idle MiB"] = memory_bytes([server.pid]) / (1 << 20)
            if cloud:
                host = urlsplit(cloud["control_url"]).netloc
                headers = {"Authorization": f"Bearer {cloud['control_token']}"}
                figures["new project s"] = _request_s(host, "POST", "/projects", headers)
                figures["reset s"] = _request_s(host, "POST", "/reset", headers)
            return figures
        finally:
            server.terminate()


def main(rounds: int = 3) -> None:
    """Measure the servers in interleaved rounds, and print one line for each."""
    results: dict[str, list[dict[str, float]]] = defaultdict(list)
    for name in [name for name in COMMANDS if shutil.which(COMMANDS[name].split()[0])] * rounds:
        print(f"starting {name}", file=sys.stderr)
        with tempfile.TemporaryDirectory() as directory:
            results[name].append(measure(name, Path(directory)))
    for name, runs in results.items():
        medians = (f"{key} {statistics.median(run[key] for run in runs):.2f}" for key in runs[0])
        print(f"{name:<16}", *medians, sep="   ")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:2]))

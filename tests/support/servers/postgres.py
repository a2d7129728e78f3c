"""A PostgreSQL server from Debian's package, in a temporary directory per session."""

from __future__ import annotations

import contextlib
import itertools
import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.support import tool_install

ROLE = "ringstack"


def programs() -> Path:
    """Return the directory of `initdb` and `pg_ctl`, installing them if needed."""

    def initdb_paths() -> list[Path]:
        return sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))

    tool_install.debian(lambda: set() if initdb_paths() else {"postgresql"})
    return initdb_paths()[-1].parent


class PostgresServer:
    """An unsynced test server that listens only on a socket in its own directory."""

    def __init__(self) -> None:
        self._bin = programs()
        self.directory = Path(tempfile.mkdtemp(prefix="pg-", dir="/tmp"))
        self._as_root = os.geteuid() == 0
        # A server that is restarted in a lab's namespace would be killed with that namespace.
        self._network = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        if self._as_root:
            account = pwd.getpwnam("postgres")
            os.chown(self.directory, account.pw_uid, account.pw_gid)
        data = str(self.directory / "data")
        self._run("initdb", "-D", data, "-A", "trust", "--no-sync", "-U", ROLE)
        self._start()
        self._numbers = itertools.count()

    def _start(self) -> None:
        options = f"-k {self.directory} -h '' -F -c max_connections=200"
        data, log = str(self.directory / "data"), str(self.directory / "log")
        self._run("pg_ctl", "-D", data, "-w", "-l", log, "-o", options, "start")

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the server for the duration of the block."""
        self._run("pg_ctl", "-D", str(self.directory / "data"), "-m", "fast", "stop")
        try:
            yield
        finally:
            self._start()

    def _run(self, program: str, *arguments: str) -> None:
        command = [str(self._bin / program), *arguments]
        if self._as_root:
            network = f"--net=/proc/{os.getpid()}/fd/{self._network}"
            command = ["nsenter", network, "runuser", "-u", "postgres", "--", *command]
        subprocess.run(command, check=True, capture_output=True, cwd="/")

    def new_database(self) -> str:
        """Create an empty database and return its SQLAlchemy URL."""
        name = f"test{next(self._numbers)}"
        self._run("createdb", "-h", str(self.directory), "-U", ROLE, name)
        return f"postgresql+asyncpg://{ROLE}@/{name}?host={self.directory}"

    def stop(self) -> None:
        """Stop the server and remove its directory."""
        self._run("pg_ctl", "-D", str(self.directory / "data"), "-m", "immediate", "stop")
        os.close(self._network)
        shutil.rmtree(self.directory, ignore_errors=True)

"""Detection and installation of PostgreSQL, Patroni, etcd and HAProxy."""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

from core.errors import Refused, Unavailable, failure_reason
from core.runtime.command import PATH
from core.runtime.system_packages import has_apt, install_advice

SYSTEM_PREFIX = Path("/usr")
VERSIONED_POSTGRESQL = ("lib/postgresql/*/bin/initdb", "pgsql-*/bin/initdb")
POSTGRESQL_VERSION_MIN = 15
# Debian 12 has Patroni 3, which lacks quorum commit.
PATRONI_VERSION = "4.1.5"
PATRONI_ENVIRONMENT = Path(f"/usr/local/lib/ringstack/patroni-{PATRONI_VERSION}")
PATRONI_PROGRAM = PATRONI_ENVIRONMENT / "bin" / "patroni"
PATRONI_STAMP = PATRONI_ENVIRONMENT / "installed"
PATRONI_REQUIREMENTS = f"""
    patroni=={PATRONI_VERSION} certifi==2026.10.19.post1 charset-normalizer==3.5.3 click==8.5.1
    dnspython==2.9.2 idna==3.22 prettytable==3.19.0 psutil==7.2.2 psycopg==3.3.11
    psycopg-binary==3.3.11 py-consul==1.8.0 python-dateutil==4.0.0 python-etcd==0.4.5 PyYAML==6.0.5
    requests==2.34.2 typing_extensions==4.16.0 urllib3==2.8.1 wcwidth==0.9.6 ydiff==1.4.2
""".split()
SYSTEM_PYTHON = "/usr/bin/python3"  # The database user may be unable to read this process's Python.
# The service that each Debian package would start.
SERVICES = {"etcd-server": "etcd", "haproxy": "haproxy"}
NO_DEFAULT_CLUSTER = Path("/etc/postgresql-common/createcluster.d/ringstack.conf")
INSTALL_TIMEOUT_S = 900.0

Report = Callable[[str], None]


def find_program(name: str) -> str | None:
    """Return the path of a system program, or None if it is not installed."""
    return shutil.which(name, path=PATH)


def _postgresql_directories() -> dict[int, Path]:
    """Return the program directory of each installed major version."""
    directories = {
        int(version): path.parent
        for pattern in VERSIONED_POSTGRESQL
        for path in SYSTEM_PREFIX.glob(pattern)
        if (version := path.parents[1].name.removeprefix("pgsql-")).isdecimal()
    }
    if not directories and (initdb := find_program("initdb")):
        with contextlib.suppress(Unavailable):
            if match := re.search(r"\d+", _run(initdb, "--version")):
                directories[int(match[0])] = Path(initdb).resolve().parent
    return directories


def postgresql_programs(version: int) -> Path:
    """Return the program directory of a major version. It exists only if that is installed."""
    return _postgresql_directories().get(version, SYSTEM_PREFIX / f"lib/postgresql/{version}/bin")


def postgresql_versions() -> list[int]:
    """Return the supported major versions whose server is installed, in ascending order."""
    return sorted(major for major in _postgresql_directories() if major >= POSTGRESQL_VERSION_MIN)


def missing_packages(*, is_controller: bool) -> list[str]:
    """Return the missing Debian packages, and "patroni" if that is missing."""
    is_installed = {"haproxy": bool(find_program("haproxy"))}
    if is_controller:
        is_installed |= {
            "etcd-server": bool(find_program("etcd")),
            "etcd-client": bool(find_program("etcdctl")),
            "postgresql": bool(postgresql_versions()),
            "patroni": PATRONI_STAMP.exists(),
        }
    return [name for name in is_installed if not is_installed[name]]


def install(report: Report, *, is_controller: bool) -> None:
    """Install the missing packages. The services of new Debian packages do not start.

    Raises:
        Refused: This process is not root, or a system without APT lacks packages.
        Unavailable: A command failed.
    """
    if not missing_packages(is_controller=is_controller):
        return
    if os.geteuid():
        raise Refused("NotRoot", "only root can install packages: run `sudo ringstack ha install`")
    with _installation_lock():  # Several nodes can share a machine.
        missing = missing_packages(is_controller=is_controller)
        debian = [name for name in missing if name != "patroni"]
        if "patroni" in missing and not _has_venv_module():
            debian.append("python3-venv")
        if debian and not has_apt():
            raise Refused("NoApt", f"packages are missing: {install_advice(*debian)}, then retry")
        if debian:
            report(f"installing {', '.join(debian)}")
            _install_debian(debian)
        if "patroni" in missing:
            report(f"installing Patroni {PATRONI_VERSION} in {PATRONI_ENVIRONMENT}")
            _run(SYSTEM_PYTHON, "-m", "venv", "--clear", PATRONI_ENVIRONMENT)
            pip = PATRONI_ENVIRONMENT / "bin" / "pip"
            _run(pip, "install", "--quiet", "--no-deps", *PATRONI_REQUIREMENTS)
            os.sync()
            PATRONI_STAMP.touch()


@contextlib.contextmanager
def _installation_lock() -> Iterator[None]:
    directory = PATRONI_ENVIRONMENT.parent
    directory.mkdir(exist_ok=True)
    directory.chmod(0o755)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _has_venv_module() -> bool:
    try:
        _run(SYSTEM_PYTHON, "-c", "import ensurepip")
    except Unavailable:
        return False
    return True


def _install_debian(packages: list[str]) -> None:
    services = [SERVICES[name] for name in packages if name in SERVICES]
    for service in services:  # A masked unit starts neither now nor at the next boot.
        mask = Path(f"/etc/systemd/system/{service}.service")
        if mask.parent.is_dir() and not os.path.lexists(mask):
            mask.symlink_to(os.devnull)
    install_command = ("apt-get", "install", "--yes", "--quiet", "--no-install-recommends")
    _run("apt-get", "update", "--quiet")
    if "postgresql" in packages:
        _run(*install_command, "postgresql-common")
        NO_DEFAULT_CLUSTER.parent.mkdir(exist_ok=True, mode=0o755)
        NO_DEFAULT_CLUSTER.write_text("create_main_cluster = false\n")
    try:
        _run(*install_command, *packages)
    finally:
        NO_DEFAULT_CLUSTER.unlink(missing_ok=True)
    for service in services:
        if not Path("/run/systemd/system").exists() and Path("/etc/init.d", service).exists():
            _run("update-rc.d", service, "disable")
            _run("invoke-rc.d", service, "stop")


def _run(*command: str | Path) -> str:
    # The environment can name a package mirror or a proxy.
    environment = os.environ | {"PATH": PATH, "DEBIAN_FRONTEND": "noninteractive"}
    environment.pop("PYTHONPATH", None)
    line = " ".join(map(str, command[:3]))
    try:
        result = subprocess.run(  # noqa: S603
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            env=environment,
            cwd="/",
            umask=0o022,
            timeout=INSTALL_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable("InstallFailed", f"`{line}` failed: {error}") from None
    if result.returncode:
        reason = failure_reason(result.returncode, result.stderr)
        raise Unavailable("InstallFailed", f"`{line}` failed: {reason}")
    return result.stdout

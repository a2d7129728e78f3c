"""Detection and installation of the prerequisites for guests and their networks.

`python -m ringstack.machine.compute_prerequisites` installs them with APT and must run as root.
`make setup` calls it. Functions import the compute and network services late, because both are
optional.
"""

from __future__ import annotations

import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from core.errors import RingstackError, Unavailable
from core.installation import AGENTS_SUFFIX, Installation
from core.runtime.system_packages import has_apt, install_advice
from ringstack.machine.privileges import find_system_tools

INSTALLED_COMMAND = Path("/usr/local/bin/ringstack")  # Created by `make install`.
PACKAGES = {  # Debian package of each program.
    "qemu-system-x86_64": "qemu-system-x86",
    "libvirtd": "libvirt-daemon",
    "virtlogd": "libvirt-daemon",
    "ssh": "openssh-client",  # Used by the demo.
}
HAPROXY = "haproxy"  # For load balancers.
TOOLS = {
    "haproxy": HAPROXY,
    # Tools for non-raw images and for `ringstack volume attach`.
    "qemu-img": "qemu-utils",
    "nbdfuse": "libnbd-bin",
    "nbdkit": "nbdkit",
    "fusermount3": "fuse3",
    # Tools for the ephemeral disks of servers.
    "mke2fs": "e2fsprogs",
    "mkfs.vfat": "dosfstools",
    "mkfs.xfs": "xfsprogs",
}
# Derived from the socket path limit in unix(7).
DATA_BYTES_MAX = 107 - len("/compute/sock/libvirt-admin-sock")
# The path that computed/console_proxy.py reads.
NOVNC = Path("/usr/local/share/ringstack/novnc")
PROGRESS_S = 5.0
URL = re.compile(r"[a-z+]+://\S*")  # The address of a private mirror may hold a password.
# Debian 12 creates this account only with the package of the system's own libvirt service.
ADD_ACCOUNT = "useradd -r -M -d /var/lib/libvirt -s /usr/sbin/nologin libvirt-qemu"


def missing_packages() -> list[str]:
    """Return the Debian names of the required packages that are missing."""
    from computed.agent import libvirt_loader, system_files
    from networkd.agent import prerequisites

    packages = {**PACKAGES, **prerequisites.PROGRAMS}
    missing = {packages[name] for name in packages if shutil.which(name) is None}
    if not system_files.has_qemu_driver():
        missing.add("libvirt-daemon-driver-qemu")
    if not libvirt_loader.is_installed():
        missing.add(libvirt_loader.PACKAGE)
    return sorted(missing)


def missing_tool_packages() -> list[str]:
    """Return the Debian packages of missing optional tools. Guests can run without these tools."""
    from computed.agent.system_files import uefi_firmware

    programs = {TOOLS[name] for name in TOOLS if shutil.which(name) is None}
    # The firmware is for images that require UEFI.
    return sorted(programs if uefi_firmware() else {*programs, "ovmf"})


def has_account() -> bool:
    """Return True if the account that libvirt's QEMU driver needs exists."""
    from computed.agent.system_files import qemu_account

    return qemu_account() is not None


def has_novnc() -> bool:
    """Return True if noVNC, which the graphical console needs, is installed."""
    return any((path / "core" / "rfb.js").exists() for path in (NOVNC, Path("/usr/share/novnc")))


def is_complete() -> bool:
    """Return True if the required packages, libvirt's QEMU user account and noVNC are present."""
    return not missing_packages() and has_account() and has_novnc()


def sudo_command() -> str:
    """Return the command that runs `ringstack` with `sudo`.

    It uses the full path unless `make install` has put `ringstack` on sudo's PATH.
    """
    program = Path(sys.prefix) / "bin" / "ringstack"
    installed = INSTALLED_COMMAND.resolve() == program.resolve()
    return f"sudo {'ringstack' if installed else shlex.quote(str(program))}"


def missing_reason(data: Path | None = None) -> str:
    """Return the reason that guests cannot run, with a remedy, or "" if they can.

    If `data` is given, the length of that data directory's path is also checked. Root is not
    required if that cloud has separately supervised agents.
    """
    if reason := _architecture_problem():
        return reason
    if data is not None and (agents := Installation(data).separate_agents()):
        data = agents.data
    is_separate = data is not None and data.name.endswith(AGENTS_SUFFIX)
    if os.geteuid() != 0 and not is_separate:
        return (
            f"networks and servers require root: run `ringstack down`, then `{sudo_command()} up`"
        )
    if data is not None and len(os.fsencode(data)) > DATA_BYTES_MAX:
        return (
            f"the --data path is longer than {DATA_BYTES_MAX} bytes, which is too long for "
            "guest sockets"
        )
    return _software_problem(needs_novnc=not is_separate)


def _architecture_problem() -> str:
    machine = platform.machine()
    return "" if machine == "x86_64" else f"servers require an x86-64 processor, not {machine}"


def _software_problem(*, needs_novnc: bool) -> str:
    from computed.agent import libvirt_loader

    packages = missing_packages()
    if needs_novnc and not has_novnc():
        packages.append("novnc")
    if packages:
        return install_advice(*packages, *missing_tool_packages())
    if not has_account():
        return f"libvirt's account does not exist: run `sudo {ADD_ACCOUNT}`"
    try:
        libvirt_loader.check()
    except Unavailable as error:
        return error.message
    return ""


def install(report: Callable[[str], None] = lambda _: None) -> None:
    """Install missing prerequisites, optional tools and guest image build packages.

    `report` receives the progress lines.

    Raises:
        subprocess.CalledProcessError: A command failed. The error holds its output.
        RingstackError: HAProxy could not be installed.
    """
    from ringstack.image_builder.image import missing_packages as missing_for_image
    from ringstack.noded.database_cluster import packages as cluster_packages

    missing = {*missing_packages(), *missing_tool_packages(), *missing_for_image()}
    if package_names := sorted(missing - {HAPROXY}):
        report("[1/3] Updating the package lists")
        run_with_progress(["apt-get", "update"], report)
        report(f"[2/3] Installing {len(package_names)} packages and their dependencies")
        command = ["apt-get", "install", "-y", "--no-install-recommends", *package_names]
        run_with_progress(command, report)
    report("[3/3] Installing noVNC and the account for libvirt")
    if not has_account():
        subprocess.run(ADD_ACCOUNT.split(), check=True, capture_output=True, text=True)
    if not has_novnc():
        install_novnc()
    if HAPROXY in missing:  # This installer keeps Debian's own HAProxy service from starting.
        cluster_packages.install(report, is_controller=False)


def run_with_progress(command: list[str], report: Callable[[str], None]) -> None:
    """Run an apt command, and report its latest line of output every `PROGRESS_S` seconds.

    Raises:
        subprocess.CalledProcessError: The command failed. The error holds its output.
    """
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    started = time.monotonic()
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        while True:
            try:
                output, errors = process.communicate(timeout=PROGRESS_S)
                break
            except subprocess.TimeoutExpired as running:
                lines = (running.output or b"").decode(errors="replace").strip().splitlines()
                latest = URL.sub("", lines[-1])[:80] if lines else ""
                report(f"      {time.monotonic() - started:3.0f} s  {latest}")
    if process.returncode:
        raise subprocess.CalledProcessError(
            process.returncode, command, output, errors.decode(errors="replace")
        )


def install_novnc() -> None:
    """Install only the JavaScript files from Debian's noVNC package.

    Its dependencies, Node.js and a proxy, are not needed.
    """
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch).chmod(0o755)  # apt downloads as an unprivileged user.
        download = ["apt-get", "download", "-qq", "novnc"]
        subprocess.run(download, check=True, cwd=scratch, capture_output=True, text=True)
        package = next(Path(scratch).glob("novnc_*.deb"))
        unpack = ["dpkg-deb", "-x", str(package), f"{scratch}/x"]
        subprocess.run(unpack, check=True, capture_output=True, text=True)
        NOVNC.parent.mkdir(parents=True, exist_ok=True)
        shutil.rmtree(NOVNC, ignore_errors=True)
        shutil.copytree(
            f"{scratch}/x/usr/share/novnc", NOVNC, symlinks=False, ignore_dangling_symlinks=True
        )


def main() -> None:
    """Install the packages needed to run guests, or print why they cannot be installed.

    A failure is not fatal, because the other services work without these packages.
    """
    find_system_tools()
    if _architecture_problem() or not has_apt():
        if reason := _architecture_problem() or _software_problem(needs_novnc=True):
            sys.stdout.write(f"no servers on this machine: {reason}\n")
        return
    if os.geteuid() != 0:
        setup_hint = (
            "" if is_complete() and not missing_tool_packages() else "`sudo make setup`, and "
        )
        sys.stdout.write(
            f"servers and networks need {setup_hint}`sudo make up` or `{sudo_command()} up`\n"
        )
        return
    if not is_complete() or missing_tool_packages():
        sys.stdout.write(
            "installing packages for servers and volumes (QEMU, libvirt, dnsmasq, NBD, HAProxy)\n"
        )
        sys.stdout.flush()
        try:
            install(lambda line: print(line, flush=True))
        except subprocess.CalledProcessError as error:
            sys.stdout.write(f"installation is incomplete: `{' '.join(error.cmd)}` failed\n")
            sys.stdout.writelines(f"  {line}\n" for line in (error.stderr or "").splitlines()[-3:])
            sys.stdout.write("the other services are not affected; run `make setup` to retry\n")
        except RingstackError as error:
            sys.stdout.write(f"load balancers are unavailable: {error.message}\n")
            sys.stdout.write("the other services are not affected; run `make setup` to retry\n")


if __name__ == "__main__":
    main()

"""What a machine needs to run guests and their networks: whether it is there, and how it gets there.

`python -m cli.cloud.compute_prerequisites` installs it on Debian, as root; `make setup` calls it.
"""

from __future__ import annotations

import os
import pwd
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from cli.main import find_system_tools
from computed.agent.domain_xml import OVMF
from networkd.agent import prerequisites

COMPUTE = "compute"
INSTALLED = Path("/usr/local/bin/ringstack")  # by `make install`
PACKAGES = {  # program: package of Debian
    "qemu-system-x86_64": "qemu-system-x86",
    "libvirtd": "libvirt-daemon",
    "virtlogd": "libvirt-daemon",
    "ssh": "openssh-client",  # of the demonstration
    **prerequisites.PROGRAMS,
}
TOOLS = {  # of images in other forms than raw, and of `ringstack volume attach`
    "qemu-img": "qemu-utils",
    "nbdfuse": "libnbd-bin",
    "nbdkit": "nbdkit",
    "fusermount3": "fuse3",
    # for the ephemeral disks of servers
    "mke2fs": "e2fsprogs",
    "mkfs.vfat": "dosfstools",
    "mkfs.xfs": "xfsprogs",
}
TOOL_FILES = {Path(OVMF.code): "ovmf"}  # of images that ask for UEFI
FILES = {
    Path("/usr/lib/x86_64-linux-gnu/libvirt/connection-driver/libvirt_driver_qemu.so"): (
        "libvirt-daemon-driver-qemu"
    ),
    Path("/usr/lib/python3/dist-packages/libvirt.py"): "python3-libvirt",
}
DATA_BYTES_MAX = 107 - len("/compute/sock/libvirt-admin-sock")  # of a socket's name: unix(7)
NOVNC = Path("/usr/local/share/ringstack/novnc")  # where computed/console_proxy.py looks
ACCOUNT = "libvirt-qemu"  # libvirt looks it up even where it is not used


def packages() -> list[str]:
    """Packages of Debian that are missing."""
    programs = {PACKAGES[name] for name in PACKAGES if shutil.which(name) is None}
    return sorted(programs | {FILES[path] for path in FILES if not path.exists()})


def tool_packages() -> list[str]:
    """Packages of tools that guests do without, and that are missing."""
    programs = {TOOLS[name] for name in TOOLS if shutil.which(name) is None}
    return sorted(programs | {TOOL_FILES[path] for path in TOOL_FILES if not path.exists()})


def has_account() -> bool:
    """The account that libvirt's QEMU driver wants to know is there."""
    return any(one.pw_name == ACCOUNT for one in pwd.getpwall())


def has_novnc() -> bool:
    """The screen's page has its JavaScript."""
    return any((path / "core" / "rfb.js").exists() for path in (NOVNC, Path("/usr/share/novnc")))


def complete() -> bool:
    """Nothing is missing."""
    return not packages() and has_account() and has_novnc()


def as_root() -> str:
    """How to call `ringstack` with `sudo`, whose path has it only after `make install`."""
    program = Path(sys.prefix) / "bin" / "ringstack"
    installed = INSTALLED.resolve() == program.resolve()
    return f"sudo {'ringstack' if installed else shlex.quote(str(program))}"


def missing(data: Path | None = None) -> str:
    """What is in the way (of those of a cloud in `data`), and what to do; empty when guests can run."""
    if os.geteuid() != 0:
        return f"networks and guests need root: `ringstack down`, then `{as_root()} up`"
    if data is not None and len(os.fsencode(data)) > DATA_BYTES_MAX:
        return f"the path of --data is longer than {DATA_BYTES_MAX} bytes, and sockets of guests are below it"
    if not complete():
        return "`make setup` installs what they need"
    return ""


def install() -> None:
    """Install what is missing, the tools, and what the first image is made with.

    Raises subprocess.CalledProcessError, which has what the command said.
    """
    from cli.guest.image import missing as missing_for_image

    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    wanted = sorted({*packages(), *tool_packages(), *missing_for_image()})
    if wanted:
        for command in (
            ["apt-get", "update", "-qq"],
            ["apt-get", "install", "-y", "-qq", "--no-install-recommends", *wanted],
        ):
            subprocess.run(command, check=True, env=environment, capture_output=True, text=True)
    if not has_account():
        account = ["--system", "--no-create-home", "--home-dir", "/var/lib/libvirt"]
        shell = ["--shell", "/usr/sbin/nologin"]
        command = ["useradd", *account, *shell, ACCOUNT]
        subprocess.run(command, check=True, capture_output=True, text=True)
    if not has_novnc():
        install_novnc()


def install_novnc() -> None:
    """The JavaScript of Debian's package alone: what it depends on (Node.js, a proxy) is not needed here."""
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch).chmod(0o755)  # apt downloads as a user of its own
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
    """Install, or say why not: the rest of the cloud does without."""
    find_system_tools()
    if os.geteuid() != 0:
        install_them = "" if complete() and not tool_packages() else "`sudo make setup`, and "
        sys.stdout.write(
            f"servers and networks need {install_them}`sudo make up` or `{as_root()} up`\n"
        )
        return
    if shutil.which("apt-get") is None:
        sys.stdout.write("no guests on this machine: their packages are known for Debian only\n")
        return
    if not complete() or tool_packages():
        sys.stdout.write("installing what guests and volumes need (QEMU, libvirt, dnsmasq, NBD)\n")
        sys.stdout.flush()
        try:
            install()
        except subprocess.CalledProcessError as error:
            sys.stdout.write(f"not all of it is there: `{' '.join(error.cmd)}` failed\n")
            sys.stdout.writelines(f"  {line}\n" for line in (error.stderr or "").splitlines()[-3:])
            sys.stdout.write("all the rest runs; `make setup` tries again\n")


if __name__ == "__main__":
    main()

"""A Debian cloud image with cloud-init exactly as packaged, built from this machine's apt sources.

Like the distribution's "genericcloud" image, it has the cloud kernel, systemd, netplan, sshd, the
user `debian` and one partition that grows. No data source is configured, so cloud-init has to
detect the cloud. Building needs root and takes about two minutes, but no loop device.
"""

from __future__ import annotations

import hashlib
import platform
import shutil
import struct
import tempfile
from pathlib import Path

from tests.support import tool_install

CACHE = Path("~/.cache/ringstack/debian").expanduser()
TOOLS = {"mmdebstrap": "mmdebstrap", "mke2fs": "e2fsprogs", "qemu-img": "qemu-utils"}
BOOT_PACKAGES = (
    *("linux-image-cloud-amd64", "initramfs-tools", "zstd", "grub-pc-bin", "grub-common"),
    *("systemd-sysv", "udev", "dbus", "iproute2", "e2fsprogs", "openssh-server"),
)
PACKAGES = (
    *BOOT_PACKAGES,
    *("systemd-resolved", "netplan.io", "cloud-init", "cloud-guest-utils", "fdisk", "dhcpcd-base"),
    *("sudo", "qemu-guest-agent"),
)
APT_OPTIONS = ("Acquire::Check-", "Acquire::http", "Acquire::Retries")  # prefixes to inherit
GRUB_MODULES = "biosdisk part_msdos ext2 linux normal"
MIB, SECTOR = 1 << 20, 512
DISK_BYTES, PARTITION_OFFSET = 1536 * MIB, MIB
LABEL = "cloud-root"
# systemd's default timeouts are too short for an emulated processor on a busy machine.
KERNEL_OPTIONS = (
    f"root=LABEL={LABEL} ro console=ttyS0 systemd.firstboot=off"
    " systemd.default_device_timeout_sec=600 systemd.default_timeout_start_sec=600"
)


def image() -> Path:
    """Return the path of the qcow2 image, and build it first unless it is cached."""
    release = platform.freedesktop_os_release()["VERSION_CODENAME"]
    digest = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()[:12]
    cached = CACHE / f"{release}-{digest}.qcow2"
    if not cached.exists():
        _install_tools()
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            _build(release, Path(scratch)).rename(cached)
    return cached


def copy_root(packages: tuple[str, ...], target: Path) -> None:
    """Create a Debian root with apt and `packages` at `target`, from a cached copy if possible."""
    tool_install.run("cp", "--archive", cached_root(packages), target)


def cached_root(packages: tuple[str, ...]) -> Path:
    """Return a cached Debian root with apt and `packages`, which the caller must not change."""
    release = platform.freedesktop_os_release()["VERSION_CODENAME"]
    digest = hashlib.sha256(repr(packages).encode()).hexdigest()[:12]
    cached = CACHE / f"{release}-{digest}"
    if not cached.exists():
        _install_tools()
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            _bootstrap(release, Path(scratch) / "root", packages)
            (Path(scratch) / "root").rename(cached)
    return cached


def _install_tools() -> None:
    tool_install.debian(lambda: {TOOLS[tool] for tool in TOOLS if not shutil.which(tool)})
    CACHE.mkdir(parents=True, exist_ok=True)


def _build(release: str, scratch: Path) -> Path:
    _bootstrap(release, scratch / "root", PACKAGES)
    return image_of(scratch / "root")


def image_of(root: Path, disk_bytes: int = DISK_BYTES) -> Path:
    """Write a bootable qcow2 image next to a root that has `BOOT_PACKAGES`, and return its path."""
    raw, qcow2 = root.with_name("disk.raw"), root.with_name("disk.qcow2")
    _configure(root)
    _write_disk(root, raw, disk_bytes)
    tool_install.run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, qcow2)
    raw.unlink()
    return qcow2


def _apt_sources() -> list[str]:
    line = "deb $(REPO_URI) $(RELEASE) main"
    selection = ("Created-By: Packages", "Origin: Debian", "Component: main")
    listed = tool_install.run("apt-get", "indextargets", "--format", line, *selection)
    return sorted(set(listed.splitlines()))


def _bootstrap(release: str, root: Path, packages: tuple[str, ...]) -> None:
    if not _apt_sources():
        tool_install.run("apt-get", "update", "-qq")
    sources = _apt_sources()
    assert sources, "apt has no Debian source on this machine"
    settings = tool_install.run("apt-config", "dump").splitlines()
    tool_install.run(
        *("mmdebstrap", "--variant=apt", *(f"--include={name}" for name in packages)),
        *(f"--aptopt={line}" for line in settings if line.startswith(APT_OPTIONS)),
        "--dpkgopt=force-unsafe-io",
        *(f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in ("doc", "locale", "man")),
        release,
        root,
        *sources,
    )


def _configure(root: Path) -> None:
    """Set up booting, and remove the build machine's identity."""
    tool_install.run("chroot", root, "systemctl", "enable", "systemd-networkd")
    grub = ("grub-mkimage", "-O", "i386-pc", "-o", "/boot/core.img", "-p", "(hd0,1)/boot/grub")
    tool_install.run("chroot", root, *grub, *GRUB_MODULES.split())
    for path in (*root.glob("etc/ssh/ssh_host_*"), root / "etc/resolv.conf"):
        path.unlink()
    (root / "etc/resolv.conf").symlink_to("../run/systemd/resolve/stub-resolv.conf")
    (kernel,), (initrd,) = root.glob("boot/vmlinuz-*"), root.glob("boot/initrd.img-*")
    menu = f"linux /boot/{kernel.name} {KERNEL_OPTIONS}\ninitrd /boot/{initrd.name}\nboot"
    (root / "boot/grub").mkdir(exist_ok=True)
    for name, text in {
        "boot/grub/grub.cfg": menu,
        "etc/default/locale": "LANG=C.UTF-8",
        "etc/fstab": f"LABEL={LABEL} / ext4 defaults 0 1",
        "etc/hostname": "localhost",
        "etc/hosts": "127.0.0.1 localhost",
        "etc/machine-id": "uninitialized",
    }.items():
        (root / name).write_text(f"{text}\n")


def _write_disk(root: Path, raw: Path, disk_bytes: int) -> None:
    """Write an MBR with GRUB, GRUB's core image behind it, and one ext4 partition."""
    size = disk_bytes - PARTITION_OFFSET
    lba_only = b"\xfe\xff\xff"
    sectors = (PARTITION_OFFSET // SECTOR, size // SECTOR)
    partition = struct.pack("<B3sB3sII", 0x80, lba_only, 0x83, lba_only, *sectors)
    boot_code = (root / "usr/lib/grub/i386-pc/boot.img").read_bytes()[:440]
    with raw.open("wb") as disk:
        disk.write((boot_code + b"RING\0\0" + partition).ljust(SECTOR - 2, b"\0") + b"\x55\xaa")
        disk.write((root / "boot/core.img").read_bytes())
        disk.truncate(disk_bytes)
    options = ("-q", "-t", "ext4", "-L", LABEL, "-E", f"offset={PARTITION_OFFSET}")
    tool_install.run("mke2fs", *options, "-d", root, raw, f"{size // MIB}M")

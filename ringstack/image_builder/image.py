"""Builder of the tiny guest image, a bootable 64 MiB disk.

It contains Debian's cloud kernel, busybox, dropbear and mke2fs, and builds in a few seconds. A
second partition persists `/root`, `/tmp` and the SSH host keys across reboots. Everything else is
in memory.

The build needs no mounts or loop devices. The packages are downloaded with apt and cached with the
image, and the same packages produce the same image. The guest boots to a login prompt in about five
seconds under software emulation.
"""

from __future__ import annotations

import gzip
import hashlib
import lzma
import os
import platform
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from core.errors import Refused, failure_reason
from core.runtime.system_packages import has_apt, install_advice
from ringstack.image_builder.archive import Entry, archive, directory, link, program, text

HERE = Path(__file__).parent
CACHE = Path("~/.cache/ringstack/guest")
RECIPE_FILES = ("archive.py", "curl.sh", "dhcp.sh", "image.py", "init.sh")
DISK_MIB = 64
PERSISTENT_MIB = 15  # Size of the persistent second partition.
MIB = 1 << 20
SECTOR = 512
FIRST_SECTOR = 2048
FAT32_LBA, LINUX = 0x0C, 0x83
PERSISTENT_UUID = "52494e47-0000-4000-8000-000000000002"
LABEL = "GUEST"
MODULES = (
    *("virtio_pci", "virtio_blk", "virtio_net", "virtio_scsi", "sd_mod", "virtio_rng"),
    *("virtio_balloon", "ext4", "crc32c_generic", "isofs", "evdev", "button", "ipv6"),
    *("vfat", "nls_cp437", "nls_ascii", "nls_utf8"),
    *("ata_piix", "sr_mod"),  # For the config drive, which is a CD-ROM.
)
COMMAND_LINE = (
    "console=tty0 console=ttyS0 quiet panic=-1 tsc=reliable no_timer_check cryptomgr.notests"
)
PACKAGES = {  # Required files and the Debian packages that provide them.
    "/bin/busybox": "busybox-static",
    "/usr/sbin/dropbear": "dropbear-bin",
    "/sbin/mke2fs": "e2fsprogs",
    "/sbin/modprobe": "kmod",
    "/usr/bin/mcopy": "mtools",
    "/sbin/mkfs.vfat": "dosfstools",
    "/usr/bin/syslinux": "syslinux",
    "/usr/lib/SYSLINUX/mbr.bin": "syslinux-common",
}
PROGRAMS = (
    *("/usr/sbin/dropbear", "/usr/bin/dropbearkey", "/sbin/mke2fs", "/sbin/mkfs.vfat"),
    *("/bin/lsblk", "/sbin/blkid"),
)
DIRECTORIES = (
    *("bin", "dev", "etc", "etc/dropbear", "lib", "lib/modules", "lib/x86_64-linux-gnu", "lib64"),
    *("mnt", "proc", "root", "run", "sbin", "sys", "tmp", "usr", "usr/bin", "usr/lib", "usr/sbin"),
    *("usr/lib/x86_64-linux-gnu", "var", "var/log"),
)


class NoDebianPackages(Refused):
    """The refusal to build an image on a machine whose package sources are not Debian's."""

    def __init__(self) -> None:
        super().__init__(
            "NoDebianPackages",
            "building an image requires Debian's x86-64 packages, which this machine cannot "
            "install: use `ringstack image import`, or build on a Debian node",
        )


def missing_packages(packages: Mapping[str, str] = PACKAGES) -> list[str]:
    """Return the missing Debian packages that the build needs."""
    return sorted({package for path, package in packages.items() if not Path(path).exists()})


def install_tools(packages: Mapping[str, str] = PACKAGES) -> None:
    """Install missing build packages if running as root with APT, or raise Refused."""
    if not (package_names := missing_packages(packages)):
        return
    if os.geteuid() == 0 and _can_install_tools():
        run("apt-get", "update", "-qq")
        run("apt-get", "install", "-y", "-qq", "--no-install-recommends", *package_names)


def _can_install_tools() -> bool:
    # Images contain this machine's programs.
    return has_apt() and platform.machine() == "x86_64"


def require_tools(packages: Mapping[str, str] = PACKAGES) -> None:
    """Raise Refused, with the remedy, unless the build packages are installed."""
    if not _can_install_tools():
        raise NoDebianPackages
    if package_names := missing_packages(packages):
        raise Refused("NoTools", f"to build the image, {install_advice(*package_names)}")


def ensure_image() -> Path:
    """Return the path of the guest image, building it if it is not cached.

    Raises:
        Refused: Build tools are missing. The message lists the packages to install.
        NoDebianPackages: This machine cannot build images.
    """
    require_tools()
    cache = CACHE.expanduser()
    cache.mkdir(parents=True, exist_ok=True)
    kernel = kernel_package(cache)
    recipe = b"".join((HERE / name).read_bytes() for name in RECIPE_FILES)
    digest = hashlib.sha256(kernel.name.encode() + recipe).hexdigest()[:12]
    image_path = cache / f"guest-{digest}.raw"
    if not image_path.exists():
        with tempfile.TemporaryDirectory(dir=cache) as scratch:
            built = build(kernel, Path(scratch))
            built.rename(image_path)
    return image_path


def kernel_package(cache: Path, metapackage: str = "linux-image-cloud-amd64") -> Path:
    """Return the path of a metapackage's newest kernel package, downloading it once.

    Raises:
        Refused: The package lists are empty or apt failed.
        NoDebianPackages: The package lists lack the metapackage.
    """
    depends = run("apt-cache", "depends", metapackage, check=False)
    names = [line.split()[1] for line in depends.splitlines() if "Depends:" in line]
    if not names:
        if run("apt-get", "indextargets", "Created-By: Packages").strip():
            raise NoDebianPackages
        raise Refused("NoKernel", "Debian's package lists are empty: apt-get update")
    cached = sorted(cache.glob(f"{names[0]}_*.deb"))
    if not cached:
        run("apt-get", "download", names[0], cwd=cache)
        cached = sorted(cache.glob(f"{names[0]}_*.deb"))
    return cached[-1]


def unpack_kernel(package: Path, root: Path) -> str:
    """Extract a kernel package, index its modules in `root/lib/modules`, and return its version."""
    run("dpkg-deb", "-x", package, root)
    if not (root / "lib").exists():  # The package is for a merged /usr.
        (root / "lib").symlink_to("usr/lib")
    version = next((root / "lib" / "modules").iterdir()).name
    run("depmod", "-b", root, version)
    return version


def build(kernel: Path, scratch: Path) -> Path:
    """Build the disk image in a scratch directory and return its path."""
    boot_partition, data_partition = scratch / "partition", scratch / "data"
    with boot_partition.open("wb") as file:
        file.truncate((DISK_MIB - PERSISTENT_MIB) * MIB - FIRST_SECTOR * SECTOR)
    with data_partition.open("wb") as file:
        file.truncate(PERSISTENT_MIB * MIB)
    identity_options = ("-U", PERSISTENT_UUID, "-E", f"hash_seed={PERSISTENT_UUID}", "-L", "kept")
    run("mke2fs", "-q", "-t", "ext4", "-O", "^metadata_csum", *identity_options, data_partition)
    fill_boot_partition(boot_partition, kernel, system_entries(), MODULES)
    disk_path = scratch / "disk.raw"
    with disk_path.open("wb") as file:
        file.write(boot_sector(DISK_MIB - PERSISTENT_MIB, PERSISTENT_MIB))
        file.seek(FIRST_SECTOR * SECTOR)
        for path in (boot_partition, data_partition):
            with path.open("rb") as contents:
                shutil.copyfileobj(contents, file, MIB)
    return disk_path


def system_entries() -> list[Entry]:
    """Return all initramfs entries except the kernel modules."""
    busybox = Path("/bin/busybox").read_bytes()
    names = run("/bin/busybox", "--list").split()
    return [
        *(directory(name) for name in DIRECTORIES),
        program("bin/busybox", busybox),
        *(link(f"bin/{name}", "busybox") for name in names if name != "busybox"),
        link("var/run", "../run"),
        program("init", (HERE / "init.sh").read_bytes()),
        program("etc/dhcp.sh", (HERE / "dhcp.sh").read_bytes()),
        text("etc/passwd", "root::0:0:root:/root:/bin/sh\n"),
        text("etc/group", "root:x:0:\n"),
        text("etc/shells", "/bin/sh\n"),
        text("etc/nsswitch.conf", "passwd: files\ngroup: files\nshadow: files\nhosts: files dns\n"),
        text("etc/hosts", "127.0.0.1 localhost\n"),
        text("etc/mke2fs.conf", Path("/etc/mke2fs.conf").read_text()),
        text("etc/modules", "\n".join(MODULES) + "\n"),
        link("usr/sbin/mkfs.ext4", "mke2fs"),
        program("bin/sudo", b'#!/bin/sh\nexec "$@"\n'),
        program("bin/curl", (HERE / "curl.sh").read_bytes()),
        program(
            "bin/mkfs",
            b'#!/bin/sh\n[ "$1" = -t ] && { kind=$2; shift 2; }\nexec mkfs.${kind:-ext4} "$@"\n',
        ),
        *with_libraries(*PROGRAMS),
        program(
            "lib/x86_64-linux-gnu/libnss_files.so.2",
            Path("/lib/x86_64-linux-gnu/libnss_files.so.2").read_bytes(),
        ),
    ]


def with_libraries(*programs: str) -> list[Entry]:
    """Return entries for programs, placed in usr/sbin, and their shared libraries."""
    entries = [
        program(f"usr/sbin/{Path(program_path).name}", Path(program_path).read_bytes())
        for program_path in programs
    ]
    libraries = set()
    for program_path in programs:
        words = run("ldd", program_path).split()
        libraries |= {word for word in words if word.startswith("/")}
    return entries + [
        program(path.lstrip("/"), Path(path).read_bytes()) for path in sorted(libraries)
    ]


def module_entries(root: Path, version: str, modules: Iterable[str]) -> list[Entry]:
    """Return entries for the guest's kernel modules and dependencies, uncompressed."""
    paths: set[Path] = set()
    for name in modules:
        output = run("modprobe", "-d", root, "-S", version, "--show-depends", name, check=False)
        paths |= {
            Path(line.split()[1]) for line in output.splitlines() if line.startswith("insmod")
        }
    tree = root.parent / "modules"
    module_dir = tree / "lib" / "modules" / version
    (module_dir / "kernel").mkdir(parents=True)
    for path in sorted(paths):
        data = path.read_bytes()
        name = path.name.removesuffix(".xz")
        (module_dir / "kernel" / name).write_bytes(
            lzma.decompress(data) if path.suffix == ".xz" else data
        )
    for name in ("modules.order", "modules.builtin", "modules.builtin.modinfo"):
        shutil.copyfile(root / "lib" / "modules" / version / name, module_dir / name)
    run("depmod", "-b", tree, version)
    base = f"lib/modules/{version}"
    files = sorted(path for path in module_dir.rglob("*") if path.is_file())
    return [
        directory(base),
        directory(f"{base}/kernel"),
        *(program(str(path.relative_to(tree)), path.read_bytes()) for path in files),
    ]


def fill_boot_partition(
    partition: Path, kernel_deb: Path, entries: Iterable[Entry], modules: Iterable[str]
) -> None:
    """Write syslinux, a kernel and an initramfs of `entries` and `modules` to a partition file.

    The partition's directory receives temporary files.
    """
    scratch = partition.parent
    root, initramfs = scratch / "kernel", scratch / "initrd.gz"
    version = unpack_kernel(kernel_deb, root)
    contents = archive([*entries, *module_entries(root, version, modules)])
    initramfs.write_bytes(gzip.compress(contents, 9, mtime=0))
    kernel = root / "boot" / f"vmlinuz-{version}"
    run("mkfs.vfat", "-n", LABEL, "-i", "52494e47", "-h", str(FIRST_SECTOR), partition)
    run("syslinux", "--install", partition)
    menu = scratch / "syslinux.cfg"
    menu.write_text(
        "DEFAULT guest\nPROMPT 0\nTIMEOUT 0\nLABEL guest\n LINUX /vmlinuz\n INITRD /initrd.gz\n"
        f" APPEND {COMMAND_LINE}\n"
    )
    for source, name in ((kernel, "vmlinuz"), (initramfs, "initrd.gz"), (menu, "syslinux.cfg")):
        run("mcopy", "-i", partition, source, f"::/{name}")


def boot_sector(data_start_mib: int, data_mib: int) -> bytes:
    """Return an MBR with syslinux's code, a boot partition and a data partition."""
    code = Path("/usr/lib/SYSLINUX/mbr.bin").read_bytes()[:440].ljust(440, b"\0")
    data_start = data_start_mib * MIB // SECTOR
    entries = (
        (0x80, FAT32_LBA, FIRST_SECTOR, data_start - FIRST_SECTOR),
        (0, LINUX, data_start, data_mib * MIB // SECTOR),
    )
    chs_max = b"\xfe\xff\xff"
    table = b"".join(
        struct.pack("<B3sB3sII", active, chs_max, kind, chs_max, first, count)
        for active, kind, first, count in entries
    )
    return code + b"RING\0\0" + table.ljust(64, b"\0") + b"\x55\xaa"


def run(*command: str | Path, cwd: Path | None = None, check: bool = True) -> str:
    """Run a program and return its output, or raise Refused with its error message."""
    path = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"
    process = subprocess.run(
        [str(word) for word in command],
        capture_output=True,
        text=True,
        check=False,
        cwd=cwd,
        env={**os.environ, "PATH": path, "MTOOLS_SKIP_CHECK": "1"},
    )
    if check and process.returncode:
        reason = failure_reason(process.returncode, process.stderr)
        raise Refused("Guest", f"{command[0]} failed: {reason}")
    return process.stdout

"""Builder of the deploy ramdisk for physical machines.

The ramdisk has Debian's standard kernel, because the cloud kernel lacks the drivers of most disk
controllers and network cards. Kernel modules and the programs for diskless boot remain compressed
until the agent needs them, which saves memory and boot time.
"""

from __future__ import annotations

import gzip
import hashlib
import lzma
import shutil
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path, PurePath

from ringstack.image_builder import image
from ringstack.image_builder.archive import Entry, archive, directory, link, program
from ringstack.image_builder.image import HERE, run

NBDKIT = "/usr/lib/x86_64-linux-gnu/nbdkit"
NBDKIT_PARTS = (
    f"{NBDKIT}/plugins/nbdkit-nbd-plugin.so",
    f"{NBDKIT}/filters/nbdkit-retry-filter.so",
)
PROGRAMS = {  # Programs and the Debian packages that provide them.
    **dict.fromkeys(("/bin/dd", "/usr/bin/md5sum"), "coreutils"),
    **dict.fromkeys(("/usr/bin/sha256sum", "/usr/bin/sha512sum"), "coreutils"),
    "/sbin/modprobe": "kmod",
    "/usr/bin/cmp": "diffutils",
    "/sbin/blkdiscard": "util-linux",
    "/sbin/sfdisk": "fdisk",
    "/usr/sbin/dmidecode": "dmidecode",
    "/bin/efibootmgr": "efibootmgr",
}
DISKLESS_PROGRAMS = {"/usr/bin/nbdkit": "nbdkit", "/sbin/nbd-client": "nbd-client"}
TOOLS = {"/bin/busybox": "busybox-static", **PROGRAMS, **DISKLESS_PROGRAMS}
SCRIPTS = {
    "init": "ramdisk_init.sh",
    **{f"etc/{name}": name for name in ("dhcp.sh", "ramdisk_hardware.sh", "ramdisk_tasks.sh")},
}
# Prefixes of paths in the kernel's module tree. Dependencies are added.
MODULES = (
    *("drivers/ata/", "drivers/nvme/host/nvme.", "drivers/virtio/"),
    # Not mptfc: cleaning would erase the Fibre Channel disks that other machines share.
    *("drivers/message/fusion/mptsas", "drivers/message/fusion/mptspi"),
    *(f"drivers/scsi/{name}" for name in ("sd_mod", "megaraid/", "mpt3sas/", "mpi3mr/", "hpsa")),
    *(f"drivers/scsi/{name}" for name in ("smartpqi/", "aacraid/", "isci/", "virtio_scsi")),
    *("drivers/pci/controller/vmd", "drivers/block/virtio_blk", "drivers/net/virtio_net"),
    *(f"drivers/net/ethernet/{name}/" for name in ("intel", "broadcom", "mellanox", "realtek")),
    *(f"drivers/net/ethernet/{name}/" for name in ("emulex", "cisco", "aquantia", "sfc")),
    *("drivers/net/phy/", "crypto/crc", "crypto/xxhash", "fs/efivarfs/", "fs/fat/", "fs/ext4/"),
    *("fs/xfs/", "fs/nls/nls_cp437", "fs/nls/nls_ascii", "fs/nls/nls_utf8"),
    # For diskless systems, whose images may have no modules for this kernel.
    *("drivers/block/nbd", "drivers/block/loop", "drivers/acpi/button", "drivers/input/evdev"),
    *("fs/btrfs/", "fs/isofs/", "fs/autofs/", "fs/overlayfs/", "fs/fuse/", "drivers/md/dm-mod"),
    *("net/netfilter/", "net/ipv4/", "net/ipv6/", "net/bridge/", "net/8021q/"),
    *("drivers/net/veth", "drivers/net/tun", "fs/binfmt_misc", "fs/configfs/"),
)
FIRMWARE = Path("/lib/firmware")


def ensure_ramdisk(progress: Callable[[str], None]) -> tuple[Path, Path]:
    """Return the paths of the kernel and the initramfs, building them if they are not cached.

    The name of their directory contains the digest of the build's inputs.

    Raises:
        Refused: A build tool is missing, or a step failed.
    """
    if names := image.missing_packages(TOOLS):
        progress(f"Installing {', '.join(names)}")
        image.install_tools(TOOLS)
    image.require_tools(TOOLS)
    cache = image.CACHE.expanduser()
    cache.mkdir(parents=True, exist_ok=True)
    progress("[1/3] Checking Debian's kernel package (70 MB, downloaded once)")
    package = image.kernel_package(cache, "linux-image-amd64")
    inputs = (Path(__file__), *map(Path, TOOLS), *(HERE / name for name in SCRIPTS.values()))
    digest = hashlib.sha256(f"{package.name} {sorted(FIRMWARE.glob('*'))}".encode())
    for path in inputs:
        digest.update(path.read_bytes())
    target = cache / f"ramdisk-{digest.hexdigest()[:12]}"
    kernel, initramfs = target / "kernel", target / "initrd"
    if not initramfs.exists():
        with tempfile.TemporaryDirectory(dir=cache) as scratch:
            built = _build(package, Path(scratch), progress)
            target.mkdir(exist_ok=True)
            built[0].rename(kernel)
            built[1].rename(initramfs)
    return kernel, initramfs


def _build(package: Path, scratch: Path, progress: Callable[[str], None]) -> tuple[Path, Path]:
    progress("[2/3] Compressing the drivers")
    version = image.unpack_kernel(package, scratch / "package")
    kernel = scratch / "package" / "boot" / f"vmlinuz-{version}"
    modules = _module_entries(scratch, version)
    progress("[3/3] Writing the initramfs")
    diskless = [
        *image.with_libraries(*DISKLESS_PROGRAMS),
        *image.with_libraries(*NBDKIT_PARTS)[len(NBDKIT_PARTS) :],
        *(program(path[1:], Path(path).read_bytes()) for path in NBDKIT_PARTS),
    ]
    applets = set(run("/bin/busybox", "--list").split()) - {"busybox"}
    system = [
        *map(directory, ("dev", "mnt", "new", "proc", "run", "sys", "tmp")),
        program("bin/busybox", Path("/bin/busybox").read_bytes()),
        *(link(f"bin/{name}", "busybox") for name in sorted(applets)),
        link("sbin/modprobe", "../usr/sbin/modprobe"),
        *(program(name, (HERE / source).read_bytes()) for name, source in SCRIPTS.items()),
        *image.with_libraries(*PROGRAMS),
    ]
    # Unpacking must not replace a library that is in use.
    diskless_archive = _compress(_archive(entry for entry in diskless if entry not in system))
    # The kernel accepts a sequence of archives, each of which may be compressed.
    precompressed = _archive([*modules, program("diskless.cpio.gz", diskless_archive)])
    (scratch / "initrd").write_bytes(precompressed + _compress(_archive(system)))
    return kernel, scratch / "initrd"


def _module_entries(scratch: Path, version: str) -> list[Entry]:
    """Return the selected modules with their index, and their firmware if this machine has it."""
    source, target = (scratch / name / "lib/modules" / version for name in ("package", "selected"))
    names: set[str] = set()
    for line in (source / "modules.dep").read_text().splitlines():
        if line.removeprefix("kernel/").startswith(MODULES):
            names.update(line.replace(":", "").split())
    for name in names:
        data, path = (source / name).read_bytes(), target / f"{name.removesuffix('.xz')}.xz"
        path.parent.mkdir(parents=True, exist_ok=True)
        is_compressed = name.endswith(".xz")
        path.write_bytes(data if is_compressed else lzma.compress(data, preset=0))
    for path in source.glob("modules.[bo]*"):
        shutil.copyfile(path, target / path.name)
    run("depmod", "-b", scratch / "selected", version)
    firmware = run("modinfo", "-F", "firmware", *(source / name for name in names)).split()
    files = {
        **{path.relative_to(scratch / "selected"): path for path in target.rglob("*")},
        **{Path("lib/firmware", name): FIRMWARE / name for name in firmware},
    }
    return [program(str(name), path.read_bytes()) for name, path in files.items() if path.is_file()]


def _archive(entries: Iterable[Entry]) -> bytes:
    """Serialize entries with their parent directories, without duplicates."""
    by_name = {entry.name: entry for entry in entries}
    parents = {str(parent) for name in by_name for parent in PurePath(name).parents[:-1]}
    return archive(sorted([*map(directory, parents), *by_name.values()]))


def _compress(data: bytes) -> bytes:
    return gzip.compress(data, 4, mtime=0)

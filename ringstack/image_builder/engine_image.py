"""Builder of the images of managed guests: Debian with one engine and a bootstrap.

The cache has three layers for each engine, so that a change repeats only the later steps:

1. `ENGINE-root-*`: the Debian packages, installed by mmdebstrap.
2. `ENGINE-files-*`: hard links to the first layer, with the init, the bootstrap and Spark's files.
3. `ENGINE-files-*.raw`: a bootable disk with the second layer as its root file system.

An image has no systemd, cloud-init, SSH server, login prompt or password.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from core.errors import Refused
from ringstack.image_builder import image
from ringstack.image_builder.archive import directory, program, text
from ringstack.image_builder.image import FIRST_SECTOR, HERE, MIB, SECTOR, run

Progress = Callable[[str], None]


class Recipe(NamedTuple):
    """An engine's Debian packages, the pattern of its server's path, and its smallest flavor."""

    packages: tuple[str, ...]
    server: str
    min_ram_mb: int
    min_disk_gb: int


class EngineFiles(NamedTuple):
    """The complete root file system of an engine's image, and the digest of its inputs."""

    engine: str
    version: str
    digest: str
    root: Path


CACHE = Path("~/.cache/ringstack/engines")
SUITE = "trixie"
# Many clients send an older name of their time zone, such as `Asia/Calcutta`, when they log in.
TIME_ZONES = ("tzdata", "tzdata-legacy")
BASE_PACKAGES = ("busybox-static", "e2fsprogs", "mount", "procps", "python3", *TIME_ZONES)
# Dumps and programs name the locale of the machine that they come from. MariaDB has its own.
LOCALES = "locales-all"
RECIPES = {
    "postgresql": Recipe(("postgresql", LOCALES), "usr/lib/postgresql/*/bin/postgres", 512, 1),
    "mariadb": Recipe(("mariadb-server",), "usr/sbin/mariadbd", 512, 1),
    "spark": Recipe(
        ("default-jre-headless", "python-is-python3", "python3-boto3", LOCALES), "", 2048, 5
    ),
}
# No engine uses the time zones that count leap seconds.
EXCLUDED_DIRECTORIES = ("man", "info", "locale", "zoneinfo/right")
TOOLS = {**image.PACKAGES, "/usr/bin/mmdebstrap": "mmdebstrap"}
RECIPE_FILES = ("image.py", "engine_image.py", "engine_boot.sh", "engine_init.sh", "dhcp.sh")
# The build uses this machine's values of these apt options.
APT_OPTIONS = ("Acquire::http::Proxy", "Acquire::Check-Date", "Acquire::Check-Valid-Until")
NO_DEFAULT_CLUSTER = (
    'mkdir -p "$1/etc/postgresql-common" && '
    'echo "create_main_cluster = false" >"$1/etc/postgresql-common/createcluster.conf"'
)
# Keys, data and names that the installation generated, which guests must not share.
GENERATED_FILES = ("etc/ssl/private/*", "etc/ssl/certs/*snakeoil*", "var/lib/mysql/*")
MODULES = (
    *("virtio_pci", "virtio_blk", "virtio_net", "virtio_rng", "crc32c_generic", "ext4"),
    *("ata_piix", "sr_mod", "isofs", "evdev", "button"),
)
BOOT_MIB = 24  # The offset of the root partition.
# The kernel shortens a partition to the end of the disk, so the root partition fits every flavor.
ROOT_PARTITION_MIB = 1 << 20
FREE_MIB = 64
VERSION_FILE = "etc/ringstack-engine-version"


def ensure_files(engine: str, progress: Progress, *, refresh: bool = False) -> EngineFiles:
    """Return an engine's root file system, building the layers that are not cached.

    With `refresh`, the Debian packages are installed again in their newest versions.

    Raises:
        Refused: The process is not root, a build tool is missing, or a step failed.
    """
    with _locked_cache(engine) as cache:
        debian = _ensure_debian(engine, cache, progress, refresh=refresh)
        names = (*RECIPE_FILES, "bootstrap.py", *(["spark_files.py"] if engine == "spark" else []))
        inputs = (debian / "var/lib/dpkg/status", *(HERE / name for name in names))
        digest = _digest(_kernel().name.encode(), *(path.read_bytes() for path in inputs))
        root = cache / f"{engine}-files-{digest}"
        if not root.exists():
            progress("[2/3] Adding the bootstrap")
            with _scratch(cache) as scratch:
                run("cp", "-al", debian, scratch / "root")
                _customize(engine, scratch / "root", cache, progress)
                (scratch / "root").rename(root)
        return EngineFiles(engine, (root / VERSION_FILE).read_text(), digest, root)


def ensure_disk(files: EngineFiles, progress: Progress) -> Path:
    """Return the path of a bootable raw disk. Building it deletes the engine's older disks."""
    with _locked_cache(files.engine) as cache:
        disk = files.root.with_suffix(".raw")
        if not disk.exists():
            progress("[3/3] Writing the disk")
            with _scratch(cache) as scratch:
                built = _build_disk(files.root, scratch)
                for older in cache.glob(f"{files.engine}-files-*.raw"):
                    older.unlink()
                built.rename(disk)
        return disk


@contextmanager
def _locked_cache(engine: str) -> Iterator[Path]:
    """Install the tools and provide the cache directory, with root's group and a standard umask."""
    if os.geteuid():
        raise Refused("NotRoot", "building an image requires root: use sudo")
    tools = TOOLS | ({"/usr/bin/mvn": "maven"} if engine == "spark" else {})
    group, umask = os.getgid(), os.umask(0o022)
    os.setgid(0)
    try:
        image.install_tools(tools)
        image.require_tools(tools)
        cache = CACHE.expanduser()
        # The layers contain setuid programs, which other users of this machine must not reach.
        cache.mkdir(mode=0o700, parents=True, exist_ok=True)
        with (cache / f"{engine}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield cache
    finally:
        os.setgid(group)
        os.umask(umask)


@contextmanager
def _scratch(cache: Path) -> Iterator[Path]:
    """Provide a temporary directory. Its removal skips the mounts of an interrupted build."""
    path = Path(tempfile.mkdtemp(dir=cache))
    try:
        yield path
    finally:
        run("rm", "-rf", "--one-file-system", path)


def _digest(*parts: bytes) -> str:
    return hashlib.sha256(b"".join(parts)).hexdigest()[:12]


def _kernel() -> Path:
    cache = image.CACHE.expanduser()
    cache.mkdir(exist_ok=True)
    return image.kernel_package(cache)


def _ensure_debian(engine: str, cache: Path, progress: Progress, *, refresh: bool) -> Path:
    packages = ",".join((*BASE_PACKAGES, *RECIPES[engine].packages))
    root = cache / f"{engine}-root-{_digest(f'{SUITE} {packages}'.encode())}"
    if root.exists() and not refresh:
        return root
    progress(f"[1/3] Installing Debian {SUITE} with {', '.join(RECIPES[engine].packages)}")
    apt_options = run("apt-config", "dump", "--no-empty", *APT_OPTIONS).splitlines()
    with _scratch(cache) as scratch:
        run(
            *("mmdebstrap", "--quiet", "--variant=essential", f"--include={packages}"),
            *(f"--aptopt={option}" for option in apt_options),
            *(f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in EXCLUDED_DIRECTORIES),
            "--dpkgopt=path-include=/usr/share/man/man[1-9]",  # Java's installation needs these.
            *("--dpkgopt=force-unsafe-io", f"--essential-hook={NO_DEFAULT_CLUSTER}"),
            *(SUITE, scratch / "root"),
        )
        if root.exists():
            root.rename(scratch / "older")
        (scratch / "root").rename(root)
    return root


def _customize(engine: str, root: Path, cache: Path, progress: Progress) -> None:
    """Turn hard links to the Debian layer into the files of an image."""
    # Programs edit the files of /etc in place, which would change the Debian layer.
    (root / "etc").rename(root / "etc.linked")
    run("cp", "-a", root / "etc.linked", root / "etc")
    shutil.rmtree(root / "etc.linked")
    generated = [path for pattern in GENERATED_FILES for path in root.glob(pattern)]
    run("rm", "-rf", *generated, root / "etc/apt/apt.conf.d/99mmdebstrap")
    (root / "etc/resolv.conf").write_text("")
    (root / "etc/hostname").write_text("guest\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost guest\n")
    programs = root / "usr/lib/ringstack"
    programs.mkdir()
    for name in ("engine_init.sh", "dhcp.sh", "bootstrap.py"):
        script = (HERE / name).read_text().replace("#!/bin/sh", "#!/bin/busybox sh", 1)
        (programs / name).write_text(script)
        (programs / name).chmod(0o755)
    if engine == "spark":
        from ringstack.image_builder.spark_files import install_spark

        version = install_spark(root, cache, progress)
    else:
        server = next(root.glob(RECIPES[engine].server)).relative_to(root)
        version = re.findall(r"\d+(?:\.\d+)+", run("chroot", root, f"/{server}", "--version"))[0]
    (root / VERSION_FILE).write_text(version)


def _build_disk(root: Path, scratch: Path) -> Path:
    boot_partition, disk = scratch / "partition", scratch / "disk.raw"
    with boot_partition.open("wb") as file:
        file.truncate(BOOT_MIB * MIB - FIRST_SECTOR * SECTOR)
    entries = [
        *map(directory, ("bin", "dev", "etc", "lib", "lib/modules", "proc", "config", "new")),
        program("bin/busybox", Path("/bin/busybox").read_bytes()),
        program("init", (HERE / "engine_boot.sh").read_bytes()),
        text("etc/modules", " ".join(MODULES)),
    ]
    image.fill_boot_partition(boot_partition, _kernel(), entries, MODULES)
    root_mib = int(run("du", "-sm", root).split()[0]) * 11 // 10 + FREE_MIB
    with disk.open("wb") as file:
        file.write(image.boot_sector(BOOT_MIB, ROOT_PARTITION_MIB))
        file.seek(FIRST_SECTOR * SECTOR)
        file.write(boot_partition.read_bytes())
        file.truncate((BOOT_MIB + root_mib) * MIB)
    options = ("-q", "-F", "-t", "ext4", "-b", "4096", "-E", f"offset={BOOT_MIB * MIB},nodiscard")
    run("mke2fs", *options, "-d", root, disk, f"{root_mib}M")
    return disk

"""Volume attachments on this machine: state files and block devices.

With the Debian package, the service's user controls the state files and the API. Only the functions
that manage a device therefore run as root, and they write only to root's own directory.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

import msgspec

from core.errors import Corrupt, Refused, Unavailable
from core.installation import Installation
from core.observability.log_files import open_for_append
from core.real import make_directory, write_durably
from core.runtime.system_packages import install_advice
from ringstack.machine.packaged import as_root

DEVICE_TIMEOUT_S = 15.0
DETACH_TIMEOUT_S = 15.0
NBDKIT_RETRY_OPTIONS = ("retries=120", "retry-delay=1", "retry-exponential=no")
PACKAGES = {"nbdfuse": "libnbd-bin", "nbdkit": "nbdkit", "fusermount3": "fuse3", "losetup": "mount"}
SYS_BLOCK, BOOT_ID_FILE = Path("/sys/block"), Path("/proc/sys/kernel/random/boot_id")
ATTACHMENT_ID = re.compile(r"[A-Za-z0-9_-]+")
DEVICE = re.compile(r"(/dev/(nbd|loop)[0-9]+)?")


class LocalAttachment(msgspec.Struct):
    """The recorded state of a volume attachment on this machine.

    `pid` is the PID of nbdfuse, or 0 if the kernel's NBD client provides the device. `client` is
    the result of `client_of` when the kernel device was connected. If that result changes, the
    device no longer belongs to this attachment.
    """

    volume_id: str
    name: str
    attachment_id: str
    socket: str
    export: str
    device: str = ""
    pid: int = 0
    client: str = ""  # See `client_of`.
    host: str = ""  # The address for TLS clients.
    port: int = 0
    read_only: bool = False
    # True for a view of a snapshot or past time, which has no API attachment.
    view: bool = False

    def __post_init__(self) -> None:
        # Root uses both values in paths.
        if not (ATTACHMENT_ID.fullmatch(self.attachment_id) and DEVICE.fullmatch(self.device)):
            raise Corrupt(
                "BadAttachment",
                f"the attachment {self.attachment_id[:80]!r} has an invalid ID or device",
            )


def uri_of(attachment: LocalAttachment) -> str:
    """Return the `nbd+unix` URI of an attachment."""
    return f"nbd+unix:///{quote(attachment.export, safe='')}?socket={quote(attachment.socket)}"


# -- Attachment state files -----------------------------------------------------------------------


def state_path(installation: Installation, attachment: LocalAttachment) -> Path:
    """Return the path of an attachment's state file."""
    return installation.data / "block" / "attached" / f"{attachment.attachment_id}.json"


def save_attachment(installation: Installation, attachment: LocalAttachment) -> None:
    """Write an attachment's state file durably."""
    path = state_path(installation, attachment)
    make_directory(path.parent)
    write_durably(path, msgspec.json.encode(attachment))


def list_attachments(installation: Installation) -> list[LocalAttachment]:
    """Load all attachments recorded on this machine."""
    paths = sorted((installation.data / "block" / "attached").glob("*.json"))
    records = (msgspec.json.decode(path.read_bytes(), type=LocalAttachment) for path in paths)
    return [adjust_to_data_dir(installation, record) for record in records]


def adjust_to_data_dir(installation: Installation, attachment: LocalAttachment) -> LocalAttachment:
    """Return an attachment record adjusted to this cloud's data directory.

    If the directory was moved or copied, the recorded device and process belong to another cloud
    and are cleared from the record.
    """
    socket = installation.volume_socket(attachment.socket)
    if attachment.socket == socket:
        return attachment
    return msgspec.structs.replace(attachment, socket=socket, device="", pid=0)


# -- Devices --------------------------------------------------------------------------------------


def check_root() -> None:
    """Raise Refused unless running as root, which block devices require."""
    if os.getuid() and os.geteuid():
        raise Refused(
            "NotRoot",
            "attaching a block device requires root: use sudo, or `ringstack volume export`",
        )


def free_nbd_device() -> str | None:
    """Return a free device of the kernel's NBD client, or None if there is none."""
    if shutil.which("nbd-client") is None:
        return None
    for path in sorted(Path("/sys/block").glob("nbd*")):
        if not (path / "pid").exists() and (path / "size").read_text().strip() == "0":
            return f"/dev/{path.name}"
    return None


def check_tools() -> None:
    """Raise Refused, listing the packages to install, if no device can be created."""
    missing = sorted({PACKAGES[tool] for tool in PACKAGES if shutil.which(tool) is None})
    if missing and free_nbd_device() is None:
        raise Refused("NoTools", f"to attach a block device, first {install_advice(*missing)}")


def create_device(
    installation: Installation, attachment: LocalAttachment, *, read_only: bool
) -> None:
    """Create a block device for an export and record it in the attachment.

    Raises:
        Unavailable: A tool failed or the device did not appear.
        Refused: The device cannot be created.
    """
    device = free_nbd_device()
    if device is not None:
        with as_root():
            run_command(
                "nbd-client", "-unix", attachment.socket, device, "-name", attachment.export,
                "-persist", "-timeout", "120", *(["-readonly"] if read_only else []),
            )  # fmt: skip
        wait_for(lambda: client_of(device) != "", DEVICE_TIMEOUT_S)
        attachment.device, attachment.pid, attachment.client = device, 0, client_of(device)
        return
    process = _start_nbdfuse(installation, attachment, read_only=read_only)
    attachment.pid = process.pid
    try:
        save_attachment(installation, attachment)
        attachment.device = _create_loop_device(
            installation, attachment, process, read_only=read_only
        )
    except BaseException:
        remove_device(installation, attachment)
        raise


@as_root()
def _start_nbdfuse(
    installation: Installation, attachment: LocalAttachment, *, read_only: bool
) -> subprocess.Popen[bytes]:
    directory = mount_point(installation, attachment)
    directory.mkdir(parents=True, exist_ok=True)
    log = _log_path(installation, attachment)
    log.parent.mkdir(exist_ok=True)
    with os.fdopen(open_for_append(log), "ab") as log_file:
        return subprocess.Popen(
            [
                "nbdfuse", *(["-r"] if read_only else []), str(directory / "volume"), "--command",
                "nbdkit", "-s", "--exit-with-parent", "--filter=retry", "nbd",
                f"uri={uri_of(attachment)}", *NBDKIT_RETRY_OPTIONS,
            ],
            stdin=subprocess.DEVNULL,
            stdout=log_file,
            stderr=log_file,
            start_new_session=True,
        )  # fmt: skip


@as_root()
def _create_loop_device(
    installation: Installation,
    attachment: LocalAttachment,
    nbdfuse: subprocess.Popen[bytes],
    *,
    read_only: bool,
) -> str:
    file = mount_point(installation, attachment) / "volume"
    wait_for(lambda: file.exists() or nbdfuse.poll() is not None, DEVICE_TIMEOUT_S)
    if not file.exists():
        log = _log_path(installation, attachment)
        raise Unavailable("NoDevice", f"nbdfuse did not start: see {log}")
    options = ["-r"] if read_only else []
    return run_command("losetup", "-f", "--show", "--direct-io=on", *options, str(file)).strip()


def _root_directory(installation: Installation) -> Installation:
    """Return the data directory in which root creates its files."""
    return installation.separate_agents() or installation


def _log_path(installation: Installation, attachment: LocalAttachment) -> Path:
    return _root_directory(installation).logs / f"attach-{attachment.attachment_id}.log"


def mount_point(installation: Installation, attachment: LocalAttachment) -> Path:
    """Return the directory in which nbdfuse exposes a volume as a file."""
    return _root_directory(installation).run / "attached" / attachment.attachment_id


def client_of(device: str, blocks: Path = SYS_BLOCK) -> str:
    """Return the boot ID and client PID of a kernel NBD device, or "" if it is free.

    Device numbers and PIDs are reused, so after a reboot /dev/nbd0 may belong to another volume.
    """
    try:
        pid_file = blocks / Path(device).name / "pid"
        return f"{BOOT_ID_FILE.read_text().strip()} {pid_file.read_text().strip()}"
    except OSError:
        return ""


def is_alive(
    installation: Installation, attachment: LocalAttachment, blocks: Path = SYS_BLOCK
) -> bool:
    """Return True if the attachment's device exists and still serves this volume."""
    if not attachment.device:
        return False
    if not attachment.pid:
        current_client = client_of(attachment.device, blocks)
        return current_client != "" and attachment.client in {
            "",
            current_client,
        }  # Older records have no `client` value.
    backing = blocks / Path(attachment.device).name / "loop" / "backing_file"
    try:
        backing_path = backing.read_text()
    except OSError:
        return False
    return attachment.attachment_id in backing_path and is_nbdfuse_for(
        attachment.pid, mount_point(installation, attachment)
    )


@as_root()
def devices_of(installation: Installation, attachment: LocalAttachment) -> list[str]:
    """Return the paths of the block devices that currently serve an attachment.

    The recorded device path is verified and not trusted, because after a reboot it may belong to
    another volume.
    """
    if not attachment.pid and is_alive(installation, attachment):
        return [attachment.device]
    return loop_devices_of(mount_point(installation, attachment) / "volume")


@as_root()
def remove_device(installation: Installation, attachment: LocalAttachment) -> None:
    """Remove an attachment's device, mount and nbdfuse process, if they exist."""
    if not attachment.pid and is_alive(installation, attachment):
        subprocess.run(["nbd-client", "-d", attachment.device], capture_output=True, check=False)
    directory = mount_point(installation, attachment)
    for device in loop_devices_of(directory / "volume"):
        run_command("losetup", "-d", device)
    wait_for(lambda: not loop_devices_of(directory / "volume"), DETACH_TIMEOUT_S)
    if os.path.ismount(directory) or is_stale_mount(directory):
        run_command("fusermount3", "-u", "-z", str(directory))
    if is_nbdfuse_for(attachment.pid, directory):
        wait_for(
            lambda: not is_nbdfuse_for(attachment.pid, directory), DETACH_TIMEOUT_S, fail=False
        )
        if is_nbdfuse_for(attachment.pid, directory):
            os.kill(attachment.pid, signal.SIGTERM)
    if directory.is_dir():
        directory.rmdir()
    if attachment.device:  # After a failed attachment, the error message refers to the log.
        _log_path(installation, attachment).unlink(missing_ok=True)
    attachment.device, attachment.pid = "", 0


def loop_devices_of(path: Path) -> list[str]:
    """Return the loop devices backed by a file, even if the file was deleted."""
    # The kernel reports resolved paths. Do not resolve the file's own directory, which is a mount
    # that may hang.
    name = bytes(path.parents[1].resolve().joinpath(*path.parts[-2:]))
    loop_devices = []
    for backing_file in Path("/sys/block").glob("loop*/loop/backing_file"):
        with contextlib.suppress(OSError):  # The loop device was just removed.
            if backing_file.read_bytes() in {name + b"\n", name + b" (deleted)\n"}:
                loop_devices.append(f"/dev/{backing_file.parents[1].name}")
    return loop_devices


def is_stale_mount(directory: Path) -> bool:
    """Return True if a directory is a FUSE mount whose daemon has died."""
    try:
        directory.stat()
    except FileNotFoundError:
        return False
    except OSError:
        return True
    return False


def is_nbdfuse_for(pid: int, directory: Path) -> bool:
    """Return True if `pid` is the nbdfuse process of this directory.

    The command line is checked because PIDs are reused.
    """
    try:
        argv = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return False
    return argv[0] == b"nbdfuse" and os.fsencode(directory / "volume") in argv


def mounted_on(device: str) -> str | None:
    """Return the mount point of a device, or None."""
    for line in Path("/proc/self/mounts").read_text().splitlines():
        source, target, *_ = line.split(" ")
        if source == device:
            return target
    return None


def wait_for(ready: Callable[[], bool], timeout_s: float, *, fail: bool = True) -> None:
    """Poll until `ready` returns True. On timeout, raise Unavailable if `fail` is set."""
    deadline = time.monotonic() + timeout_s
    while not ready():
        if time.monotonic() > deadline:
            if fail:
                raise Unavailable(
                    "TooSlow", "timed out waiting for the device to appear or disappear"
                )
            return
        time.sleep(0.02)


def run_command(*argv: str) -> str:
    """Run a program and return its output, or raise Unavailable with its error."""
    process = subprocess.run(argv, capture_output=True, text=True, check=False)
    if process.returncode:
        raise Unavailable(
            "CommandFailed", f"{argv[0]}: {process.stderr.strip() or process.returncode}"
        )
    return process.stdout

"""The protocol between the deploy ramdisk's agent and the boot server. Pure.

The agent is a shell script, so messages are lines of text. All paths are relative to the URL on
the kernel command line, which contains the token of one attempt.

- `POST task` sends the hardware report. The response is a task line, or `WAIT`.
- `GET image`, `GET configdrive` and `GET key` download the task's files.
- `POST heartbeat` reports that the task is still running.
- `POST result` reports its outcome.

The agent repeats a request after a connection error or a 5xx status, and stops after a 4xx status.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from core.errors import Refused

WAIT = "wait\n"
REPORT_MAX_BYTES = 256 << 10
REASON_MAX = 1000
DEVICES_MAX = 512
MIB, GIB = 1 << 20, 1 << 30
DEFAULT_ROOT_MIN_BYTES = 4 * GIB
# The kernel and the initramfs are images of the service project with these disk formats and names.
KERNEL_IMAGE, KERNEL_FORMAT = "baremetal-deploy-kernel", "aki"
RAMDISK_IMAGE, RAMDISK_FORMAT = "baremetal-deploy-ramdisk", "ari"
# A diskless system inherits these. Renaming or reconfiguring its interface would cut off its root.
KERNEL_OPTIONS = (
    "console=tty0 console=ttyS0,115200 quiet panic=30 net.ifnames=0 network-config=disabled"
    " systemd.firstboot=off"  # Otherwise a new system waits for input on the console.
)
CHECKSUM_ALGORITHMS = {32: "md5", 64: "sha256", 128: "sha512"}  # By length in hex digits.

DISK_TEXT_FIELDS = ("model", "vendor", "serial", "wwn_with_extension", "hctl", "by_path")
RECORD_FIELDS = {
    "cpu": ("count", "architecture", "frequency", "model_name", "flags"),
    "memory": ("total", "physical_mb"),
    "system": ("manufacturer", "product_name", "serial_number", "system_uuid"),
    "firmware": ("vendor", "version", "build_date"),
    "boot": ("current_boot_mode", "pxe_interface"),
    "disk": ("name", "size", "rotational", *DISK_TEXT_FIELDS),
    "interface": (
        *("name", "mac_address", "ipv4_address", "has_carrier", "speed_mbps"),
        *("vendor", "product", "driver"),
    ),
}
NUMBER_FIELDS = {"count", "total", "physical_mb", "size", "speed_mbps"}
BOOLEAN_FIELDS = {"rotational", "has_carrier"}
HINTS = {"name", "size", "rotational", "wwn", "wwn_vendor_extension", *DISK_TEXT_FIELDS}
COMPARISONS: dict[str, Callable[[Any, Any], bool]] = {
    "==": operator.eq,
    "!=": operator.ne,
    ">=": operator.ge,
    "<=": operator.le,
    ">": operator.gt,
    "<": operator.lt,
}
MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
DEVICE = re.compile(r"/dev/[a-z][a-z0-9]{1,30}")
WORD = re.compile(r"[\w.:/%@\[\]~=+-]+", re.ASCII)

Inventory = dict[str, Any]


class Result(NamedTuple):
    """The outcome of the task `deploy`, `erase` or `diskless`. `error` is None on success."""

    task: str
    error: str | None


def kernel_command_line(url: str, mac: str) -> str:
    """Return the kernel's arguments. iPXE must load the initramfs under the name `initrd`."""
    return f"initrd=initrd {KERNEL_OPTIONS} ringstack.url={_word(url)} ringstack.mac={_word(mac)}"


def deploy_task(
    inventory: Inventory,
    hints: Mapping[str, Any] | None,
    image_bytes: int,
    checksum: str | None = None,
    config_drive_bytes: int = 0,
) -> str:
    """Return the task that writes a raw whole-disk image, and a config drive unless its size is 0.

    `checksum` is the MD5, SHA-256 or SHA-512 of the raw image. Without it, the agent compares the
    disk with the stream that it received.

    Raises:
        Refused: No disk matches the root device hints, or the image does not fit.
    """
    required_bytes = image_bytes + (config_drive_bytes + 3 * MIB if config_drive_bytes else 0)
    disk = root_disk(inventory, hints, required_bytes)
    if disk["size"] < required_bytes:
        raise Refused(
            "ImageTooLarge",
            f"The image is larger than the disk: the deployment needs {required_bytes} bytes, "
            f"but {disk['name']} has {disk['size']}.",
        )
    if checksum and len(checksum) not in CHECKSUM_ALGORITHMS:
        raise Refused("BadChecksum", "The image checksum is not an MD5, SHA-256 or SHA-512 digest.")
    digest = f"{CHECKSUM_ALGORITHMS[len(checksum)]} {_word(checksum.lower())}" if checksum else None
    return f"deploy {disk['name']} {image_bytes} {config_drive_bytes} {digest or 'md5 -'}\n"


def erase_task(*, metadata_only: bool = False) -> str:
    """Return the task that erases all disks, or only their partition tables and signatures."""
    return f"erase {'metadata' if metadata_only else 'all'}\n"


def diskless_task(host: str, port: int, export: str, user: str, config_drive_bytes: int = 0) -> str:
    """Return the task that boots from an NBD export. `GET key` must return `USER:HEX_KEY`."""
    return f"diskless {_word(host)} {port} {_word(export)} {_word(user)} {config_drive_bytes}\n"


def parse_result(body: bytes) -> Result:
    """Parse the body of `POST result`: `TASK ok` or `TASK error REASON`. Raise Refused if bad."""
    task, _, rest = _printable(body[: 4 * REASON_MAX].decode(errors="replace")).partition(" ")
    status, _, reason = rest.partition(" ")
    if task not in {"deploy", "erase", "diskless"} or status not in {"ok", "error"}:
        raise Refused("BadReport", "The agent's result is malformed.")
    error = reason.strip()[:REASON_MAX] or "The agent reported no reason."
    return Result(task, None if status == "ok" else error)


def parse_inventory(body: bytes) -> Inventory:
    """Convert the body of `POST task` to an inventory in the format of ironic-python-agent.

    Each line has a record type and the tab-separated values that `RECORD_FIELDS` lists.

    Raises:
        Refused: The report is too large, malformed or incomplete.
    """
    lines = body.decode(errors="replace").strip("\n").split("\n")
    if len(body) > REPORT_MAX_BYTES or len(lines) > DEVICES_MAX:
        raise Refused("BadReport", "The agent's hardware report is too large.")
    records: dict[str, list[dict[str, Any]]] = {kind: [] for kind in RECORD_FIELDS}
    for number, line in enumerate(lines, 1):
        kind, *values = line.split("\t")
        if kind not in RECORD_FIELDS or len(values) != len(RECORD_FIELDS[kind]):
            raise Refused("BadReport", f"Line {number} of the hardware report is malformed.")
        fields = zip(RECORD_FIELDS[kind], values, strict=True)
        records[kind].append({name: _field(name, value) for name, value in fields})
    disks, interfaces = records.pop("disk"), records.pop("interface")
    if any(len(entries) != 1 for entries in records.values()) or not all(
        DEVICE.fullmatch(disk["name"] or "") and disk["size"] for disk in disks
    ):
        raise Refused("BadReport", "The agent's hardware report is incomplete.")
    cpu, memory, system, firmware, boot = (entries[0] for entries in records.values())
    for disk in disks:
        wwn = disk["wwn_with_extension"] or ""
        has_extension = wwn.startswith("0x") and len(wwn) > 18
        disk["wwn"] = wwn[:18] if has_extension else wwn or None
        disk["wwn_vendor_extension"] = f"0x{wwn[18:]}" if has_extension else None
    return {
        "cpu": cpu | {"flags": (cpu["flags"] or "").split()},
        "memory": memory,
        "system_vendor": system | {"firmware": firmware},
        "boot": boot,
        "disks": disks,
        "interfaces": [card for card in interfaces if MAC.fullmatch(card["mac_address"] or "")],
    }


def node_properties(inventory: Inventory, hints: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the node properties that inspection sets. Raise Refused if no disk matches `hints`."""
    disk_bytes = root_disk(inventory, hints)["size"] if inventory["disks"] or hints else 0
    return {
        "cpus": inventory["cpu"]["count"] or 0,
        "cpu_arch": inventory["cpu"]["architecture"],
        "memory_mb": inventory["memory"]["physical_mb"] or 0,
        "local_gb": max(disk_bytes // GIB - 1, 0),  # Ironic reserves 1 GiB for partitioning.
    }


def root_disk(
    inventory: Inventory, hints: Mapping[str, Any] | None, required_bytes: int = 0
) -> dict[str, Any]:
    """Return the first disk that matches all root device hints, or raise Refused.

    Without hints, return the smallest disk that has 4 GiB and `required_bytes`, else the largest.
    """
    # Device names can change between boots, and a rebuild must not move to a data disk.
    disks: list[dict[str, Any]] = sorted(
        inventory["disks"], key=lambda disk: (disk.get("by_path") or "", disk.get("serial") or "")
    )
    if not hints:
        if not disks:
            raise Refused("NoDisk", "No suitable device was found: the machine reported no disk.")
        by_size = sorted(disks, key=operator.itemgetter("size"))
        minimum = min(max(DEFAULT_ROOT_MIN_BYTES, required_bytes), by_size[-1]["size"])
        return next(disk for disk in by_size if disk["size"] >= minimum)
    if not isinstance(hints, Mapping) or not hints.keys() <= HINTS:
        raise Refused("BadHints", f"Valid root device hints are: {', '.join(sorted(HINTS))}.")
    for disk in disks:
        if all(_matches(name, disk[name], str(hint).lower()) for name, hint in hints.items()):
            return disk
    raise Refused("NoDisk", f"No suitable device was found for deployment using the hints {hints}.")


def _matches(name: str, value: Any, hint: str) -> bool:
    if value is None:
        return False
    if name == "rotational":
        return bool(value == (hint in {"true", "on", "yes", "y", "t", "1"}))
    actual = str(value // GIB if name == "size" else value).lower()
    symbol, _, operand = hint.strip().partition(" ")
    if symbol == "<or>":
        return actual in (choice.strip() for choice in operand.split("<or>"))
    if symbol in {"<in>", "<all-in>"}:
        return all(part in actual for part in ([operand] if symbol == "<in>" else operand.split()))
    if symbol.startswith("s") and symbol[1:] in COMPARISONS:
        return COMPARISONS[symbol[1:]](actual, operand)
    if compare := COMPARISONS.get(">=" if symbol == "=" else symbol):
        try:
            return compare(float(actual), float(operand))
        except ValueError:
            raise Refused("BadHints", f"The root device hint {name} is not numeric.") from None
    return actual == hint.strip()


def _field(name: str, raw: str) -> Any:
    value = _printable(raw[: 4096 if name == "flags" else 255])
    if name in NUMBER_FIELDS:
        return int(value) if re.fullmatch(r"[0-9]{1,18}", value) else None
    return value == "1" if name in BOOLEAN_FIELDS else value or None


def _printable(text: str) -> str:
    return "".join(letter if letter.isprintable() else " " for letter in text).strip()


def _word(value: str) -> str:
    if not WORD.fullmatch(value):
        raise Refused("BadTask", f"{value!r} contains characters that the ramdisk does not accept.")
    return value

"""Detection of working KVM acceleration by running a probe guest.

Being able to open /dev/kvm does not prove that it works.

The probe's firmware counts in real mode and then writes to a debug port, which makes QEMU exit with
a known status. Under broken nested virtualisation, the probe aborts or times out. Guests then use
software emulation, which is slower but reliable.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
from pathlib import Path

from core.real import boot_id, make_directory, write_durably

KVM = Path("/dev/kvm")
PROBE_TIMEOUT_S = 4.0
CACHE_PATH = Path("/var/cache/ringstack/accelerator")
FIRMWARE_BYTES = 64 * 1024
EXIT_VALUE = 0x15
# The exit status that isa-debug-exit derives from the value.
EXIT_STATUS = (EXIT_VALUE << 1) | 1
EXIT_PORT = 0xF4
# The reset vector, 16 bytes before the end, jumps to this program, which counts to 2^24 and exits.
PROGRAM = bytes(
    [
        *(0xB9, 0x00, 0x01),  # mov cx, 256
        *(0x31, 0xC0),  # outer: xor ax, ax
        *(0x48, 0x75, 0xFD),  # inner: dec ax; jnz inner
        *(0xE2, 0xF9),  # loop outer
        *(0xB0, EXIT_VALUE),  # mov al, value
        *(0xE6, EXIT_PORT),  # out port, al
        0xF4,  # hlt
    ]
)
RESET_VECTOR = bytes([0xEA, 0x00, 0x00, 0x00, 0xF0])  # jmp f000:0000


def probe_firmware() -> bytes:
    """Return the 64 KiB firmware image of the probe guest, which tests whether KVM works.

    The firmware runs a counting loop and then makes QEMU exit with `EXIT_STATUS`.
    """
    image = bytearray(b"\xf4" * FIRMWARE_BYTES)
    image[: len(PROGRAM)] = PROGRAM
    image[-16 : -16 + len(RESET_VECTOR)] = RESET_VECTOR
    return bytes(image)


async def probe_succeeds(accelerator: str) -> bool:
    """Return True if a minimal test guest finishes in time under `accelerator`.

    `accelerator` is `kvm`, or `tcg` for QEMU's software emulation.
    """
    with tempfile.NamedTemporaryFile(suffix=".bin") as file:
        file.write(probe_firmware())
        file.flush()
        process = await asyncio.create_subprocess_exec(
            *("qemu-system-x86_64", "-accel", accelerator, "-machine", "pc", "-m", "16"),
            *("-nodefaults", "-no-user-config", "-display", "none", "-bios", file.name),
            *("-device", f"isa-debug-exit,iobase={EXIT_PORT:#x},iosize=0x04"),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                return await process.wait() == EXIT_STATUS
        except TimeoutError:
            process.kill()
            await process.wait()
            return False


async def detect_accelerator(cache_path: Path = CACHE_PATH) -> str:
    """Return `kvm` if it works, or else `qemu`, libvirt's name for software emulation.

    A failing probe is detected only by its timeout, so the result is cached until the next reboot.
    """
    if not os.access(KVM, os.R_OK | os.W_OK):
        return "qemu"
    boot = boot_id().decode()
    if accelerator := read_cached_accelerator(cache_path, boot):
        return accelerator
    accelerator = "kvm" if await probe_succeeds("kvm") else "qemu"
    make_directory(cache_path.parent)
    write_durably(cache_path, f"{boot} {accelerator}".encode())
    return accelerator


def read_cached_accelerator(cache_path: Path, boot: str) -> str:
    """Return the accelerator cached during the boot with ID `boot`, or ""."""
    try:
        cached_boot, _, accelerator = cache_path.read_text().partition(" ")
    except FileNotFoundError:
        return ""
    return accelerator if boot and cached_boot == boot and accelerator in {"kvm", "qemu"} else ""

"""The iPXE scripts of the boot server. Pure."""

from __future__ import annotations

from ringstack.services.baremetal.ramdisk_protocol import kernel_command_line

# Under UEFI, a failing exit makes the firmware try its next boot entry.
LOCAL_DISK = """#!ipxe
iseq ${platform} efi && exit 1 ||
sanboot --no-describe --drive 0x80 || exit 1
"""


def wait(origin: str) -> str:
    """Return a script that requests the script again from `origin` after a pause."""
    return f"#!ipxe\necho The node has no boot task.\n{_retry(origin)}"


def ramdisk(origin: str, token: str, mac: str) -> str:
    """Return a script that starts the ramdisk with a token, on the card with the address `mac`."""
    url = f"{origin}/{token}"
    return (
        "#!ipxe\nimgfree\n"
        f"kernel {url}/kernel {kernel_command_line(url, mac)} || goto again\n"
        f"initrd --name initrd {url}/initrd || goto again\n"
        f"boot || goto again\n{_retry(origin)}"
    )


def _retry(origin: str) -> str:
    return f":again\nsleep 5\nchain --replace --autofree {origin}/boot.ipxe || goto again\n"

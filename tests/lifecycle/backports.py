"""The fixes without which the previous release cannot run a guest on Debian 13.

None changes stored data or a message between nodes. Delete them when `PREVIOUS_RELEASE` has them.
"""

from __future__ import annotations

import hashlib
from pathlib import Path

UNPACK = '    run("dpkg-deb", "-x", kernel_deb, root)\n'
LINK = '    if not (root / "lib").exists():\n        (root / "lib").symlink_to("usr/lib")\n'
REPLACEMENTS = (  # The file, the old text and the new text.
    # The kernel package has its modules in usr/lib.
    ("cli/guest/image.py", UNPACK, UNPACK + LINK),
    # libvirt tries to raise the core size limit.
    ("computed/agent/libvirtd.py", "seccomp_sandbox = 1\n", "seccomp_sandbox = 1\nmax_core = 0\n"),
    # QEMU omits a flag of NBD writes.
    ("blockd/nbd/transmission.py", "if not request.flags & PAYLOAD_LEN:", "if False:"),
)
DIGEST = hashlib.sha256(repr(REPLACEMENTS).encode()).hexdigest()[:8]


def apply(source: Path) -> None:
    """Apply the fixes to a clone of the previous release."""
    for name, old, new in REPLACEMENTS:
        text = (source / name).read_text()
        assert text.count(old) == 1, f"The backport does not fit {name}."
        (source / name).write_text(text.replace(old, new))

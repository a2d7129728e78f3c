"""Advice on installing system packages with this machine's package manager.

Code identifies a package by its name in Debian, which Ubuntu shares.
"""

from __future__ import annotations

import shutil

from core.runtime.command import PATH

FEDORA_NAMES = {  # Only the names that differ.
    "dnsmasq-base": "dnsmasq",
    "etcd-client": "etcd",
    "etcd-server": "etcd",
    "iproute2": "iproute",
    "libnbd-bin": "nbdfuse",
    "mount": "util-linux",
    "openssh-client": "openssh-clients",
    "ovmf": "edk2-ovmf",
    "postgresql": "postgresql-server",
    "python3-venv": "python3",
    "qemu-utils": "qemu-img",
}


def has_apt() -> bool:
    """Return True if this machine installs packages with APT."""
    return shutil.which("apt-get", path=PATH) is not None


def install_advice(*packages: str) -> str:
    """Return the remedy for missing packages, such as "run `sudo dnf install iproute`"."""
    names = " ".join(sorted(set(packages)))
    if has_apt():
        return f"run `sudo apt-get install {names} --no-install-recommends`"
    if shutil.which("dnf", path=PATH):
        names = " ".join(sorted({FEDORA_NAMES.get(name, name) for name in packages}))
        return f"run `sudo dnf install {names}`"
    noun = "packages" if " " in names else "package"
    return f"install this system's equivalent of the Debian {noun} {names}"

"""Lazy loader for the libvirt Python binding.

It uses a binding installed in this environment, or else Debian's package, which needs no compiler.

The binding is loaded only when a host runs guests, so the rest of the cloud works without it.
"""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

from core.errors import Unavailable

DEBIAN_PACKAGES_DIR = Path("/usr/lib/python3/dist-packages")
PACKAGE = "python3-libvirt"


def load() -> ModuleType:
    """Return the `libvirt` module, or raise Unavailable with the package to install."""
    if "libvirt" in sys.modules:
        return sys.modules["libvirt"]
    if importlib.util.find_spec("libvirt") is None:
        for name in ("libvirtmod", "libvirt", "libvirtmod_qemu", "libvirt_qemu"):
            _load_from_debian(name)
    return importlib.import_module("libvirt")


def monitor_command(domain: Any, command: str) -> str:
    """Run a QEMU monitor command and return the response, or raise libvirtError.

    Use this only for operations that libvirt does not offer.
    """
    response: str = importlib.import_module("libvirt_qemu").qemuMonitorCommand(domain, command, 0)
    return response


def _load_from_debian(name: str) -> None:
    """Import one module from Debian's system Python without extending `sys.path`."""
    suffixes = ("cpython-{}{}-x86_64-linux-gnu.so".format(*sys.version_info), "py")
    module_path = next(
        (
            DEBIAN_PACKAGES_DIR / f"{name}.{suffix}"
            for suffix in suffixes
            if (DEBIAN_PACKAGES_DIR / f"{name}.{suffix}").exists()
        ),
        None,
    )
    spec = (
        None if module_path is None else importlib.util.spec_from_file_location(name, module_path)
    )
    if spec is None or spec.loader is None:
        raise Unavailable("NoLibvirt", f"libvirt is not installed: run `apt-get install {PACKAGE}`")
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)

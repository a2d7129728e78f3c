"""Lazy loader for the libvirt Python binding.

It uses the binding in this environment (the `compute` extra), or else Debian's package, which needs
no compiler.

The binding is loaded only when a host runs guests, so the rest of the cloud works without it.
"""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import EXTENSION_SUFFIXES, PathFinder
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
    # The finder accepts only extensions that were built for this Python and architecture.
    spec = PathFinder.find_spec(name, [str(DEBIAN_PACKAGES_DIR)])
    if spec is None or spec.loader is None:
        builds = sorted(path.name for path in DEBIAN_PACKAGES_DIR.glob(f"{name}.*.so"))
        if builds:
            raise Unavailable(
                "NoLibvirt",
                f"{PACKAGE} provides {', '.join(builds)}, but this Python needs "
                f"{name}{EXTENSION_SUFFIXES[0]}: run Ringstack with Debian's python3, or build "
                "the binding with `pip install '.[compute]'` in Ringstack's source directory",
            )
        raise Unavailable("NoLibvirt", f"libvirt is not installed: run `apt-get install {PACKAGE}`")
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)

"""Lazy loader for the libvirt Python binding.

It uses the binding in this environment (the `compute` extra), or else the system's package, which
needs no compiler.

The binding is loaded only when a host runs guests, so the rest of the cloud works without it.
"""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any

from core.errors import Unavailable
from core.runtime.system_packages import install_advice

SYSTEM_PREFIX = Path("/usr")
PACKAGE = "python3-libvirt"


def load() -> ModuleType:
    """Return the `libvirt` module, or raise Unavailable with the package to install."""
    if "libvirt" in sys.modules:
        return sys.modules["libvirt"]
    if importlib.util.find_spec("libvirt") is None:
        for name in ("libvirtmod", "libvirt", "libvirtmod_qemu", "libvirt_qemu"):
            _load_from_system(name)
    return importlib.import_module("libvirt")


def monitor_command(domain: Any, command: str) -> str:
    """Run a QEMU monitor command and return the response, or raise libvirtError.

    Use this only for operations that libvirt does not offer.
    """
    response: str = importlib.import_module("libvirt_qemu").qemuMonitorCommand(domain, command, 0)
    return response


def system_directory() -> Path | None:
    """Return the directory of the system's binding, or None if its package is not installed."""
    bindings = SYSTEM_PREFIX.glob("lib*/python3*/*-packages/libvirtmod.*so")
    return max((path.parent for path in bindings), default=None)


def is_installed() -> bool:
    """Return True if this environment or the system has a binding, for any Python version."""
    return bool(system_directory() or importlib.util.find_spec("libvirt"))


def check() -> None:
    """Raise Unavailable, with the remedy, unless a binding for this Python is installed."""
    if importlib.util.find_spec("libvirt") is None:
        _system_spec("libvirtmod")


def _system_spec(name: str) -> ModuleSpec:
    directory = system_directory()
    if directory is None:
        raise Unavailable("NoLibvirt", f"libvirt is not installed: {install_advice(PACKAGE)}")
    # The finder accepts only extensions that were built for this Python and architecture.
    if spec := PathFinder.find_spec(name, [str(directory)]):
        return spec
    builds = sorted(path.name for path in directory.glob("libvirtmod.*so"))
    raise Unavailable(
        "NoLibvirt",
        f"{PACKAGE} provides {', '.join(builds)}, but this Python needs "
        f"{name}{EXTENSION_SUFFIXES[0]}: install Ringstack with /usr/bin/python3, or with "
        "its `compute` extra, which compiles the binding",
    )


def _load_from_system(name: str) -> None:
    """Import one module from the system's Python without extending `sys.path`."""
    spec = _system_spec(name)
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)

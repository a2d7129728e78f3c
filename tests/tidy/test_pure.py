"""Checks that pure modules are pure and that side effects go through `core.env`.

A module is pure if the first line of its docstring ends with "Pure." It must not await,
read a clock, use randomness or open anything. Except for the modules listed here, clocks,
randomness, threads and processes are used only through `core.env`.
"""

from __future__ import annotations

import ast

import pytest

from tests.tidy.source import PACKAGES, Module, modules

IMPURE = {"asyncio", "time", "random", "os", "socket", "threading", "subprocess", "uuid", "secrets"}
IMPURE |= {"tempfile", "shutil", "selectors", "signal", "multiprocessing", "uvloop", "lmdb"}
# A pure module may import an impure one for its types, if it receives the object as an argument.
TYPES_ONLY = {
    "sim/faults.py": {"random"},
    "sim/plane/faults.py": {"random"},
    "ringstack/services/telemetry/metrics/validators.py": {"uuid"},
    # These UUIDs are derived from a name, not random.
    "ringstack/services/telemetry/metrics/resource_id.py": {"uuid"},
}

# Protocols, plain types and constants that pure modules may import.
ALLOWED_VALUES = {
    "blockd.contract.ExportInfo",
    "blockd.contract.ExportRow",
    "blockd.contract.Limits",
    "core.api.call.ApiRequest",
    "core.http.server.Request",
    "core.http.server.Response",
    "core.http.server.header_text",  # Only decodes a header.
    "core.http.server.is_header_name",  # Only inspects a string.
    "core.real.sharing_interpreter",  # Only pauses a worker thread, and affects no result.
    "core.sql.paging.Column",
    "core.sql.paging.Page",
    "core.sql.paging.PageRequest",
    "core.sql.paging.RowFilter",
    "core.sql.paging.SortKey",
    "core.sql.paging.slice_page",  # Only slices a list.
    "core.sql.rows.Condition",
    "core.sql.table.Partial",
    "core.sql.table.R",
    "imaged.tables.image.image",  # A table definition, for building conditions.
    "ringstack.services.telemetry.metrics.reading.MeasuresQuery",
    "objectd.index.interface.BAD_ROW",
    "objectd.index.interface.Index",
    "proxy.large_objects.DYNAMIC_SEGMENTS_MAX",
    "proxy.large_objects.LINKS_MAX",
    "proxy.large_objects.LINK_SUFFIX",
    "proxy.large_objects.Segment",
    "store.contract.Check",
    "store.register.register_types.MutationResult",
    "store.register.register_types.NewRecord",
    "store.register.register_types.StoredRecord",
    "proxy.swift.protocol.errors.SwiftError",
    "proxy.swift.protocol.errors.status_line",
    "proxy.swift.protocol.errors.status_of",
    "proxy.swift.report.Report",
    "volume.contract.BLOCK_BYTES",
    "volume.contract.Extent",
    "volume.contract.Overtaken",
    "volume.contract.SIZE_MAX",
    "volume.contract.SnapshotInfo",
    "volume.contract.VolumeInfo",
}

# Modules that contain only such values and protocols.
PLAIN_MODULES = {
    "computed.contract",
    "ringstack.services.telemetry.alarms.definition",  # Validated user input.
    "ringstack.services.telemetry.contract",
    "ringstack.services.telemetry.points",
}

ENV_ONLY_IMPORTS = {
    "time",
    "random",
    "uuid",
    "threading",
    "subprocess",
    "secrets",
    "multiprocessing",
}
EXEMPT_MODULES = {
    "core/real.py",
    "core/disk_writer.py",
    "core/shared_file.py",
    "core/fault_injection.py",
}


def test_pure_modules_have_no_async_code_or_side_effects() -> None:
    """They must not use async, clocks, randomness, disks, sockets, threads or processes."""
    pure = [module for module in modules() if module.pure]
    assert len(pure) > 40
    for module in pure:
        top_level_imports = {name.partition(".")[0] for name in module.imports()}
        bad = top_level_imports & IMPURE - TYPES_ONLY.get(module.path, set())
        assert not bad, f"{module.path} is pure and imports {', '.join(sorted(bad))}"
        for node in module.nodes:
            is_async = isinstance(
                node, ast.AsyncFunctionDef | ast.Await | ast.AsyncFor | ast.AsyncWith
            )
            assert not is_async, f"{module.path}:{getattr(node, 'lineno', 0)} waits"
            opens = (
                isinstance(node, ast.Call)
                and isinstance(node.func, ast.Name)
                and node.func.id in {"open", "print", "input"}
            )
            assert not opens, f"{module.path}:{getattr(node, 'lineno', 0)} does I/O"


def test_pure_modules_import_only_values_from_impure_ones() -> None:
    """Otherwise one indirect import would defeat the purity check."""
    by_name = {module.path.removesuffix(".py").replace("/", "."): module for module in modules()}
    for module in modules():
        if not module.pure:
            continue
        for name in module.imports():
            target = by_name.get(name) or by_name.get(name.rpartition(".")[0])
            if target is None or target.path.endswith("__init__.py") or target.pure:
                continue
            is_allowed = name in ALLOWED_VALUES or {name, name.rpartition(".")[0]} & PLAIN_MODULES
            has_rows = ".tables." in name or ".read_model." in name
            is_row_type = has_rows and name.rpartition(".")[2][0].isupper()
            assert is_allowed or is_row_type, f"{module.path} is pure and imports {name}"


def calls_urandom(module: Module) -> bool:
    return any(
        isinstance(node, ast.Attribute) and node.attr in {"urandom", "getrandom"}
        for node in module.nodes
    )


@pytest.mark.parametrize(
    "package",
    [
        "core",
        "authd",
        "ringstack/apid",
        "ringstack/services/iam",
        "ringstack/services/queues/control_plane",
        "ringstack/dashboard",
        "ring",
        "objectd",
        "store",
        "proxy",
    ],
)
def test_clocks_randomness_threads_and_processes_go_through_env(package: str) -> None:
    """This lets the simulator control them."""
    for module in modules(package):
        if module.path in EXEMPT_MODULES:
            continue
        top_level_imports = {name.partition(".")[0] for name in module.imports()}
        bad = top_level_imports & ENV_ONLY_IMPORTS
        assert not bad, f"{module.path} imports {', '.join(sorted(bad))}"
        assert not calls_urandom(module), f"{module.path} draws from the kernel"


def test_wall_clocks_are_not_read_through_datetime() -> None:
    """`datetime.now` also reads the wall clock."""
    lower_tiers = set(PACKAGES) - {"ringstack", "sim", "bench"}
    api_process = ("ringstack/apid", "ringstack/dashboard", "ringstack/services")
    for module in modules(*lower_tiers, *api_process):
        for node in module.nodes:
            reads = (
                isinstance(node, ast.Call)
                and isinstance(node.func, ast.Attribute)
                and node.func.attr in {"now", "utcnow", "today"}
                and isinstance(node.func.value, ast.Name)
                and node.func.value.id in {"datetime", "date"}
            )
            assert not reads, f"{module.path}:{getattr(node, 'lineno', 0)} reads a clock"


def test_isdigit_is_always_paired_with_isascii() -> None:
    """`"²".isdigit()` is true but `int("²")` fails.

    Such a value in a tenant's image once blocked a whole host's desired state.
    """
    for module in modules(
        "authd", "blockd", "computed", "ringstack/dashboard", "imaged", "networkd"
    ):
        for line in module.text.splitlines():
            assert ".isdigit()" not in line or ".isascii()" in line, f"{module.path}: {line}"

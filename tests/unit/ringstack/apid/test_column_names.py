"""Column names and JSON keys that are written as strings, where mypy cannot check them."""

from __future__ import annotations

import re
from typing import get_args, get_origin, get_type_hints, is_typeddict

import msgspec
import pytest

from blockd.api.listing import OBJECT_FILTERS
from core.auth.identity import Identity
from core.sql.table import ROW_TYPES
from imaged.attributes import WRITABLE
from ringstack.apid import rename_host
from ringstack.apid.check import facts
from ringstack.apid.services import SERVICES
from ringstack.services.telemetry.accounting import billable_resources
from ringstack.services.telemetry.alarms import event_types
from sim.chaos.control_plane import OBSERVED_COLUMNS
from tests.tidy.source import ROOT

FORMER_TABLES = {"compute_told", "network_told"}  # Only in a database before its migration.
# The declared JSON keys that the consistency rules, the simulator and the host rename read.
JSON_PATHS = (
    "block_attachment.connection.data.node",
    "compute_nic.addresses.addr",
    "compute_server.observed.disks",
    "compute_server.observed.interfaces",
    "network_host.retained.device_id",
    "network_host.retained.owner",
)


@pytest.fixture(autouse=True, scope="module")
def _define_all_tables() -> None:
    for entry in SERVICES:
        entry.load()


def resolves(path: str) -> bool:
    """Return True if `table.column.key...` exists. Lists, dictionaries and None are skipped."""
    table, *keys = path.split(".")
    declared = ROW_TYPES.get(table)
    for key in keys:
        while arguments := get_args(declared):
            declared = arguments[1 if get_origin(declared) is dict else 0]
        declared = get_type_hints(declared).get(key) if is_typeddict(declared) else None
    return declared is not None


def unresolved(*paths: str) -> list[str]:
    return [path for path in paths if not resolves(path)]


def test_misspelled_names_do_not_resolve() -> None:
    paths = ["compute_servr.id", "compute_server.nmae", "compute_server.flavor.cpus"]
    assert unresolved(*paths, "compute_server.flavor.vcpus") == paths


def test_consistency_check_and_simulator_select_existing_columns() -> None:
    for table, columns in (*facts.COLUMNS.items(), *OBSERVED_COLUMNS.items()):
        assert not unresolved(*(f"{table}.{name.strip()}" for name in columns.split(",")))


def test_rules_read_existing_json_keys() -> None:
    assert not unresolved(*JSON_PATHS)
    for module in ("ringstack/apid/check/rules.py", "sim/plane/rules.py"):
        keys = set(re.findall(r"'\$(\.[\w.]+)'", (ROOT / module).read_text()))
        for key in keys - {".image_type"}:  # An image's properties have no declared keys.
            assert any(path.endswith(key) for path in JSON_PATHS), f"add {key} to JSON_PATHS"


def test_host_rename_uses_existing_columns() -> None:
    for table in rename_host.HOST_COLUMNS.keys() - FORMER_TABLES:
        assert not unresolved(f"{table}.{rename_host.HOST_COLUMNS[table]}")
    assert rename_host.NAME_SUFFIXES.keys() <= rename_host.HOST_COLUMNS.keys()
    for table in (rename_host.AGGREGATES, rename_host.SERVERS, rename_host.ATTACHMENTS):
        assert not unresolved(*(f"{table.name}.{column.name}" for column in table.c))


def test_event_traits_are_columns_or_their_json_keys() -> None:
    for kind, source in event_types.KINDS.items():
        table, _ = billable_resources.KINDS[kind]
        assert not unresolved(*(f"{table.name}.{path}" for path in source.traits.values()))


def test_metadata_filters_of_volumes_are_columns() -> None:
    """A list ignores a filter whose column its table lacks."""
    assert not unresolved(*(f"block_volume.{name}" for name in OBJECT_FILTERS.values()))
    assert not unresolved(f"block_snapshot.{OBJECT_FILTERS['metadata']}")


def test_writable_image_attributes_are_columns() -> None:
    assert not unresolved(*(f"image_image.{name}" for name in WRITABLE))


def test_stored_console_identity_keeps_its_keys() -> None:
    """Decoding would drop a renamed key, and the console would then outlive a revocation."""
    stored = """user_id user_name user_domain_id project_id project_name project_domain_id
        domain_id system roles methods issued_us expires_us audit_ids trust_id trustor_id
        application_credential_id access_limited federation access_key thumbprint"""
    assert set(stored.split()) <= msgspec.to_builtins(Identity(user_id="a")).keys()

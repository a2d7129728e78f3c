"""Tests for the list of services and for the conditions under which one can be disabled."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from blockd.agent import wire as block_wire
from core.errors import Conflict, Refused
from ringstack.apid.disable import disable_services
from ringstack.apid.operate.slow_requests import OPERATION_LABELS
from ringstack.apid.services import SERVICES, ServiceEntry, enabled_services
from ringstack.services.telemetry import wire as meter_wire
from tests.support.services.compute_harness import ComputeHarness

ENTRIES = {entry.name: entry for entry in SERVICES}


def required_by(entry: ServiceEntry) -> set[str]:
    return {entry.name}.union(*(required_by(ENTRIES[name]) for name in entry.requires))


def test_each_service_follows_the_services_that_it_requires() -> None:
    for position, entry in enumerate(SERVICES):
        assert set(entry.requires) <= {earlier.name for earlier in SERVICES[:position]}


@pytest.mark.parametrize("entry", SERVICES, ids=ENTRIES)
def test_a_service_imports_only_the_services_that_it_requires(entry: ServiceEntry) -> None:
    script = f"import sys, {entry.package}.app; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    imported = {other.name for other in SERVICES if other.optional and other.package in modules}
    assert imported <= required_by(entry)


def test_disabling_a_required_service_names_all_dependents() -> None:
    with pytest.raises(Refused, match=r"--without compute-api .*--without orchestration"):
        enabled_services({"network"})
    with pytest.raises(Refused, match="cannot disable identity"):
        enabled_services({"identity"})
    assert enabled_services({"compute"}) == list(SERVICES)


def test_compute_api_cannot_be_disabled_while_servers_exist(tmp_path: Path) -> None:
    harness = ComputeHarness(tmp_path)
    try:
        harness.boot()
        with pytest.raises(Conflict, match="servers exist"):
            harness.run(disable_services(harness.database, ["compute-api"]))
        with pytest.raises(Conflict, match="attachments exist"):
            harness.run(disable_services(harness.database, ["block-storage"]))
    finally:
        harness.close()


def test_labels_of_optional_daemons_match_their_wire_protocols() -> None:
    """The labels use plain numbers, so that they import no optional service."""
    labels = {
        block_wire.OPEN: "open volume",
        block_wire.CLOSE: "close volume",
        block_wire.FLUSH: "flush volume",
        block_wire.RESIZE: "resize volume",
        block_wire.SNAPSHOT: "create snapshot",
        meter_wire.WRITE: "write measures",
        meter_wire.DELETE: "delete measures",
        meter_wire.METRIC_IDS: "list metrics",
        meter_wire.CALCULATE: "aggregate measures",
        meter_wire.CONTINUE: "aggregate measures",
    }
    assert {number: OPERATION_LABELS[str(number)] for number in labels} == labels


def test_settings_of_an_older_release_need_not_name_newer_services() -> None:
    without = ["block-storage", "network", "compute-api", "orchestration", "telemetry"]
    names = {entry.name for entry in enabled_services(without)}
    assert "image" in names
    assert names.isdisjoint({"load-balancer", "ec2", "database", "baremetal"})

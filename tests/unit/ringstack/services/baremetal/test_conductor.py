"""The provisioning state machine in virtual time: each operation, bad input and crashes."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import itertools
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from core.errors import Conflict, Refused, RingstackError, Unavailable
from core.http.download import Download, Fetcher
from core.sql import rows
from networkd.tables.port import port as network_port
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.conductor import operations, ramdisk, records
from ringstack.services.baremetal.tables import NodeRow
from tests.support.conductor_harness import MAC, ConductorHarness, conductor_harness

pytestmark = pytest.mark.long

IMAGE_DATA = b"\2" * 8192


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[ConductorHarness]:
    with conductor_harness(tmp_path) as harness:
        yield harness


def _make_available(cloud: ConductorHarness) -> None:
    cloud.update(provision_state=states.AVAILABLE, instance_info={"image_source": cloud.image_id})


def _run_lifecycle(cloud: ConductorHarness) -> None:
    machine = cloud.machine
    machine.finished_tasks.clear()
    cloud.update(provision_state=states.ENROLL, instance_info={"image_source": cloud.image_id})
    for verb, state, running in (
        ("manage", states.MANAGEABLE, None),
        ("inspect", states.MANAGEABLE, None),
        ("provide", states.AVAILABLE, None),
        ("deploy", states.ACTIVE, "disk"),
        ("rebuild", states.ACTIVE, "disk"),
        ("undeploy", states.AVAILABLE, None),
    ):
        node = cloud.perform(verb)
        assert (node["provision_state"], node["last_error"]) == (state, None), verb
        assert (machine.running, node["token"], node["reservation"]) == (running, "", None), verb
    tasks = [task.split()[0] for task in machine.finished_tasks]
    assert tasks == ["erase", "deploy", "deploy", "erase"]
    assert machine.finished_tasks[-1] == "erase all"
    assert (node["instance_info"], node["properties"]["local_gb"]) == ({}, 7)
    assert cloud.table(tables.JOBS.table) == []
    assert MAC not in {port["mac_address"] for port in cloud.table(network_port)}


def test_lifecycle_survives_a_crash_after_any_transaction(cloud: ConductorHarness) -> None:
    for step in itertools.count(1):
        cloud.steps.count, cloud.steps.die_at = 0, step
        _run_lifecycle(cloud)
        if cloud.steps.die_at == step:  # The lifecycle has fewer transactions.
            cloud.steps.die_at = -1
            break
    assert step > 40
    assert len(cloud.table(tables.history)) == records.HISTORY_MAX


@pytest.mark.parametrize("error", [Refused("No", "denied"), Unavailable("No", "unreachable")])
def test_controller_error_returns_to_enroll(cloud: ConductorHarness, error: RingstackError) -> None:
    cloud.machine.error = error
    node = cloud.perform("manage")
    assert node["provision_state"] == states.ENROLL
    assert error.message in str(node["last_error"])


@pytest.mark.parametrize(
    ("source", "verb", "failed"),
    [
        (states.MANAGEABLE, "inspect", states.INSPECT_FAILED),
        (states.MANAGEABLE, "provide", states.CLEAN_FAILED),
        (states.AVAILABLE, "active", states.DEPLOY_FAILED),
    ],
)
def test_silent_machine_fails_and_its_token_is_revoked(
    cloud: ConductorHarness, source: str, verb: str, failed: str
) -> None:
    _make_available(cloud)
    cloud.update(provision_state=source)
    cloud.machine.is_silent = True
    cloud.start(verb)
    cloud.wait(5)
    assert ramdisk.boot_token(cloud.metal, cloud.node)
    node = cloud.settle()
    assert (node["provision_state"], cloud.machine.running) == (failed, None)
    assert "Timeout reached while waiting for callback" in str(node["last_error"])
    assert ramdisk.boot_token(cloud.metal, node) is None


def test_heartbeats_extend_a_wait_until_it_is_aborted(cloud: ConductorHarness) -> None:
    cloud.update(provision_state=states.MANAGEABLE)
    cloud.start("provide")
    cloud.settle(states.CLEAN_WAIT)
    for _ in range(3):
        cloud.wait(1000)
        cloud.change(lambda db, node: ramdisk.heartbeat(cloud.metal, db, node))
    assert cloud.node["provision_state"] == states.CLEAN_WAIT
    assert cloud.perform("abort")["provision_state"] == states.CLEAN_FAILED


def test_failed_erase_sets_maintenance(cloud: ConductorHarness) -> None:
    cloud.update(provision_state=states.MANAGEABLE)
    cloud.machine.task_error = "I/O error"
    steps = [{"interface": "deploy", "step": "erase_devices_metadata"}]
    node = cloud.perform("clean", clean_steps=steps)
    assert cloud.machine.finished_tasks == ["erase metadata"]
    assert (node["provision_state"], node["fault"]) == (states.CLEAN_FAILED, states.CLEAN_FAILURE)
    assert node["maintenance"]


def test_image_larger_than_the_disk_fails(cloud: ConductorHarness) -> None:
    _make_available(cloud)
    cloud.machine.disk_bytes = 1024
    node = cloud.perform("active")
    assert node["provision_state"] == states.DEPLOY_FAILED
    assert "larger than the disk" in str(node["last_error"])
    assert cloud.perform("deleted")["provision_state"] == states.AVAILABLE


@pytest.mark.parametrize("checksum_of", [IMAGE_DATA, b"other"], ids=["correct", "wrong"])
def test_image_url_is_imported_verified_and_deleted(
    cloud: ConductorHarness, monkeypatch: pytest.MonkeyPatch, checksum_of: bytes
) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield IMAGE_DATA

    @contextlib.asynccontextmanager
    async def download(*_: object) -> AsyncIterator[Download]:
        yield Download(len(IMAGE_DATA), chunks())

    monkeypatch.setattr(Fetcher, "open", download)
    image_ids, digest = set(cloud.images.all_images), hashlib.sha256(checksum_of).hexdigest()
    instance_info = {"image_source": "http://images.test/disk.raw", "image_checksum": digest}
    cloud.update(provision_state=states.AVAILABLE, instance_info=instance_info)
    node = cloud.perform("active")
    if checksum_of == IMAGE_DATA:
        assert (node["provision_state"], node["last_error"]) == (states.ACTIVE, None)
    else:
        assert "checksum" in str(node["last_error"])
    assert set(cloud.images.all_images) == image_ids


def test_config_drive_is_sealed_and_validated(cloud: ConductorHarness) -> None:
    _make_available(cloud)
    invalid_drives: list[Any] = ["http://example.test/drive", {"other": {}}, {"meta_data": 1}]
    for drive in invalid_drives:
        with pytest.raises(Refused):
            cloud.start("active", config_drive=drive)
    node = cloud.perform("active", config_drive={"user_data": "private text"})
    assert "private text" not in str(node)
    assert b"private text" in (ramdisk.config_drive(cloud.metal, node) or b"")
    assert cloud.perform("deleted")["config_drive"] == ""


def test_running_transition_locks_the_node(cloud: ConductorHarness) -> None:
    cloud.update(provision_state=states.DEPLOYING)
    with pytest.raises(Conflict):
        cloud.start("deleted")


def test_power_sync_reports_and_clears_a_fault(cloud: ConductorHarness) -> None:
    cloud.perform("manage")
    cloud.machine.error = Unavailable("No", "unreachable")
    cloud.wait(200)
    assert (cloud.node["fault"], cloud.node["maintenance"]) == (states.POWER_FAILURE, True)
    cloud.machine.error, cloud.machine.running = None, "disk"
    cloud.wait(70)
    node = cloud.node
    assert (node["fault"], node["maintenance"], node["power_state"]) == (None, False, "power on")


def test_hung_controller_delays_no_other_power_sync(
    cloud: ConductorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    cloud.perform("manage")
    hung, queried = operations.new_node(cloud.metal, "redfish"), list[str]()
    hung["provision_state"] = states.MANAGEABLE
    cloud.transact(lambda db: operations.insert_node(cloud.metal, db, hung))

    async def query(_: object, node: NodeRow) -> None:
        queried.append(node["id"])
        if node["id"] == hung["id"]:
            await asyncio.Event().wait()

    monkeypatch.setattr("ringstack.services.baremetal.conductor.power._sync_power", query)
    cloud.wait(200)
    assert queried.count(hung["id"]) == 1
    assert queried.count(cloud.node_id) >= 3


def test_masked_password_retains_the_secret(cloud: ConductorHarness) -> None:
    for password in "hunter2", records.MASK:
        driver_info = {"redfish_password": password}
        cloud.update(**operations.with_driver_info(cloud.metal, cloud.node, driver_info))
        assert "hunter2" not in str(cloud.node)
        sealed = cloud.node["driver_secrets"]["redfish_password"]
        assert cloud.metal.unseal(cloud.node_id, sealed) == "hunter2"


def test_cleaning_fails_if_an_inspected_disk_is_missing(cloud: ConductorHarness) -> None:
    cloud.update(provision_state=states.MANAGEABLE)
    cloud.perform("inspect")
    cloud.start("provide")
    cloud.machine.is_silent = True
    cloud.settle(states.CLEAN_WAIT)
    inventory = cloud.machine.inventory() | {"disks": []}
    cloud.change(lambda db, node: ramdisk.poll(cloud.metal, db, node, inventory))
    assert cloud.node["provision_state"] == states.CLEAN_FAILED
    assert "0 of the 1 disks" in str(cloud.node["last_error"])


def test_unsupported_instance_info_prevents_a_rebuild(cloud: ConductorHarness) -> None:
    cases: dict[str, dict[str, Any]] = {
        "preserve_ephemeral": {"preserve_ephemeral": True},
        "swap_mb": {"swap_mb": "512", "preserve_ephemeral": "False"},
        "secure_boot": {"capabilities": '{"secure_boot": "true"}'},
    }
    for name, options in cases.items():
        instance_info = {"image_source": cloud.image_id, **options}
        cloud.update(provision_state=states.ACTIVE, instance_info=instance_info)
        with pytest.raises(Refused, match=name):
            cloud.start("rebuild")


@pytest.mark.parametrize(
    ("source", "verb", "result"),
    [
        (states.ACTIVE, "deleted", states.AVAILABLE),
        (states.MANAGEABLE, "inspect", states.MANAGEABLE),
    ],
)
def test_ignored_soft_power_off_does_not_fail_a_transition(
    cloud: ConductorHarness, source: str, verb: str, result: str
) -> None:
    cloud.machine.running = "disk"
    cloud.update(provision_state=source)
    cloud.change(
        lambda db, node: operations.set_power(
            cloud.metal, db, cloud.caller, node, states.SOFT_POWER_OFF, 700
        )
    )
    cloud.wait(5)
    assert cloud.perform(verb)["provision_state"] == result


def test_deployment_skips_a_deleted_vif(cloud: ConductorHarness) -> None:
    _make_available(cloud)
    [card] = cloud.table(tables.port)
    cloud.transact(lambda db: rows.update(db, tables.port, card["id"], {"vif_id": "deleted"}))
    assert cloud.perform("active")["provision_state"] == states.ACTIVE

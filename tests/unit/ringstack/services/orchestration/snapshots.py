"""Stack snapshots, and the volume data that they preserve."""

from __future__ import annotations

from typing import Any

from tests.support.services.compute_harness import IMAGE, NETWORK
from tests.support.services.orchestration_harness import OrchestrationHarness, resource


def take_snapshot(harness: OrchestrationHarness, name: str, status: str = "COMPLETE") -> str:
    """Snapshot the stack `one` and return the snapshot ID."""
    snapshot_id = harness.stack("POST", f"{harness.path()}/snapshots", {"name": name}).body["id"]
    assert harness.wait_for_stack()["stack_status"] == f"SNAPSHOT_{status}"
    return str(snapshot_id)


def backup_ids(harness: OrchestrationHarness) -> list[str]:
    backups = harness.call("GET", "/backups", prefix="/volume/v3").body["backups"]
    return [str(backup["id"]) for backup in backups]


DISK = resource("OS::Cinder::Volume", size=1)
SERVER = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])


def resources_of_type(
    harness: OrchestrationHarness, definition: dict[str, Any]
) -> list[dict[str, Any]]:
    """Return all resources of a type, at any nesting depth."""
    path = f"{harness.path()}/resources?nested_depth=5&with_detail=1&type={definition['type']}"
    return list(harness.stack("GET", path).body["resources"])


def disk_ids(harness: OrchestrationHarness) -> set[str]:
    return {row["physical_resource_id"] for row in resources_of_type(harness, DISK)}


def swap_volume_data(harness: OrchestrationHarness, volume_id: str, data: bytes = b"") -> bytes:
    """Return the first bytes of a volume, then write `data` there."""

    async def exchange() -> bytes:
        disk = await harness.volumes.engine.attach(volume_id, "test")
        previous = bytes(await disk.read(0, 16))
        if data:
            await disk.write(0, data.ljust(16, b"\0"))
        await disk.close()
        return previous.rstrip(b"\0")

    result: bytes = harness.run(exchange())
    return result


def read_volumes(harness: OrchestrationHarness) -> list[bytes]:
    """Return the sorted contents of the stack's volumes."""
    return sorted(swap_volume_data(harness, volume_id) for volume_id in disk_ids(harness))


def write_volumes(harness: OrchestrationHarness, word: str) -> list[bytes]:
    """Write distinct data to each of the stack's volumes and return the contents."""
    for number, volume_id in enumerate(sorted(disk_ids(harness))):
        swap_volume_data(harness, volume_id, f"{word} {number}".encode())
    return read_volumes(harness)


def restore_snapshot(harness: OrchestrationHarness, snapshot: str) -> None:
    assert harness.stack("POST", f"{harness.path()}/snapshots/{snapshot}/restore").status == 202
    restored = harness.wait_for_stack()
    assert restored["stack_status"] == "RESTORE_COMPLETE", restored["stack_status_reason"]

"""Stack snapshots, and the volume data that they preserve."""

from __future__ import annotations

from typing import Any

from tests.support.compute_harness import IMAGE, NETWORK
from tests.support.orchestration_harness import OrchestrationHarness, resource


def take_snapshot(site: OrchestrationHarness, name: str, status: str = "COMPLETE") -> str:
    """Snapshot the stack `one` and return the snapshot ID."""
    snapshot_id = site.stack("POST", f"{site.path()}/snapshots", {"name": name}).body["id"]
    assert site.made()["stack_status"] == f"SNAPSHOT_{status}"
    return str(snapshot_id)


def backup_ids(site: OrchestrationHarness) -> list[str]:
    backups = site.call("GET", "/backups", prefix="/volume/v3").body["backups"]
    return [str(backup["id"]) for backup in backups]


DISK = resource("OS::Cinder::Volume", size=1)
SERVER = resource("OS::Nova::Server", flavor="f1", image=IMAGE, networks=[{"network": NETWORK}])


def resources_of_type(
    site: OrchestrationHarness, definition: dict[str, Any]
) -> list[dict[str, Any]]:
    """Return all resources of a type, at any nesting depth."""
    path = f"{site.path()}/resources?nested_depth=5&with_detail=1&type={definition['type']}"
    return list(site.stack("GET", path).body["resources"])


def disk_ids(site: OrchestrationHarness) -> set[str]:
    return {row["physical_resource_id"] for row in resources_of_type(site, DISK)}


def swap_volume_data(site: OrchestrationHarness, volume_id: str, data: bytes = b"") -> bytes:
    """Return the first bytes of a volume, then write `data` there."""

    async def exchange() -> bytes:
        disk = await site.volumes.engine.attach(volume_id, "test")
        previous = bytes(await disk.read(0, 16))
        if data:
            await disk.write(0, data.ljust(16, b"\0"))
        await disk.close()
        return previous.rstrip(b"\0")

    result: bytes = site.run(exchange())
    return result


def read_volumes(site: OrchestrationHarness) -> list[bytes]:
    """Return the sorted contents of the stack's volumes."""
    return sorted(swap_volume_data(site, volume_id) for volume_id in disk_ids(site))


def write_volumes(site: OrchestrationHarness, word: str) -> list[bytes]:
    """Write distinct data to each of the stack's volumes and return the contents."""
    for number, volume_id in enumerate(sorted(disk_ids(site))):
        swap_volume_data(site, volume_id, f"{word} {number}".encode())
    return read_volumes(site)


def restore_snapshot(site: OrchestrationHarness, snapshot: str) -> None:
    assert site.stack("POST", f"{site.path()}/snapshots/{snapshot}/restore").status == 202
    restored = site.made()
    assert restored["stack_status"] == "RESTORE_COMPLETE", restored["stack_status_reason"]

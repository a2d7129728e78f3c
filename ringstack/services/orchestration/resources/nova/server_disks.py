"""Block device mappings of `OS::Nova::Server`."""

from __future__ import annotations

from typing import Any

from ringstack.services.orchestration.resources.base import ResourceContext
from ringstack.services.orchestration.resources.volume import resolve_image


async def block_device_mappings(context: ResourceContext) -> list[dict[str, Any]]:
    """Convert `block_device_mapping` and `block_device_mapping_v2` to one Nova v2 mapping list."""
    disks: list[dict[str, Any]] = []
    for mapping in context.properties["block_device_mapping"] or ():
        source = "snapshot" if mapping.get("snapshot_id") else "volume"
        disks.append(
            {
                "device_name": mapping.get("device_name"),
                "source_type": source,
                "destination_type": "volume",
                "uuid": mapping.get("snapshot_id") or mapping.get("volume_id"),
                "boot_index": 0 if mapping.get("device_name") in {"vda", "/dev/vda"} else -1,
                "volume_size": mapping.get("volume_size"),
                "delete_on_termination": mapping.get("delete_on_termination", False),
            }
        )
    for mapping in context.properties["block_device_mapping_v2"] or ():
        sources = ("volume_id", "snapshot_id", "image", "image_id")
        source = next((name for name in sources if mapping.get(name)), "blank")
        uuid = mapping.get(source)
        if source.startswith("image"):
            uuid, source = await resolve_image(context, uuid), "image"
        disk = {"source_type": source.removesuffix("_id"), "uuid": uuid}
        disk |= {"destination_type": "volume", "delete_on_termination": False}
        disk["boot_index"] = -1 if source == "blank" else 0
        size, guest_format = mapping.get("ephemeral_size"), mapping.get("ephemeral_format")
        if mapping.get("swap_size"):
            size, guest_format = mapping["swap_size"], "swap"
        # A local disk, taken from the flavor's allowance.
        if source == "blank" and (size or guest_format):
            disk |= {"destination_type": "local", "delete_on_termination": True}
            disk |= {"volume_size": size, "guest_format": guest_format}
        copied_names = ("device_name", "device_type", "disk_bus", "boot_index", "volume_size")
        copied_options = ("volume_type", "delete_on_termination")
        disks.append(
            disk
            | {
                name: mapping[name]
                for name in (*copied_names, *copied_options)
                if mapping.get(name) is not None
            }
        )
    return [{name: value for name, value in disk.items() if value is not None} for disk in disks]

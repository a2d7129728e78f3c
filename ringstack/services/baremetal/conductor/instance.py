"""The image and the config drive of a deployment."""

from __future__ import annotations

import base64
import gzip
import json
import re
import zlib

from computed.agent.config_drive import build_iso
from core.api.context import RequestContext
from core.auth.service_token import SERVICE
from core.errors import NotFound, Refused
from core.jobs.worker import Reschedule
from core.json_types import JsonObject
from core.sql.database import Connection
from ringstack.services.baremetal.conductor.machine import capabilities_of
from ringstack.services.baremetal.conductor.records import update_node
from ringstack.services.baremetal.ramdisk_protocol import CHECKSUM_ALGORITHMS
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow

ENCODED_BYTES_MAX, DRIVE_BYTES_MAX = 1 << 20, 16 << 20
DOCUMENTS = {
    "meta_data": "meta_data.json",
    "network_data": "network_data.json",
    "vendor_data": "vendor_data2.json",
    "user_data": "user_data",
}
IMPORT_POLL_S = 2
# Ironic's keys of `instance_info` that change a deployment, and are not implemented.
UNSUPPORTED_KEYS = (
    *("preserve_ephemeral", "ephemeral_gb", "swap_mb", "configdrive", "boot_iso"),
    *("kernel_append_params", "deploy_interface"),
)


def _invalid(message: str) -> Refused:
    return Refused("InvalidParameter", message)


def check_supported(node: NodeRow) -> None:
    """Raise Refused if `instance_info` requests a feature that a deployment would ignore."""
    instance_info = node["instance_info"]
    options = {key: instance_info.get(key) for key in UNSUPPORTED_KEYS}
    options["secure_boot"] = capabilities_of(instance_info).get("secure_boot")
    for key, value in options.items():
        if value and str(value).lower() not in {"0", "false"}:
            raise _invalid(f"{key} in instance_info is not supported. Remove it.")


def image_request(node: NodeRow) -> JsonObject:
    """Return the image parameters of `instance_info`, or raise Refused if they are invalid."""
    instance_info = node["instance_info"]
    source = instance_info.get("image_source")
    if not source or not isinstance(source, str):
        raise _invalid("Missing the following parameter in instance_info: image_source.")
    if instance_info.get("kernel") or instance_info.get("image_type") == "partition":
        raise _invalid("Partition images are not supported. Use a whole-disk image.")
    if "://" not in (source := source.removeprefix("glance://")):
        return {"image_id": source}
    if not source.startswith(("http://", "https://")):
        raise _invalid("image_source must be an image ID, an image name or an HTTP(S) URL.")
    checksum = instance_info.get("image_os_hash_value") or instance_info.get("image_checksum")
    checksum = str(checksum).lower().rpartition(":")[2]
    algorithm = CHECKSUM_ALGORITHMS.get(len(checksum))
    if not algorithm or not re.fullmatch("[0-9a-f]+", checksum):
        raise _invalid(
            "An image URL requires image_checksum or image_os_hash_value in instance_info, as an "
            "MD5, SHA-256 or SHA-512 digest. Checksum URLs are not supported."
        )
    if instance_info.get("image_os_hash_algo", algorithm) != algorithm:
        raise _invalid(f"The checksum is a {algorithm} digest, but image_os_hash_algo differs.")
    default_format = "qcow2" if source.partition("?")[0].endswith(".qcow2") else "raw"
    disk_format = instance_info.get("image_disk_format", default_format)
    if disk_format not in ("raw", "qcow2", "vmdk", "vhd", "vhdx", "vdi"):
        raise _invalid("image_disk_format must be raw, qcow2, vmdk, vhd, vhdx or vdi.")
    return {"url": source, "format": disk_format, "algorithm": algorithm, "digest": checksum}


async def authorize_image(
    service: Service, db: Connection, context: RequestContext, node: NodeRow
) -> JsonObject:
    """Return `image_request`, after checking that the caller may use the image."""
    request = image_request(node)
    if "url" in request:
        return request
    try:
        image = await service.images.image(db, context, request["image_id"])
    except NotFound as error:
        raise _invalid(f"Invalid image_source: {error.message}") from None
    if image.status != "active" or not image.size:
        raise _invalid(f"Image {image.id} is not active or has no data.")
    return {"image_id": image.id}


async def prepare_image(service: Service, node: NodeRow) -> JsonObject:
    """Import and convert the image as necessary, and return its parameters for the operation.

    Raises:
        Reschedule: The image service is still downloading the image.
        Refused: The download, the screening, the checksum or the conversion failed.
    """
    operation, context = node["operation"], RequestContext(service.policy, SERVICE)
    if "image_id" not in operation:
        attributes = {"name": f"baremetal-import-{node['id']}", "visibility": "private"}
        attributes |= {"disk_format": operation["format"], "container_format": "bare"}
        async with service.database.write() as db:
            image = await service.images.create(db, context, attributes)
            await service.images.start_download(db, context, image.id, operation["url"])
            operation = operation | {"image_id": image.id, "imported_id": image.id}
            await update_node(service, db, node, {"operation": operation})
    async with service.database.read() as db:
        if "url" in operation and not await service.images.is_imported(db, operation["image_id"]):
            raise Reschedule(IMPORT_POLL_S)
        image = await service.images.image(db, context, operation["image_id"])
    if "url" in operation:
        digest = await service.images.digest(image.id, operation["algorithm"])
        if digest != operation["digest"]:
            raise _invalid(
                f"The image's checksum is {digest}, but {operation['digest']} was given."
            )
    await service.images.location(image.id)
    is_raw = image.disk_format == "raw"
    return operation | {
        "image_bytes": image.size if is_raw else image.virtual_size or image.size,
        "checksum": image.checksum if is_raw else None,
    }


def seal_config_drive(service: Service, node: NodeRow, drive: str | JsonObject) -> str:
    """Validate and seal a config drive: a gzipped ISO image in base64, or Ironic's JSON form."""
    if len(json.dumps(drive)) > ENCODED_BYTES_MAX:
        raise _invalid(f"The config drive is larger than {ENCODED_BYTES_MAX} bytes.")
    if isinstance(drive, str):
        _decode(drive)
        return service.seal(node["id"], drive)
    if not drive.keys() <= DOCUMENTS.keys() or not all(
        isinstance(value, dict | None) for key, value in drive.items() if key != "user_data"
    ):
        raise _invalid(
            "A config drive accepts the objects meta_data, network_data and vendor_data, "
            "and user_data."
        )
    defaults = {"uuid": node["id"]} | ({"name": node["name"]} if node["name"] else {})
    documents = drive | {"meta_data": defaults | (drive.get("meta_data") or {})}
    files = {
        f"openstack/latest/{DOCUMENTS[key]}": (
            value if isinstance(value, str) else json.dumps(value)
        ).encode(errors="replace")
        for key, value in documents.items()
        if value
    }
    compressed = gzip.compress(build_iso(files), compresslevel=1, mtime=0)
    return service.seal(node["id"], base64.b64encode(compressed).decode())


def config_drive(service: Service, node: NodeRow) -> bytes | None:
    """Return the image of a node's config drive, or None if it has none."""
    sealed = node["config_drive"]
    return _decode(service.unseal(node["id"], sealed)) if sealed else None


def _decode(encoded: str) -> bytes:
    decompressor = zlib.decompressobj(16 + zlib.MAX_WBITS)
    try:
        image = decompressor.decompress(base64.b64decode(encoded), DRIVE_BYTES_MAX + 1)
    except (ValueError, zlib.error):
        raise _invalid(
            "The config drive is not a gzipped image in base64. URLs are not supported."
        ) from None
    if not decompressor.eof or not 0 < len(image) <= DRIVE_BYTES_MAX:
        raise _invalid(f"The config drive is truncated, or larger than {DRIVE_BYTES_MAX} bytes.")
    return image

"""Conversion of the launch form to a Compute API request. Pure."""

from __future__ import annotations

import base64
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from core.errors import Refused
from ringstack.dashboard.form_values import is_number

COUNT_MAX = 100
DEFAULT_GROUP = "default"
EVACUATION_KEY = "HA_Enabled"  # The server metadata that enables automatic evacuation.
GIB = 1 << 30
KEY_NAME_CHARS_MAX = 240  # Leaves room for a suffix within Nova's 255 characters.
NEW_KEY = "*"  # Form value for "new key pair"; not a valid key name.
USER_DATA_BYTES_MAX = 65535 // 4 * 3  # Nova's limit applies to the Base64 text.


class LaunchForm(NamedTuple):
    """The submitted launch form.

    Attributes:
        key: A key pair name, `NEW_KEY`, "" for no key, or None if the field is absent.
        groups: Security group IDs or `DEFAULT_GROUP`; None if the field is absent.
        outside: The ID of the external network for floating IPs.
        user_data: The pasted text, with the browser's CRLF line endings.
        user_data_file: The text of the uploaded file.
    """

    name: str = ""
    quantity: str = ""
    image: str = ""
    flavor: str = ""
    network: str = ""
    outside: str = ""
    public_key: str = ""
    disk_size: str = ""
    delete_volume: str = ""
    evacuation: str = ""
    user_data: str = ""
    user_data_file: str = ""
    key: str | None = None
    groups: Sequence[str] | None = None


def server_count(form: LaunchForm) -> int:
    """Return the number of servers to create, or raise Refused."""
    count = form.quantity or "1"
    if not is_number(count) or not 1 <= int(count) <= COUNT_MAX:
        raise Refused("BadCount", f"Enter a count from 1 to {COUNT_MAX}.")
    return int(count)


def server_spec(form: LaunchForm) -> dict[str, Any]:
    """Return the `server` object of a create request, without the count and any new key pair.

    Raises:
        Refused: A field is invalid, or would have no effect together with the other fields.
    """
    spec: dict[str, Any] = {
        "name": form.name.strip(),
        "flavorRef": form.flavor,
        "networks": [{"uuid": form.network}],
        **_boot_disk(form),
    }
    if form.public_key and form.key not in {None, NEW_KEY}:
        text = "A server has one key. Clear the public key, or choose “New key pair”."
        raise Refused("TwoKeys", text)
    if form.key and form.key != NEW_KEY:
        spec["key_name"] = form.key
    if form.groups is not None and not form.groups:  # Nova would apply the default group.
        raise Refused("NoGroup", "Select at least one security group.")
    if form.groups:
        spec["security_groups"] = [{"name": group} for group in form.groups]
    if form.evacuation:
        spec["metadata"] = {EVACUATION_KEY: "True"}
    if user_data := _user_data(form):
        spec["user_data"] = base64.b64encode(user_data).decode()
    return spec


def _boot_disk(form: LaunchForm) -> dict[str, Any]:
    if not form.disk_size:
        if form.delete_volume:
            text = "Enter a disk size, or clear “Delete the boot volume with the server”."
            raise Refused("NoVolume", text)
        return {"imageRef": form.image}
    if not is_number(form.disk_size) or not int(form.disk_size):
        raise Refused("BadSize", "Enter the disk size as a whole number of GB, such as 20.")
    mapping = {
        "boot_index": 0,
        "source_type": "image",
        "uuid": form.image,
        "destination_type": "volume",
        "volume_size": int(form.disk_size),
        "delete_on_termination": bool(form.delete_volume),
    }
    return {"block_device_mapping_v2": [mapping]}


def _user_data(form: LaunchForm) -> bytes:
    if form.user_data.strip() and form.user_data_file:
        raise Refused("TwoScripts", "Paste the user data or select a file, but not both.")
    # Browsers submit a text area with CRLF, and a guest cannot run "#!/bin/sh\r".
    user_data = (form.user_data_file or form.user_data.replace("\r\n", "\n")).encode()
    if len(user_data) > USER_DATA_BYTES_MAX:
        text = f"The user data has {len(user_data):,} bytes. The limit is {USER_DATA_BYTES_MAX:,}."
        raise Refused("UserDataTooLarge", text)
    return user_data


def check_boot_volume(image: Mapping[str, Any], size_gb: int) -> None:
    """Raise Refused if an image cannot fill a boot volume of `size_gb`.

    The Compute API accepts such a request, and the server fails later.
    """
    if "block_device_mapping" in image:
        text = "This image is a snapshot of a boot volume and has its own disk size. "
        raise Refused("OwnSize", text + "Clear the disk size.")
    image_bytes = max(image.get("virtual_size") or 0, image.get("size") or 0)
    size_gb_min = max(image["min_disk"], -(-image_bytes // GIB))
    if size_gb < size_gb_min:
        raise Refused("DiskTooSmall", f"This image requires a disk of at least {size_gb_min} GB.")


def unused_key_name(server_name: str, used_names: Collection[str]) -> str:
    """Return a valid key pair name that resembles a server's name and is not in `used_names`."""
    stem = re.sub(r"[^a-zA-Z0-9_]+", "-", server_name)[:KEY_NAME_CHARS_MAX].strip("-") or "key"
    candidates = (stem, *(f"{stem}-{number + 2}" for number in range(len(used_names))))
    return next(name for name in candidates if name not in used_names)

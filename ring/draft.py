"""Ring draft: the operator's desired state, from which epochs are built. Pure.

`ringstack ring create|add|set-weight|remove` edits a `Draft`, and the builder reads it. It is
stored as JSON. As in ring files, fields added by a newer release are ignored.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Corrupt, NotFound, Refused
from ring.device import Device, check_devices, readdressed
from ring.epoch import Epoch
from ring.policy import Policy, check_policies
from ring.settings import Settings

FORMAT = 2
# Minimum replica count that keeps records readable and writable with one replica down.
COPIES = 3


@dataclass(frozen=True, slots=True)
class Draft:
    """Desired ring settings, policies and devices, with devices sorted by ID.

    `lost` holds the devices of nodes that were declared lost. They are added again if their node
    returns.

    Raises:
        Refused: The policies or devices are invalid.
    """

    settings: Settings
    policies: tuple[Policy, ...]
    devices: tuple[Device, ...] = ()
    lost: tuple[Device, ...] = ()

    def __post_init__(self) -> None:
        check_policies(self.policies)
        check_devices(self.devices)
        ordered = tuple(sorted(self.devices, key=lambda device: device.id))
        object.__setattr__(self, "devices", ordered)

    @property
    def widths(self) -> tuple[int, ...]:
        """The distinct numbers of devices per partition that the policies and the index need.

        They are in ascending order. The ring has one placement table for each of these widths.
        """
        return tuple(
            sorted({self.settings.index_replicas, *(policy.width for policy in self.policies)})
        )

    def with_max_replicas(self) -> Draft:
        """Return a draft with one replica per device of positive weight, up to COPIES.

        A cloud that started with one or two disks uses this to gain replicas as disks are added.
        The count is raised for the register index and for the `replicated-N` policy that `ringstack
        up` created. That policy is renamed to match the new count, and its old name becomes an
        alias.

        The draft is unchanged if the new count or name would conflict with another policy.
        """
        current = self.settings.index_replicas
        copies = min(COPIES, sum(device.weight > 0 for device in self.devices))
        old_name, new_name = f"replicated-{current}", f"replicated-{copies}"
        names = {name for policy in self.policies for name in (policy.name, *policy.aliases)}
        others = [
            policy
            for policy in self.policies
            if (policy.name, policy.replicas) != (old_name, current)
        ]
        if (
            copies <= current
            or new_name in names
            or any(current < other.width <= copies for other in others)
        ):
            return self
        policies = tuple(
            policy
            if policy in others
            else dataclasses.replace(
                policy, name=new_name, replicas=copies, aliases=(*policy.aliases, old_name)
            )
            for policy in self.policies
        )
        settings = dataclasses.replace(self.settings, index_replicas=copies)
        return dataclasses.replace(self, settings=settings, policies=policies)

    def as_wide_as(self, epoch: Epoch) -> Draft:
        """Return a draft with at least the replica counts of `epoch`.

        Replica counts never decrease.
        """
        current = {policy.id: policy for policy in epoch.policies}
        policies = tuple(
            current[policy.id]
            if policy.id in current and current[policy.id].replicas > policy.replicas > 0
            else policy
            for policy in self.policies
        )
        index_replicas = max(self.settings.index_replicas, epoch.index_replicas)
        settings = dataclasses.replace(self.settings, index_replicas=index_replicas)
        return dataclasses.replace(self, settings=settings, policies=policies)

    def with_device(self, device: Device) -> Draft:
        """Return a draft with the device added. Raises Conflict if the ID or name is taken."""
        for other in self.devices:
            if other.id == device.id or other.name == device.name:
                raise Conflict("DeviceExists", f"device {other.id} is already named {other.name}")
        return dataclasses.replace(self, devices=(*self.devices, device))

    def with_weight(self, device_id: int, weight: float) -> Draft:
        """Return a draft with a device's weight changed. Raises NotFound for an unknown device."""
        changed = dataclasses.replace(self._device(device_id), weight=weight)
        return dataclasses.replace(
            self,
            devices=tuple(changed if device.id == device_id else device for device in self.devices),
        )

    def without_device(self, device_id: int) -> Draft:
        """Return a draft without the device.

        The following epochs empty it before removal. Raises NotFound for an unknown device.
        """
        removed = self._device(device_id)
        return dataclasses.replace(
            self, devices=tuple(device for device in self.devices if device is not removed)
        )

    def without_node(self, node: str, *, lost: bool) -> Draft:
        """Return a draft without a node's devices.

        With `lost`, the devices are remembered in case the node returns.
        """
        removed = tuple(device for device in self.devices if device.node == node)
        return dataclasses.replace(
            self,
            devices=tuple(device for device in self.devices if device.node != node),
            lost=tuple(device for device in self.lost if device.node != node)
            + (removed if lost else ()),
        )

    def readdressed(self, addresses: Mapping[int, str]) -> Draft:
        """Return a draft with new device addresses, keyed by device ID."""
        return dataclasses.replace(
            self,
            devices=readdressed(self.devices, addresses),
            lost=readdressed(self.lost, addresses),
        )

    def with_returned(self, nodes: Collection[str]) -> Draft:
        """Return a draft that adds back the devices of lost nodes that have returned.

        Devices that are already in the draft are skipped.
        """
        device_ids = {device.id for device in self.devices}
        returned = tuple(
            device for device in self.lost if device.node in nodes and device.id not in device_ids
        )
        still_lost = tuple(device for device in self.lost if device.node not in nodes)
        return dataclasses.replace(self, devices=(*self.devices, *returned), lost=still_lost)

    def _device(self, device_id: int) -> Device:
        for device in self.devices:
            if device.id == device_id:
                return device
        raise NotFound("UnknownDevice", f"there is no device {device_id}")


class _Document(msgspec.Struct):
    format: int
    part_power: int
    seed: str
    index_replicas: int
    overload: float | None
    policies: tuple[dict[str, Any], ...]
    devices: tuple[dict[str, Any], ...]
    lost: tuple[dict[str, Any], ...] = ()


def encode_draft(draft: Draft) -> bytes:
    """Encode a draft as indented JSON."""
    document = {
        "format": FORMAT,
        "part_power": draft.settings.part_power,
        "seed": f"{draft.settings.seed:016x}",
        "index_replicas": draft.settings.index_replicas,
        "overload": draft.settings.overload,
        "policies": [dataclasses.asdict(policy) for policy in draft.policies],
        "devices": [dataclasses.asdict(device) for device in draft.devices],
    }
    if draft.lost:
        document["lost"] = [dataclasses.asdict(device) for device in draft.lost]
    return msgspec.json.format(msgspec.json.encode(document), indent=2) + b"\n"


def decode_draft(data: bytes, name: str) -> Draft:
    """Decode a draft, or raise Corrupt with the file name if the data is invalid."""
    try:
        document = msgspec.json.decode(data, type=_Document)
        if document.format != FORMAT:
            raise Refused(
                "UnknownFormat", f"unsupported format {document.format}; expected {FORMAT}"
            )
        settings = Settings(
            part_power=document.part_power,
            seed=int(document.seed, 16),
            index_replicas=document.index_replicas,
            overload=document.overload,
        )
        return Draft(
            settings,
            policies=tuple(convert_policy(fields) for fields in document.policies),
            devices=tuple(convert_device(fields) for fields in document.devices),
            lost=tuple(convert_device(fields) for fields in document.lost),
        )
    except (*DECODE_ERRORS, ValueError, TypeError, Refused) as error:
        raise Corrupt("CorruptDraft", f"{name}: {error}") from error


def convert_device(fields: dict[str, Any]) -> Device:
    """Convert decoded JSON to a Device.

    Raises msgspec.ValidationError, TypeError or Refused for invalid fields.
    """
    return msgspec.convert(fields, Device)


def convert_policy(fields: dict[str, Any]) -> Policy:
    """Convert decoded JSON to a Policy.

    Raises msgspec.ValidationError, TypeError or Refused for invalid fields.
    """
    return msgspec.convert(fields, Policy)

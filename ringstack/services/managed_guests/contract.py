"""The types that services exchange with `GuestAPI`, and the conventions of guest images. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from core.json_types import JsonObject

# The properties of an image that `ringstack image build` created in the service project.
ENGINE_PROPERTY = "ringstack_engine"  # One of ENGINES.
VERSION_PROPERTY = "ringstack_engine_version"  # As the engine reports it, such as `17.6`.
ENGINES = ("postgresql", "mariadb", "spark")
GATEWAY_ADDRESS = "169.254.169.254"


class GuestImage(msgspec.Struct, frozen=True):
    """An active image with an engine, and the smallest flavor that it needs."""

    id: str
    engine: str
    version: str
    min_disk_gb: int
    min_ram_mb: int


class Ingress(msgspec.Struct, frozen=True):
    """Permission for an address range to open TCP connections to a range of a guest's ports."""

    cidr: str
    port_min: int
    port_max: int


class GuestRequest(msgspec.Struct, frozen=True):
    """The parameters of a new guest.

    Attributes:
        id: A UUID that the caller chooses. The agent receives it as its identity.
        project_id: The user's project, which pays for the guest.
        name: The server's name.
        network_id: The caller must have checked that the user may attach ports to it.
        desired: The first desired state of the engine's module in `managed_guests.agent`.
        volume_id: An available volume of the service project, which the guest gets as its data
            disk. It outlives the guest.
        server_group_id: A server group of the service project.
    """

    id: str
    project_id: str
    name: str
    image: GuestImage
    flavor_id: str
    network_id: str
    desired: JsonObject
    ingress: Sequence[Ingress] = ()
    subnet_id: str = ""
    address: str = ""
    volume_id: str = ""
    availability_zone: str = ""
    server_group_id: str = ""


class Guest(msgspec.Struct, frozen=True):
    """A guest with its server's status and its agent's last report.

    Attributes:
        server_status: Nova's status, or DELETED once the server is gone.
        generation: The number of the current desired state, starting at 1.
        applied_generation: The last generation that the agent applied completely, or 0.
        error: The reason why the agent could not apply `generation`, or "". The agent retries.
        boot_id: A value that changes at each start of the agent.
        observed: The result of `Engine.observe`. Its size is bounded, but its content is
            untrusted: convert it to a typed structure, and tolerate invalid values.
        reported_us: The time of the last report, or 0. A running agent reports after each
            change, and at least every 30 seconds.
    """

    id: str
    project_id: str
    server_id: str
    server_status: str
    task_state: str | None
    fault: str
    flavor_id: str
    image_id: str
    network_id: str
    port_id: str
    addresses: Sequence[str]
    generation: int
    applied_generation: int
    error: str
    boot_id: str
    observed: JsonObject
    reported_us: int
    is_deleting: bool

"""Benchmark of server boot and delete times for small and large images.

The method is that of Rally's `NovaServers.boot_and_delete_server`, which Nova's published figures
use. Servers run one at a time: POST until ACTIVE, then immediately DELETE until 404. A server is
ACTIVE once its guest runs, so the boot time includes the guest's first instruction.
"""

from __future__ import annotations

import time
from typing import Any, NamedTuple

from bench.quantile import percentiles_ms
from core.errors import NotFound, Refused
from ringstack.cli.api_client import OpenStack, poll_until
from ringstack.cli.cloud.default_resources import IMAGE, PRIVATE

COMPUTE, NETWORK, IMAGES = "/compute/v2.1", "/network/v2.0", "/image/v2/images"
VOLUMES = "/volume/v3/volumes"
STEP_TIMEOUT_S = 120.0
NOVA_MEDIAN_S = 8.6  # Median boot plus delete time published by Nova's CI.


class Figure(NamedTuple):
    """The times in seconds for one image size, which is also the root disk size."""

    image_gb: int
    servers: int
    boot_p50_s: float
    boot_max_s: float
    both_p50_s: float

    def to_json(self) -> dict[str, Any]:
        """Return the figure as `--json` prints it."""
        return self._asdict()


async def bench(cloud: OpenStack, sizes_gb: tuple[int, ...], count: int) -> list[Figure]:
    """Boot and delete `count` servers from an image of each size.

    Raises:
        RingstackError: An API call or a boot fails.
    """
    await cloud.log_in()
    guest_image_id = await _find_id(cloud, IMAGES, "images", IMAGE)
    network = await _find_id(cloud, f"{NETWORK}/networks", "networks", PRIVATE)
    figures = []
    for size_gb in sizes_gb:
        flavor = await _create_flavor(cloud, size_gb)
        image = await _create_resized_image(cloud, guest_image_id, size_gb)
        try:
            times = [await _boot_and_delete(cloud, image, flavor, network) for _ in range(count)]
        finally:
            await cloud.call("DELETE", f"{COMPUTE}/flavors/{flavor}")
            await cloud.call("DELETE", f"{IMAGES}/{image}")
        boots, totals = (
            [durations[0] for durations in times],
            [sum(durations) for durations in times],
        )
        figures.append(
            Figure(
                size_gb,
                count,
                percentiles_ms(boots)[0] / 1e3,
                max(boots),
                percentiles_ms(totals)[0] / 1e3,
            )
        )
    return figures


async def _find_id(cloud: OpenStack, path: str, kind: str, name: str) -> str:
    resource = await cloud.find_by_name(path, kind, name)
    if resource is None:
        raise NotFound("NoSuchThing", f"{name} was not found in the cloud's {kind}")
    return str(resource["id"])


async def _create_resized_image(cloud: OpenStack, guest_image_id: str, size_gb: int) -> str:
    """Create a copy of the guest image with the given size, by way of a volume."""
    attributes = {"name": "bench", "size": size_gb, "imageRef": guest_image_id}
    volume = (await cloud.call("POST", VOLUMES, {"volume": attributes}))["volume"]["id"]

    async def has_status(path: str, status: str) -> bool | None:
        body = await cloud.call("GET", path)
        current_status = body.get("volume", body)["status"]
        if current_status == "error":
            raise Refused("Bench", f"{path} has status error")
        return True if current_status == status else None

    path = f"{VOLUMES}/{volume}"
    await poll_until(
        lambda: has_status(path, "available"), "volume creation from the image", STEP_TIMEOUT_S
    )
    upload = {"image_name": "bench", "disk_format": "raw", "container_format": "bare"}
    response = await cloud.call("POST", f"{path}/action", {"os-volume_upload_image": upload})
    image = str(response["os-volume_upload_image"]["image_id"])
    await poll_until(
        lambda: has_status(f"{IMAGES}/{image}", "active"), "image activation", STEP_TIMEOUT_S
    )
    await poll_until(lambda: has_status(path, "available"), "volume upload", STEP_TIMEOUT_S)
    await cloud.call("DELETE", path)
    return image


async def _create_flavor(cloud: OpenStack, disk_gb: int) -> str:
    attributes = {"name": f"bench-{disk_gb}", "vcpus": 1, "ram": 192, "disk": disk_gb}
    body = await cloud.call("POST", f"{COMPUTE}/flavors", {"flavor": attributes})
    return str(body["flavor"]["id"])


async def _boot_and_delete(
    cloud: OpenStack, image: str, flavor: str, network: str
) -> tuple[float, float]:
    """Boot and delete one server, and return both durations in seconds."""
    attributes = {
        "name": "bench",
        "imageRef": image,
        "flavorRef": flavor,
        "networks": [{"uuid": network}],
    }
    began = time.monotonic()
    response = await cloud.call("POST", f"{COMPUTE}/servers", {"server": attributes})
    path = f"{COMPUTE}/servers/{response['server']['id']}"

    async def active() -> bool | None:
        server = (await cloud.call("GET", path))["server"]
        if server["status"] == "ERROR":
            raise Refused(
                "Server", str(server.get("fault", {}).get("message", "the server has status ERROR"))
            )
        return True if server["status"] == "ACTIVE" else None

    async def gone() -> bool | None:
        try:
            await cloud.call("GET", path)
        except NotFound:
            return True
        return None

    try:
        await poll_until(active, "server boot", STEP_TIMEOUT_S)
        booted = time.monotonic()
    finally:
        await cloud.call("DELETE", path)
    await poll_until(gone, "server deletion", STEP_TIMEOUT_S)
    return booted - began, time.monotonic() - booted


def show(figures: list[Figure]) -> None:
    """Print the results as a table."""
    print(
        f"{'image':>10} {'servers':>8} {'boot p50':>10} {'boot max':>10} {'boot + delete p50':>18}"
    )
    for figure in figures:
        print(
            f"{figure.image_gb:>7} GB {figure.servers:>8} {figure.boot_p50_s:>8.2f} s "
            f"{figure.boot_max_s:>8.2f} s {figure.both_p50_s:>16.2f} s"
        )
    print(f"Nova's CI reports a median of {NOVA_MEDIAN_S} s for boot + delete, by the same method.")

"""The `ringstack baremetal ramdisk` command, which publishes the deploy ramdisk as two images."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlencode

import click
from rich.console import Console

from core.installation import Installation
from ringstack.cli.api_client import OpenStack
from ringstack.cli.options import credentials_option
from ringstack.cli.services.image import BUILD_PROPERTY, ImageClient, service_project_id
from ringstack.image_builder.ramdisk import ensure_ramdisk
from ringstack.machine.packaged import as_root
from ringstack.services.baremetal.ramdisk_protocol import (
    KERNEL_FORMAT,
    KERNEL_IMAGE,
    RAMDISK_FORMAT,
    RAMDISK_IMAGE,
)


@click.command()
@credentials_option
def ramdisk(data: Path) -> None:
    """Build the deploy ramdisk and add it to the cloud.

    Machines boot the ramdisk for inspection, deployment, cleaning and diskless boot. It is built
    from Debian packages and cached. Run the command again after upgrading Ringstack.
    """
    console = Console(stderr=True, highlight=False, markup=False)
    for name, image_id in publish_ramdisk(Installation(data), console).items():
        click.echo(f"{image_id}  {name}")


def publish_ramdisk(installation: Installation, console: Console) -> dict[str, str]:
    """Build the ramdisk and create its images unless they exist. Return their IDs by name."""
    project_id = asyncio.run(service_project_id(installation))
    images = ((KERNEL_IMAGE, KERNEL_FORMAT), (RAMDISK_IMAGE, RAMDISK_FORMAT))
    image_ids = {}
    with ExitStack() as stack:
        with as_root():  # Afterwards, the cache is reachable only through the open files.
            paths = ensure_ramdisk(console.print)
            files = [stack.enter_context(path.open("rb")) for path in paths]
        for (name, disk_format), file in zip(images, files, strict=True):
            attributes = {"name": name, "owner": project_id, BUILD_PROPERTY: paths[0].parent.name}
            attributes |= {"disk_format": disk_format, "container_format": disk_format}
            path = Path(f"/proc/self/fd/{file.fileno()}")
            image_ids[name] = asyncio.run(_replace_image(installation, attributes, path, console))
    return image_ids


async def _replace_image(
    installation: Installation, attributes: dict[str, str], path: Path, console: Console
) -> str:
    """Create an image unless its build exists, delete its other builds, and return its ID."""
    cloud = OpenStack(installation)
    await cloud.log_in()
    filters = {"name": attributes["name"], "owner": attributes["owner"], "visibility": "all"}
    existing = (await cloud.call("GET", f"/image/v2/images?{urlencode(filters)}"))["images"]
    for current in existing:
        if (current.get(BUILD_PROPERTY), current["status"]) == (
            attributes[BUILD_PROPERTY],
            "active",
        ):
            break
    else:
        client = ImageClient(installation)
        current = await client.create_image(attributes | {"visibility": "private"}, path, console)
    for image in existing:
        if image["id"] != current["id"] and BUILD_PROPERTY in image:
            await cloud.call("DELETE", f"/image/v2/images/{image['id']}")
    return str(current["id"])

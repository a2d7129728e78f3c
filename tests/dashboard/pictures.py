"""`make pictures`: regenerates the docs/guides/console.md screenshots on a temporary cloud."""

from __future__ import annotations

import random
import shutil
import tempfile
from pathlib import Path
from typing import NamedTuple

from tests.dashboard import browser
from tests.dashboard.cloud_resources import CloudResources, wait_until
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

PICTURES_DIR = Path(__file__).parents[2] / "docs" / "pictures"
FILES = {
    "photos": [f"2026/lisbon/IMG_{4100 + 7 * number}.jpeg" for number in range(9)],
    "backups": [f"wiki/2026-03-{day:02}.tar.zst" for day in range(1, 8)],
    "website": ["index.html", "style.css", "logo.svg"],
}


class Picture(NamedTuple):
    """A screenshot to take.

    `page` is relative to the console, and `{web}` in it stands for that server's ID.
    """

    page: str
    scheme: str = "light"
    width: int = 1200
    height: int = 800


SCREENSHOTS = {
    "overview": Picture("overview"),
    "bucket": Picture("bucket/photos?prefix=2026/lisbon/"),
    "server": Picture("server/{web}", "dark"),
    "ring": Picture("ring", "dark"),
    "telephone": Picture("networks/map", width=320, height=560),
}


def create_resources(cloud: RunningCloud) -> dict[str, str]:
    """Create the resources of a small team, and return the server IDs by name."""
    resources, rng = CloudResources(cloud), random.Random(1)
    for bucket, names in FILES.items():
        resources.s3.create_bucket(Bucket=bucket)
        for name in names:
            size = rng.randrange(2_000, 9_000) * (1 if bucket == "website" else 700)
            resources.s3.put_object(Bucket=bucket, Key=name, Body=rng.randbytes(size))
    post, private = resources.post, resources.id_of("network", "private")
    [router] = resources.all("router")
    post("/console/networks", name="backend", range="10.20.0.0/24", way=router["id"])
    backend, external = resources.id_of("network", "backend"), resources.id_of("network", "public")
    server_fields = {
        "image": resources.id_of("image", "guest"),
        "flavor": resources.id_of("flavor", "tiny"),
    }
    post("/console/servers", name="database", network=backend, **server_fields)
    post(
        "/console/servers", name="web", network=private, outside=external, key="*", **server_fields
    )
    resources.settle("server")
    servers = {name: resources.id_of("server", name) for name in ("web", "database")}
    for name, server in (("uploads", "web"), ("tables", "database")):
        volume = resources.create("volume", "volume", name=name, size=20)
        post(f"/console/volume/{volume}/attach", server=servers[server])
    resources.settle("volume", "server")
    wait_until(
        lambda: "login:" in resources.visitor.get(f"/console/server/{servers['web']}/log").main
    )
    return servers


def take_screenshots(cloud: RunningCloud, servers: dict[str, str]) -> None:
    """Take the screenshots and reduce them to 64 colours, for a third of the file size."""
    PICTURES_DIR.mkdir(exist_ok=True)
    with browser.launch() as chromium:
        page = browser.log_in(chromium.new_context(locale="en-GB", timezone_id="UTC"), cloud)
        for name, picture in SCREENSHOTS.items():
            page.set_viewport_size({"width": picture.width, "height": picture.height})
            page.emulate_media(color_scheme=picture.scheme, reduced_motion="reduce")
            page.goto(f"{browser.origin_of(cloud)}/console/{picture.page.format_map(servers)}")
            page.get_by_text("Loading charts…").wait_for(state="detached")
            path = PICTURES_DIR / f"console-{name}.png"
            page.screenshot(path=path)
            tool_install.run(
                "pngquant", "--force", "--strip", "--nofs", "--output", path, "64", path
            )


def main() -> None:
    tool_install.debian(lambda: set() if shutil.which("pngquant") else {"pngquant"})
    with tempfile.TemporaryDirectory() as directory:
        cloud = RunningCloud(Path(directory) / "data")
        cloud.up("--name", "attic", guests=True)
        try:
            take_screenshots(cloud, create_resources(cloud))
        finally:
            cloud.down()


if __name__ == "__main__":
    main()

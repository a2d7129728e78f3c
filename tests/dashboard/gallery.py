"""`make gallery`: screenshots of every console page, at two widths and in both themes.

The exit status is 1 if a route was missed, or a page overflows or has an unexpected status.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from ringstack.dashboard.routes import PAGES
from tests.dashboard import browser, gallery_data, pictures
from tests.dashboard.cloud_resources import CloudResources
from tests.support.running_cloud import RunningCloud

GALLERY_DIR = Path(__file__).parents[2] / "build" / "gallery"
TIMEOUT_MS = 20_000
VIEWS = ((1280, "light"), (1280, "dark"), (375, "dark"), (375, "light"))
# These return a file instead of a page.
FILE_ROUTES = ("/bucket/{bucket}/download", "/database/{database}/download")
GUEST_PAGES = ("server-screen", "server-serial")  # These connect to the guest after loading.


def path_variables(resources: CloudResources) -> dict[str, str]:
    """Return a value for each variable of the route table."""
    names = {
        "server": "web",
        "volume": "uploads",
        "network": "backend",
        "balancer": "shop",
        "listener": "http-80",
        "pool": "shop",
        "image": "guest",
        "stack": "staging-network",
        "alarm": "web-cpu-busy",
        "user": "maria.santos",
        "group": "developers",
        "project": "research",
    }
    [mapping, *_] = resources.api_request("GET", "/identity/v3/OS-FEDERATION/mappings")["mappings"]
    [instance] = resources.api_request("GET", "/database/v1.0/{own}/instances")["instances"]
    [application] = resources.api_request("GET", "/emr-serverless/applications")["applications"]
    runs_path = f"/emr-serverless/applications/{application['id']}/jobruns"
    return {kind: resources.id_of(kind, name) for kind, name in names.items()} | {
        "router": resources.all("router")[-1]["id"],
        "bucket": "documents",
        "queue": "thumbnails",
        "provider": "company",
        "database": instance["id"],
        "application": application["id"],
        "run": resources.api_request("GET", runs_path)["jobRuns"][0]["id"],
        "mapping": mapping["id"],
        "machine": "rack1-node1",
    }


def example_paths(resources: CloudResources) -> dict[str, str]:
    """Return the paths of the routes that need a query, or other values for their variables."""
    report = resources.s3.head_object(Bucket="documents", Key=gallery_data.REPORT)
    query = urlencode({"name": gallery_data.REPORT})
    [event, *_] = resources.api_request("GET", "/operate/v1/activity")["events"]
    return {
        "/bucket/{bucket}/object": f"/bucket/documents/object?{query}",
        "/bucket/{bucket}/version": f"/bucket/documents/version?{query}&id={report['VersionId']}",
        "/security-group/{group}": f"/security-group/{resources.id_of('guard', 'web-servers')}",
        "/request": f"/request?id={event['request_id']}",
        "/why": "/why?object=website/index.html",
        "/search": "/search?q=web",
        "/docs/{name}": "/docs/glossary.md",
        "/docs/{section}/{name}": "/docs/guides/servers.md",
        "/docs/{section}/{subsection}/{name}": "/docs/reference/formats/ring.md",
    }


def list_pages(resources: CloudResources) -> tuple[dict[str, str], list[str]]:
    """Return the path of each page by screenshot name, and the routes without an example."""
    variables, examples = path_variables(resources), example_paths(resources)
    pages, missed = {}, []
    for method, route in PAGES:
        if method != "GET" or route in FILE_ROUTES:
            continue
        name = "-".join(dict.fromkeys(re.findall(r"\w+", route)))
        try:
            pages[name] = examples.get(route) or route.format_map(variables)
        except KeyError:
            missed.append(route)
    [iam_user] = (user["id"] for user in resources.all("user") if "uploader" in user["name"])
    return pages | {
        "volume-history": f"/volume/{resources.id_of('volume', 'wiki-data')}",
        "user-iam": f"/user/{iam_user}",
        "stack-tools": f"/stack/{resources.id_of('stack', 'build-tools')}",
        "queue-dead-letters": "/queue/thumbnails-dead-letters",
        "queue-fifo": "/queue/payments.fifo",
        "stacks-example": "/stacks/new?example=web-server",
        "confirmation": "/volumes",
        "error": "/bucket/absent",
        "login": "/login",
    }, missed


def capture(page: Any, name: str, url: str) -> list[str]:
    """Load a page once, save a screenshot of each view, and return the page's problems."""
    if name == "login":
        page.context.clear_cookies()
    status = page.goto(url).status
    problems = [] if status == (404 if name == "error" else 200) else [f"{name}: status {status}"]
    if name == "confirmation":
        page.get_by_role("checkbox", name="wiki-data").first.check()
        with page.expect_navigation():
            page.get_by_role("button", name="Delete…").first.click()
    page.get_by_text("Loading charts…").wait_for(state="detached")
    if name in GUEST_PAGES:
        page.wait_for_load_state("networkidle")
    for width, scheme in VIEWS:
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
        page.screenshot(path=GALLERY_DIR / f"{name}.{width}.{scheme}.png", full_page=True)
        if (excess := page.evaluate("document.documentElement.scrollWidth") - width) > 0:
            problems.append(f"{name}: overflows by {excess} px at {width} px, {scheme}")
    return problems


def take_screenshots(cloud: RunningCloud, pattern: str = "") -> list[str]:
    """Capture the pages with a name that matches `pattern`, and return all problems."""
    pages, missed = list_pages(CloudResources(cloud))
    problems = [f"{route}: missed, because it has no example" for route in missed]
    with browser.launch() as chromium:
        context = chromium.new_context(locale="en-GB", timezone_id="UTC")
        page = browser.log_in(context, cloud, TIMEOUT_MS)
        for name, path in pages.items():
            if re.search(pattern, name):
                print(name, flush=True)
                problems += capture(page, name, f"{browser.origin_of(cloud)}/console{path}")
    return problems


def stop_servers(cloud: RunningCloud) -> None:
    """Stop all servers, because emulated guests use much CPU time."""
    resources = CloudResources(cloud)
    for server in resources.all("server"):
        path = f"/compute/v2.1/servers/{server['id']}/action"
        resources.api_request("POST", path, {"os-stop": None})
    resources.settle("server")


def fill_and_capture(cloud: RunningCloud, pattern: str) -> list[str]:
    """Fill an empty cloud, capture the matching pages, and return all problems."""
    pictures.create_resources(cloud)
    gallery_data.create_resources(cloud)
    problems = take_screenshots(cloud, f"^(?=server).*(?:{pattern})")
    stop_servers(cloud)
    return problems + take_screenshots(cloud, f"^(?!server).*(?:{pattern})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="regular expression for page names")
    parser.add_argument("--data", type=Path, help="keep the cloud here, and reuse it if it exists")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        cloud = RunningCloud(arguments.data or Path(directory) / "data")
        run = take_screenshots if cloud.data.exists() else fill_and_capture
        cloud.up("--name", "attic", guests=True)
        try:
            problems = run(cloud, arguments.pattern)
        finally:
            cloud.down()
    print(f"The screenshots are in {GALLERY_DIR}.")
    sys.exit("\n".join(dict.fromkeys(problems)) or 0)


if __name__ == "__main__":
    main()

"""The `ringstack image` commands, which import and build images through the Image API.

A source is a file, a URL or a distribution's index.

A download is verified against its published hash before it is parsed. The format is detected from
the contents and never from the file name.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import http.client
import json
import shutil
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode, urljoin, urlsplit

import click
from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

from core.auth.service_token import RESERVED_DOMAIN_ID, SERVICE_PROJECT_NAME
from core.errors import Conflict, NotFound, Refused, Unavailable, describe
from core.http.client import Client, Reply
from core.installation import Installation, host_of, local_url
from core.runtime.system_packages import install_advice
from imaged.formats.detect import CONVERTIBLE_FORMATS, detect, rejection_reason
from imaged.formats.finding import Finding
from imaged.simplestreams import Disk, find_disks, parse_document, product_files, root_of
from ringstack.cli.api_client import OpenStack
from ringstack.cli.options import credentials_option, json_option
from ringstack.image_builder import engine_image
from ringstack.machine.packaged import as_root
from ringstack.services.managed_guests.contract import ENGINE_PROPERTY, ENGINES, VERSION_PROPERTY

CHUNK_BYTES = 1 << 20
DOCUMENT_BYTES_MAX = 256 << 20
TIMEOUT_S = 60.0
CONVERSION_TIMEOUT_S = 3600.0
POLL_INTERVAL_S = 0.3
RAW_FORMATS = frozenset({"raw", "gpt", "tar"})
BUILD_PROPERTY = "ringstack_build"  # The digest of the inputs of an engine image.

Advance = Callable[[int], None]


class Source(NamedTuple):
    """A local file to import, with the default image name."""

    path: Path
    name: str


@click.group()
def image() -> None:
    """Manage images."""


@image.command("import")
@credentials_option
@json_option
@click.argument("source")
@click.option("--name", help="Image name. [default: the file or product name]")
@click.option(
    "--visibility",
    type=click.Choice(["public", "community", "shared", "private"]),
    default="public",
    show_default=True,
)
@click.option("--property", "properties", multiple=True, metavar="NAME=VALUE")
@click.option("--product", metavar="PATTERN", help="Product to import from a Simple Streams index.")
def import_(
    data: Path,
    source: str,
    *,
    as_json: bool,
    name: str | None,
    visibility: str,
    properties: tuple[str, ...],
    product: str | None,
) -> None:
    """Create an image from SOURCE: a file, a URL, or a Simple Streams index (….json).

    The disk format is detected automatically. Formats other than raw are converted immediately,
    so that volumes can be created from the image.
    """
    attributes = {"visibility": visibility, **dict(map(parse_property, properties))}
    installation = Installation(data)
    installation.config()
    console = Console(stderr=True)
    scratch = installation.data / "scratch"
    scratch.mkdir(mode=0o700, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        local_source = resolve_source(source, product, Path(directory), console)
        attributes |= {"name": name or local_source.name, "container_format": "bare"}
        attributes["disk_format"] = format_of(local_source.path)
        created = asyncio.run(
            ImageClient(installation).create_image(attributes, local_source.path, console)
        )
    if as_json:
        click.echo(json.dumps(created, indent=2))
    else:
        click.echo(
            f"{created['id']}  {created['name']}  {created['disk_format']}  {created['size']} bytes"
        )


@image.command("build")
@credentials_option
@json_option
@click.argument("engine", type=click.Choice(ENGINES))
@click.option("--refresh", is_flag=True, help="Install the newest Debian packages again.")
def build(data: Path, engine: str, *, as_json: bool, refresh: bool) -> None:
    """Build the guest image of a database engine or of Spark, and add it to the cloud.

    The image is built from Debian packages, which requires root, and is cached. It belongs to
    the service project. A flavor is created if none is large enough.
    """
    installation, console = Installation(data), Console(stderr=True, highlight=False, markup=False)
    project_id = asyncio.run(service_project_id(installation))
    with as_root():
        files = engine_image.ensure_files(engine, console.print, refresh=refresh)
        disk = engine_image.ensure_disk(files, console.print).open("rb")
    with disk:  # Without root, the cache is reachable only through the open file.
        path = Path(f"/proc/self/fd/{disk.fileno()}")
        created = asyncio.run(publish_engine(installation, project_id, files, path, console))
    click.echo(json.dumps(created, indent=2) if as_json else f"{created['id']}  {created['name']}")


async def service_project_id(installation: Installation) -> str:
    """Return the ID of the project that owns managed guests, or raise NotFound."""
    cloud = OpenStack(installation)
    await cloud.log_in()
    path = f"/identity/v3/projects?domain_id={RESERVED_DOMAIN_ID}"
    project = await cloud.find_by_name(path, "projects", SERVICE_PROJECT_NAME)
    if project is None:
        text = f"the domain {RESERVED_DOMAIN_ID} has no service project: restart the cloud"
        raise NotFound("NoProject", text)
    return str(project["id"])


async def publish_engine(
    installation: Installation,
    project_id: str,
    files: engine_image.EngineFiles,
    disk: Path,
    console: Console,
) -> dict[str, Any]:
    """Create an engine's image and a large enough flavor unless they exist; return the image."""
    cloud, recipe = OpenStack(installation), engine_image.RECIPES[files.engine]
    await cloud.log_in()
    query = f"minRam={recipe.min_ram_mb}&minDisk={recipe.min_disk_gb}&is_public=true"
    if not (await cloud.call("GET", f"/compute/v2.1/flavors?{query}"))["flavors"]:
        name = f"{files.engine}.small"
        flavor = {"name": name, "vcpus": 1, "ram": recipe.min_ram_mb, "disk": recipe.min_disk_gb}
        await cloud.call("POST", "/compute/v2.1/flavors", {"flavor": flavor})
        console.print(f"Created the flavor {name}")
    identity = {"owner": project_id, BUILD_PROPERTY: files.digest}
    query = urlencode({**identity, "status": "active", "visibility": "all"})
    if existing := (await cloud.call("GET", f"/image/v2/images?{query}"))["images"]:
        console.print("The cloud already has this image")
        return dict(existing[0])
    attributes = {
        "name": f"{files.engine}-{files.version}",
        "disk_format": "raw",
        "container_format": "bare",
        "visibility": "private",
        "min_ram": recipe.min_ram_mb,
        "min_disk": recipe.min_disk_gb,
        ENGINE_PROPERTY: files.engine,
        VERSION_PROPERTY: files.version,
    }
    return await ImageClient(installation).create_image(attributes | identity, disk, console)


def parse_property(text: str) -> tuple[str, str]:
    """Split a `NAME=VALUE` argument."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.BadParameter(f"{text!r} is not NAME=VALUE")
    return name, value


@contextmanager
def progress_bar(console: Console, title: str, total: int | None) -> Iterator[Advance]:
    """Show a progress bar on a terminal, or print a single line otherwise."""
    if not console.is_terminal:
        console.print(f"{title} ({'?' if total is None else total} bytes)", highlight=False)
        yield lambda _: None
        return
    columns = (TextColumn("{task.description}"), BarColumn(), DownloadColumn())
    with Progress(*columns, TransferSpeedColumn(), console=console) as progress:
        task = progress.add_task(title, total=total)
        yield lambda count: progress.advance(task, count)


# -- Image sources --------------------------------------------------------------------------------


def resolve_source(source: str, product: str | None, directory: Path, console: Console) -> Source:
    """Resolve a source argument to a local file, downloading it if necessary.

    Raises:
        Refused: No single product matches, or verification failed.
        NotFound: The file does not exist.
        Unavailable: The download failed.
    """
    if urlsplit(source).scheme not in {"http", "https", "file"}:
        path = Path(source)
        if not path.is_file():
            raise NotFound("NoFile", f"there is no file {source}")
        if path.suffix != ".json":
            return Source(path, path.stem)
        source = path.absolute().as_uri()
    if urlsplit(source).path.endswith(".json"):
        return download_from_index(source, product, directory, console)
    path = directory / "disk"
    download(source, path, console)
    return Source(path, Path(urlsplit(source).path).stem or "image")


def download_from_index(url: str, product: str | None, directory: Path, console: Console) -> Source:
    """Download the newest disk of the one matching product in a Simple Streams index."""
    body = parse_document(read_document(url))
    root = root_of(url)
    product_lists = [body]
    if "index" in body:
        product_lists = [
            parse_document(read_document(urljoin(root, path))) for path in product_files(body)
        ]
    matches = [disk for products in product_lists for disk in find_disks(products, product or "*")]
    if len(matches) != 1:
        listing = "\n".join(f"  {disk.product}  {disk.title}" for disk in matches[:40])
        problem = "no product matches" if not matches else "choose one with --product"
        raise Refused("Product", f"{problem}{':' if listing else ''}\n{listing}".rstrip())
    disk = matches[0]
    path = directory / "disk"
    digest = download(urljoin(root, disk.path), path, console)
    verify_download(disk, path, digest)
    return Source(path, f"{disk.title} {disk.version}")


def verify_download(disk: Disk, path: Path, digest: str) -> None:
    """Raise Refused if a download differs from its published hash or size."""
    if disk.sha256 and digest != disk.sha256:
        raise Refused("BadHash", f"{disk.path} does not match the checksum in the index")
    if disk.size and path.stat().st_size != disk.size:
        raise Refused("BadSize", f"{disk.path} does not match the size in the index")


def read_document(url: str) -> bytes:
    """Download a small document into memory."""
    with open_url(url) as response:
        raw: bytes = response.read(DOCUMENT_BYTES_MAX)
    return raw


@contextmanager
def open_url(url: str) -> Iterator[Any]:
    """Open a URL for reading, and convert network errors to Unavailable."""
    try:
        with urllib.request.urlopen(url, timeout=TIMEOUT_S) as response:  # noqa: S310 - an operator's URL
            yield response
    except (urllib.error.URLError, OSError, http.client.HTTPException) as error:
        raise Unavailable("NoAnswer", f"{url}: {describe(error)}") from None


def download(url: str, path: Path, console: Console) -> str:
    """Download a URL to a file and return its SHA-256 digest."""
    digest = hashlib.sha256()
    with open_url(url) as response, path.open("wb") as target:
        length = response.headers.get("Content-Length")
        total = int(length) if length and length.isdigit() else None
        with progress_bar(console, "downloading", total) as advance:
            while chunk := response.read(CHUNK_BYTES):
                digest.update(chunk)
                target.write(chunk)
                advance(len(chunk))
    if total is not None and path.stat().st_size != total:
        raise Unavailable("Truncated", f"the download of {url} is incomplete")
    return digest.hexdigest()


def format_of(path: Path) -> str:
    """Return a file's `disk_format`, or raise Refused if the file is unsafe to import."""
    finding = inspect_file(path)
    name = "raw" if finding.format in RAW_FORMATS else finding.format
    reason = rejection_reason(name, "bare", finding)
    if reason is not None:
        raise Refused("Hostile", f"{path.name} was rejected: {reason}")
    return name


def inspect_file(path: Path) -> Finding:
    """Inspect a file with the image service's format parsers."""
    parser = detect(path.stat().st_size)
    with path.open("rb") as file:
        try:
            read_request = next(parser)
            while True:
                file.seek(read_request.offset)
                read_request = parser.send(file.read(read_request.length))
        except StopIteration as done:
            finding: Finding = done.value
            return finding


# -- Upload ---------------------------------------------------------------------------------------


class ImageClient:
    """Image API client that acts as the cloud's administrator."""

    def __init__(self, installation: Installation) -> None:
        config = installation.config()
        self._cloud = OpenStack(installation)
        self._address = (host_of(config).strip("[]"), config.api_port)
        self._client = Client(local_url(config, config.api_port))

    async def create_image(
        self, attributes: Mapping[str, object], path: Path, console: Console
    ) -> dict[str, Any]:
        """Create an image, upload its data and wait until volumes can be created from it."""
        await self._cloud.log_in()
        token = self._cloud.token
        created = checked_body(await self._call(token, "POST", "/v2/images", attributes))
        try:
            self._upload(token, created["id"], path, console)
            if created["disk_format"] in CONVERTIBLE_FORMATS:
                await self._convert(token, created["id"], console)
        except BaseException:
            await self._call(token, "DELETE", f"/v2/images/{created['id']}")
            raise
        return checked_body(await self._call(token, "GET", f"/v2/images/{created['id']}"))

    async def _call(self, token: str, method: str, path: str, body: Any = None) -> Reply:
        headers = {"X-Auth-Token": token, "Accept": "application/json"}
        return await self._client.call(method, f"/image{path}", body, headers=headers)

    def _upload(self, token: str, image_id: str, path: Path, console: Console) -> None:
        size = path.stat().st_size
        connection = http.client.HTTPConnection(*self._address, timeout=TIMEOUT_S)
        with path.open("rb") as file, progress_bar(console, "storing", size) as advance:
            connection.putrequest("PUT", f"/image/v2/images/{image_id}/file")
            for name, value in (
                ("X-Auth-Token", token),
                ("Content-Type", "application/octet-stream"),
                ("Accept", "application/json"),
                ("Content-Length", str(size)),
            ):
                connection.putheader(name, value)
            connection.endheaders()
            try:
                # A server that rejects the upload sends its reason before it disconnects.
                with contextlib.suppress(ConnectionError):
                    while chunk := file.read(CHUNK_BYTES):
                        connection.send(chunk)
                        advance(len(chunk))
                response = connection.getresponse()
                raw = response.read()
            except (OSError, http.client.HTTPException) as error:
                raise Unavailable(
                    "Broken", f"the upload was interrupted: {describe(error)}"
                ) from None
        connection.close()
        if response.status != 204:
            checked_body(Reply(response.status, {}, raw))

    async def _convert(self, token: str, image_id: str, console: Console) -> None:
        """Request a raw copy of the image, from which volumes are created, and wait for it.

        The image is kept even if the conversion fails.
        """
        started = time.monotonic()
        path = f"/v2/images/{image_id}/actions/boot-form"
        if not shutil.which("qemu-img"):
            console.print(
                f"qemu-img is missing: {install_advice('qemu-utils')} to create volumes "
                "from this image"
            )
            return
        console.print("converting", highlight=False)
        state = "wanted"
        while state == "wanted" and time.monotonic() - started < CONVERSION_TIMEOUT_S:
            state = checked_body(await self._call(token, "POST", path))["boot_form"]
            await asyncio.sleep(POLL_INTERVAL_S if state == "wanted" else 0)
        if state != "ready":
            console.print("the image cannot be converted, so volumes cannot be created from it")


def checked_body(reply: Reply) -> dict[str, Any]:
    """Return a successful reply's body, or raise Refused or Conflict with its message."""
    body: dict[str, Any] = reply.json() or {}
    if reply.status < 300:
        return body
    error_class = Conflict if reply.status == 409 else Refused
    raise error_class(
        "Image", str(body.get("message", f"the image service returned HTTP {reply.status}"))
    )

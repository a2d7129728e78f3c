"""The complete `tempest.api.image` suite, against real processes.

The suite runs twice. Its listing tests upload random bytes under every configured format, which
format inspection rejects. Those tests therefore get only the formats that allow arbitrary content.

docs/reference/conformance-image.md explains the skipped tests. Any failure or unlisted skip fails
the run.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import figures, tempest_run
from tests.support.images import disk_images
from tests.support.running_cloud import RunningCloud
from tests.support.servers.web_server import WebServer

API = "tempest.api.image.v2."
LISTING_TESTS = r"^tempest\.api\.image\.v2\.test_images\.ListUserImagesTest"
IMPORT = "test_images.ImportImagesTest"
LOCATION = "test_images.LocationImportTest"
SKIPPED = {
    "setUpClass (admin.test_image_caching.ImageCachingTest",
    "setUpClass (admin.test_images.ImageLocationsAdminTest",
    "setUpClass (admin.test_images.MultiStoresImagesTest",
    "setUpClass (test_images.HashCalculationRemoteDeletionTest",
    "setUpClass (test_images.ImageLocationsTest",
    "setUpClass (test_images.ListUserImagesTest",  # Covered by the second run.
    "setUpClass (test_images.MultiStoresImportImagesTest",
    "setUpClass (test_images.MultistoreLocationImportTest",
    "setUpClass (test_images.StoreWeightTest",
    "setUpClass (test_images_dependency.ImageDependencyTests",
    "setUpClass (test_images_formats.ImagesFormatTest",
    "admin.test_image_task.ImageTaskCreate.test_image_tasks_create",
    f"{IMPORT}.test_image_glance_download_import_bad_endpoint",
    f"{IMPORT}.test_image_glance_download_import_bad_missing_image",
    f"{IMPORT}.test_image_glance_download_import_bad_uuid",
    f"{IMPORT}.test_image_glance_download_import_success",
    f"{IMPORT}.test_remote_delete",
    f"{IMPORT}.test_remote_import",
    f"{LOCATION}.test_add_location_for_image_with_do_secure_hash_true",
    f"{LOCATION}.test_add_location_with_do_secure_hash_false",
}


@pytest.fixture(scope="module")
def web() -> Iterator[WebServer]:
    """A web server with images to import."""
    server = WebServer()
    server.files["/tiny.raw"] = os.urandom(1 << 20)
    server.files["/tiny.qcow2"] = disk_images.qcow2()
    yield server
    server.close()


@pytest.fixture(scope="module")
def image_cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud that may download images from loopback addresses."""
    data = tmp_path_factory.mktemp("tempest-image") / "data"
    running = RunningCloud(data)
    running.configure({"image.download_allow": ["127.0.0.0/8"]})
    running.up()
    yield running
    running.end()


def configuration(
    cloud: RunningCloud, web: WebServer, workspace: Path, formats: str, *, enforced: bool
) -> str:
    """Return a tempest.conf for the image service only."""
    return tempest_run.configuration(
        cloud,
        workspace,
        "glance",
        image={
            "catalog_type": "image",
            "http_image": f"{web.url}/tiny.raw",
            "http_qcow2_image": f"{web.url}/tiny.qcow2",
            "container_formats": "bare,ami,ari,aki,ovf,ova",
            "disk_formats": formats,
            "hashing_algorithm": "sha512",
            "image_caching_enabled": False,
            "build_timeout": 60,
            "build_interval": 1,
        },
        image_feature_enabled={
            "api_v2": True,
            "import_image": True,
            "os_glance_reserved": True,
            "do_secure_hash": True,
            "image_format_enforcement": enforced,
            "manage_locations": False,
            "http_store_enabled": False,
            "image_conversion": False,
        },
    )


@pytest.mark.slow
@pytest.mark.long
def test_tempest_image_suite(image_cloud: RunningCloud, web: WebServer, tmp_path: Path) -> None:
    """All tests pass. Only those that need other services or stores are skipped."""
    workspace = tmp_path / "workspace"
    formats = "qcow2,raw,ami,ari,aki,vhd,vmdk,vdi,iso,vhdx"
    text = configuration(image_cloud, web, workspace, formats, enforced=True)
    results, output = tempest_run.run(
        workspace, text, r"^tempest\.api\.image", concurrency=2, timeout_s=600
    )
    figures.check("tempest.api.image", results, output)
    failed = {name for name, result in results.items() if result == "FAILED"}
    assert failed == set(), output[-20_000:]
    skipped = {name.replace(API, "") for name, result in results.items() if result == "SKIPPED"}
    assert skipped == SKIPPED


@pytest.mark.slow
@pytest.mark.long
def test_tempest_image_listing_suite(
    image_cloud: RunningCloud, web: WebServer, tmp_path: Path
) -> None:
    """These tests upload random bytes, so they use only formats that allow any content."""
    workspace = tmp_path / "workspace"
    text = configuration(image_cloud, web, workspace, "raw,ami,ari,aki", enforced=False)
    results, output = tempest_run.run(workspace, text, LISTING_TESTS, concurrency=1, timeout_s=300)
    figures.check("ListUserImagesTest", results, output)
    assert set(results.values()) == {"ok"}, output[-20_000:]

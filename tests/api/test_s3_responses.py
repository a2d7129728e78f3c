"""Comparison of S3 responses with Amazon's, using moto's AWS-verified tests."""

from __future__ import annotations

import re
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]

VERSION = "5.2.7"
PACKAGES = (f"moto[server]=={VERSION}", "pytest==9.0.2", "pandas==2.3.3", "freezegun==1.5.5")
TOOLS_DIR = Path(tempfile.gettempdir()) / "ringstack-moto"
# Features that docs/reference/conformance-s3.md lists as not implemented.
NOT_IMPLEMENTED = "select or logging or lambda"
TEST_COUNT_MIN = 60
# Known failures: a cloud has one configurable region, listings omit checksums, a part always has
# its checksum's type (docs/reference/conformance-s3.md), and the last test contacts Amazon.
KNOWN_FAILURES = {
    "test_create_bucket_with_wrong_location_constraint[us-east-1]",
    "test_create_bucket_in_regions_from_us_east_1[us-east-2]",
    "test_create_bucket_in_regions_from_us_east_1[eu-central-1]",
    "test_bucket_create_force_us_east_1",
    "test_bucket_create_empty_location_constraint_non_standard_region_should_return_error",
    "test_list_objects_v2_checksum_algo",
    "test_get_and_head_object_by_part_number_with_checksum[FULL_OBJECT]",
    "test_options_request_on_service_root",
}


def download_suite(tools: Path) -> Path:
    """Download moto's sources, which contain its tests, and return their directory."""
    source_dir = TOOLS_DIR / f"moto-{VERSION}"
    if not source_dir.exists():
        with tool_install.install_lock():
            sources = ("--no-deps", "--no-binary", "moto", f"moto=={VERSION}")
            tool_install.run(tools / "pip", "download", "--quiet", *sources, "--dest", TOOLS_DIR)
            tool_install.run("tar", "-xzf", TOOLS_DIR / f"moto-{VERSION}.tar.gz", "-C", TOOLS_DIR)
    return source_dir


def test_responses_match_amazon(cloud: RunningCloud) -> None:
    """Codes, messages and fields match, except for the deliberate differences."""
    tools = tool_install.environment(TOOLS_DIR / "tools", *PACKAGES)
    command = [
        *(tools / "python", "-m", "pytest", "-q", "--color=no", "-rf", "--tb=line"),
        *("-p", "no:cacheprovider", "-m", "aws_verified", "-k", f"not ({NOT_IMPLEMENTED})"),
        "tests/test_s3",
    ]
    env = {**cloud.env, "PATH": "/usr/bin:/bin", "MOTO_TEST_ALLOW_AWS_REQUEST": "true"}
    result = subprocess.run(
        command,
        cwd=download_suite(tools),
        env=env,
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )
    failed = set(re.findall(r"^FAILED \S+::(\S+)", result.stdout, re.MULTILINE))
    assert failed == KNOWN_FAILURES, result.stdout[-20_000:]
    passed = re.search(r"(\d+) passed", result.stdout)
    assert passed is not None
    assert int(passed[1]) >= TEST_COUNT_MIN

"""Answers of S3 beside Amazon's: the tests of a public library that simulates it, those which its authors run against Amazon as well."""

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
HOME = Path(tempfile.gettempdir()) / "ringstack-moto"
MISSING = "select or logging or lambda"  # what docs/reference/conformance-s3.md says is not built
TEST_COUNT_MIN = 60
OTHERWISE = {  # a cloud has one region, whose name may be given; listings do not tell checksums; the last asks Amazon itself
    "test_create_bucket_with_wrong_location_constraint[us-east-1]",
    "test_create_bucket_in_regions_from_us_east_1[us-east-2]",
    "test_create_bucket_in_regions_from_us_east_1[eu-central-1]",
    "test_bucket_create_force_us_east_1",
    "test_bucket_create_empty_location_constraint_non_standard_region_should_return_error",
    "test_list_objects_v2_checksum_algo",
    "test_options_request_on_service_root",
}


def suite(tools: Path) -> Path:
    """The library's sources, which have its tests."""
    found = HOME / f"moto-{VERSION}"
    if not found.exists():
        with tool_install.alone():
            sources = ("--no-deps", "--no-binary", "moto", f"moto=={VERSION}")
            tool_install.run(tools / "pip", "download", "--quiet", *sources, "--dest", HOME)
            tool_install.run("tar", "-xzf", HOME / f"moto-{VERSION}.tar.gz", "-C", HOME)
    return found


def test_answers_are_those_of_amazon(cloud: RunningCloud) -> None:
    """Codes, messages and fields, but where a cloud of one's own differs on purpose."""
    tools = tool_install.environment(HOME / "tools", *PACKAGES)
    command = [
        *(tools / "python", "-m", "pytest", "-q", "--color=no", "-rf", "--tb=line"),
        *("-p", "no:cacheprovider", "-m", "aws_verified", "-k", f"not ({MISSING})"),
        "tests/test_s3",
    ]
    env = {**cloud.env, "PATH": "/usr/bin:/bin", "MOTO_TEST_ALLOW_AWS_REQUEST": "true"}
    done = subprocess.run(
        command,
        cwd=suite(tools),
        env=env,
        capture_output=True,
        text=True,
        timeout=900,
        check=False,
    )
    failed = set(re.findall(r"^FAILED \S+::(\S+)", done.stdout, re.MULTILINE))
    assert failed == OTHERWISE, done.stdout[-20_000:]
    passed = re.search(r"(\d+) passed", done.stdout)
    assert passed is not None
    assert int(passed[1]) >= TEST_COUNT_MIN

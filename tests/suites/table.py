"""The table that assigns each file with tests marked `long` to one suite, `make long-NAME`.

The Makefile runs this module without the virtual environment, to list the suites.
"""

from __future__ import annotations

import re
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

# Every cloud runs these packages, so they are inputs of every suite.
COMMON = """core/ authd/ ring/ objectd/ store/ proxy/ pyproject.toml requirements/ ringstack/apid/
    ringstack/backup/ ringstack/baremetal_lab/ ringstack/cli/ ringstack/database_snapshot.py
    ringstack/fsck/ ringstack/ha/ ringstack/image_builder/ ringstack/machine/ ringstack/noded/
    ringstack/object_client/ ringstack/services/iam/ ringstack/settings/ ringstack/supervisor/
    ringstack/importer/ ringstack/upgrade/ ringstack/services/queues/control_plane/"""
COMPUTE = "volume/ blockd/ imaged/ networkd/ computed/"
SERVICES = f"{COMPUTE} ringstack/services/"
GUIDES = "docs/guides/ docs/examples/ docs/operations/"
FIGURES = "docs/reference/conformance"
# The `cost` fixture gives a test a long variant.
HAS_LONG_TESTS = re.compile(r"(?<![\"@])@?pytest\.mark\.long|cost: CostLimit")


class Suite(NamedTuple):
    """A group of test files.

    Attributes:
        summary: The promise that the suite checks.
        patterns: Whitespace-separated shell patterns of files below `tests/`.
        inputs: Prefixes of the paths that the suite checks, in addition to `COMMON`.
        exclusive: Whether the tests measure speed or use both cores, so that they run alone.
    """

    summary: str
    patterns: str
    inputs: str
    exclusive: bool = False


SUITES = {
    "lifecycle": Suite(
        "Data survives HTTPS, an upgrade, growth, a failover and a restore",
        "lifecycle/*",
        f"{SERVICES} ringstack/dashboard/ deploy/ sim/",
        exclusive=True,
    ),
    "openstack-api": Suite(
        "The core OpenStack APIs pass Tempest",
        "api/tempest/*",
        f"{COMPUTE} {FIGURES}",
    ),
    "clients": Suite(
        "S3, Swift and OpenStack clients work, and so do the guides' commands",
        "api/*",
        f"{SERVICES} {GUIDES} README.md",
    ),
    "queues": Suite(
        "SQS, SNS and Zaqar work with real clients and lose no message",
        "api/test_sns* api/test_sqs* api/test_zaqar* system/queues/*",
        f"ringstack/services/queues/ sim/ {FIGURES}",
    ),
    "orchestration": Suite(
        "Stacks, metrics, alarms and autoscaling pass their upstream tests",
        "api/orchestration/* api/telemetry/test_aodh* api/telemetry/test_metric*",
        f"{SERVICES} {GUIDES} {FIGURES}",
    ),
    "servers": Suite(
        "Real guests boot, migrate, stay contained and serve behind load balancers",
        """api/tempest/test_tempest_scenario* api/test_ec2* api/test_octavia* */test_load_balancer*
        contract/test_migrator* security/test_guest_* system/servers/*""",
        f"{SERVICES} sim/ {GUIDES} {FIGURES}",
    ),
    "databases": Suite(
        "Managed PostgreSQL, MariaDB and Spark work with the real engines",
        """api/test_trove* api/test_database_* system/databases/* unit/ringstack/services/database/*
        unit/ringstack/services/spark/*""",
        f"""{COMPUTE} ringstack/services/managed_guests/ ringstack/services/database/
        ringstack/services/spark/ ringstack/services/telemetry/ sim/ {GUIDES} {FIGURES}""",
    ),
    "bare-metal": Suite(
        "Emulated machines are deployed and cleaned, also after faults",
        "api/test_ironic* api/test_baremetal_* */baremetal/*",
        f"{COMPUTE} ringstack/services/baremetal/ sim/ {GUIDES} {FIGURES}",
    ),
    "console": Suite(
        "The console's pages and forms work in real browsers",
        "dashboard/*",
        f"{SERVICES} ringstack/dashboard/ {GUIDES}",
    ),
    "consistency": Suite(
        "Invariants hold in simulations and models, with a crash at any step",
        "sim/* model/* property/* unit/* security/test_grants*",
        f"{SERVICES} sim/",
    ),
    "durability": Suite(
        "Acknowledged writes survive killed processes, failed disks and ring changes",
        "system/* operations/test_database_*",
        f"{SERVICES} sim/",
    ),
    "high-availability": Suite(
        "Three nodes keep serving when any one is killed, frozen or cut off",
        "ha/* system/test_node_differences* system/test_shared_settings*",
        f"{SERVICES} ringstack/dashboard/ sim/ {GUIDES}",
    ),
    "operations": Suite(
        "Wheels, packages, test clouds, backups, rollbacks, logs and monitoring work as documented",
        "operations/* install/* system/test_example_service* system/test_optional_services* tidy/*",
        f"""{SERVICES} ringstack/dashboard/ ringstack/testing/ ringstack/__main__.py deploy/
        examples/ sim/ .github/ {GUIDES} {FIGURES}""",
    ),
    "fuzz": Suite(
        "Hostile or damaged bytes crash no parser",
        "fuzz/*",
        "volume/ blockd/ imaged/ ringstack/services/queues/ ringstack/services/telemetry/ sim/",
    ),
    "performance": Suite(
        "One project cannot stall another, and the benchmarks run",
        """security/* system/test_idle_memory* system/queues/test_queue_performance* unit/bench/*
        api/migration/test_move*""",
        f"{SERVICES} bench/",
        exclusive=True,
    ),
}


def suite_of(path: str) -> str | None:
    """Return the suite with the longest pattern that matches a path such as `tests/api/x.py`."""
    matches = [
        (len(pattern), name)
        for name, suite in SUITES.items()
        for pattern in suite.patterns.split()
        if fnmatch(path, f"tests/{pattern}")
    ]
    return max(matches)[1] if matches else None


def files_of(root: Path, name: str) -> list[str]:
    """Return a suite's files that have long tests, relative to the repository `root`."""
    paths = sorted(str(path.relative_to(root)) for path in root.glob("tests/**/test_*.py"))
    return [
        path
        for path in paths
        if suite_of(path) == name and HAS_LONG_TESTS.search((root / path).read_text())
    ]


if __name__ == "__main__":
    for suite_name, definition in SUITES.items():
        print(f"  make long-{suite_name:<18} {definition.summary}")

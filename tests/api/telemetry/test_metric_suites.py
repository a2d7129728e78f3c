"""OpenStack's live Metric API tests and Gnocchi's tests, on in-memory points."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from core.api.server import ApiServer
from core.sql import rows
from ringstack.services.telemetry import tables
from tests.support import tool_install
from tests.support.services.gnocchi_harness import GnocchiHarness, gabbi
from tests.support.services.telemetry_harness import TelemetryHarness

pytestmark = [pytest.mark.slow, pytest.mark.long]
VENV = Path(__file__).parents[3] / ".venv" / "metric"
# Newer versions of jsonpath-ng count an object's members differently.
PACKAGES = (
    "gabbi==4.2.3",
    "jsonpath-ng==1.7.0",
    "telemetry-tempest-plugin==2.11.0",
    "gnocchi==4.7.1",
)
FAILED = re.compile(r"^(?:FAIL|ERROR): test_request \(metric\.(.+)\.test_request\)$", re.MULTILINE)


GNOCCHI_TESTS_DIR = "gnocchi/tests/functional/gabbits"
NOT_IMPLEMENTED = {"cors", "healthcheck", "http-proxy-to-wsgi", "influxdb", "prometheus"}
KNOWN_FAILURES = {
    # These expect unescaped text in HTML pages, but the live tests expect it escaped.
    "aggregation_get_measure_aggregates_non_existing_granularity",
    "archive-rule_delete_missing_archive_policy_rule_utf8",
    "archive_create_identical_granularities_policy",
    "archive_create_illogical_policy",
    "archive_delete_missing_archive_utf8_again",
    "archive_patch_archive_policy_with_bad_definition",
    "metric-granularity_get_measurements_invalid_granularity",
    "metric_create_metric_with_invalid_name",
    "resource-type_delete/add_the_same_resource_attribute",
    "resource-type_delete_missing_custom_resource_type_utf8",
    "resource-type_patch_a_resource_attribute_type_unknown",
    "resource-type_post_a_new_resource_attribute_with_incorrect_fill",
    "resource-type_post_a_new_resource_attribute_with_missing_fill",
    "resource_patch_generic_with_invalid_metric_name",
    "resource_post_generic_with_invalid_metric_name",
    "transformedids_fail_to_post_too_long_non_uuid_resource_id",
    "transformedids_post_new_resource_with_invalid_uuid",
    # NaN and Infinity are not valid JSON, so Ringstack returns null.
    "aggregates-with-metric-ids_no_overlap_null",
    "aggregates-with-resources_aggregate_and_return_infinity_from_divide_by_zero",
    # These expect a page size of seven.
    "pagination_default_limit",
    "pagination_default_limit_with_history_and_multiple_sort_key",
    "pagination_default_metric_limit",
    "pagination_limit_with_history_and_links_page_3_with_no_limit",
    # Without Keystone, Gnocchi shows all metrics to every user.
    "metric-list_list_metrics",
    # The links do not include InfluxDB.
    "resource_root_of_v1",
    # An unknown URL returns 404, not 405.
    "aggregation_get_measure_aggregates_with_no_resource_name",
    "search_typo_of_search_in_resource",
}


@pytest.fixture(scope="module")
def tools() -> Path:
    """The executable directory of the environment with gabbi and the tests."""
    return tool_install.environment(VENV, *PACKAGES)


def test_openstack_live_suite_passes(tools: Path, tmp_path: Path) -> None:
    """All tests run with an administrator's token."""
    harness = TelemetryHarness(tmp_path)
    variables = {
        "GNOCCHI_SERVICE_URL": "{url}",
        "GNOCCHI_SERVICE_TOKEN": harness.token("admin"),
        "GNOCCHI_AUTHORIZATION": "not used",
    }
    tests = "telemetry_tempest_plugin/scenario/gnocchi_gabbits"
    server = ApiServer(harness.apps["/metric"].handle)
    output = harness.run(gabbi(server, tools / "python", tests, **variables))
    harness.close()
    assert FAILED.findall(output) == []
    assert "Ran 97 tests" in output


def run_gabbi_file(python: Path, file: Path, directory: Path) -> str:
    """Run one file of gabbi tests against an empty service, and return the output."""
    tests = directory / "tests"
    tests.mkdir(parents=True)
    shutil.copy(file, tests)
    (directory / "metric.yaml").write_text('"create resource": ""')  # As in Gnocchi.
    harness = GnocchiHarness(directory)
    harness.run(delete_defaults(harness))
    output: str = harness.run(gabbi(ApiServer(harness.app.handle), python, tests))
    harness.close()
    return output


async def delete_defaults(harness: GnocchiHarness) -> None:
    """Delete the default archive policies, rules and resource types."""
    async with harness.database.write() as db:
        for table in (tables.archive_policy_rule, tables.archive_policy):
            await rows.delete(db, table, table.c.name != "")
        await rows.delete(db, tables.resource_type, tables.resource_type.c.name != "generic")


def test_gnocchi_functional_suite_has_only_known_failures(tools: Path, tmp_path: Path) -> None:
    """Tests of unimplemented endpoints are skipped. `KNOWN_FAILURES` explains each failure."""
    (packages,) = (tools.parent / "lib").glob("python*/site-packages")
    failed, count = set(), 0
    for file in sorted((packages / GNOCCHI_TESTS_DIR).glob("*.yaml")):
        if file.stem not in NOT_IMPLEMENTED:
            output = run_gabbi_file(tools / "python", file, tmp_path / file.stem)
            failed |= set(FAILED.findall(output))
            count += int(output.rpartition("\nRan ")[2].split()[0])
    assert failed == KNOWN_FAILURES
    assert count == 638

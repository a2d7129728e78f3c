"""OpenStack's live tests of the Metric API, and Gnocchi's own, against the API over points in memory."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from core.api.server import ApiServer
from core.sql import rows
from meterd import tables
from tests.support import tool_install
from tests.support.gnocchi_harness import GnocchiSite, gabbi
from tests.support.telemetry_harness import MeterSite

pytestmark = [pytest.mark.slow, pytest.mark.long]
VENV = Path(__file__).parents[2] / ".venv" / "metric"
# newer versions of jsonpath-ng count the parts of an object in another way
PACKAGES = (
    "gabbi==4.2.3",
    "jsonpath-ng==1.7.0",
    "telemetry-tempest-plugin==2.11.0",
    "gnocchi==4.7.1",
)
FAILED = re.compile(r"^(?:FAIL|ERROR): test_request \(metric\.(.+)\.test_request\)$", re.MULTILINE)


GNOCCHI = "gnocchi/tests/functional/gabbits"
NOT_BUILT = {"cors", "healthcheck", "http-proxy-to-wsgi", "influxdb", "prometheus"}
OTHERWISE = {
    # they want texts as they are from a page in HTML; the live tests want them escaped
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
    # NaN and Infinity are no JSON: here they are null
    "aggregates-with-metric-ids_no_overlap_null",
    "aggregates-with-resources_aggregate_and_return_infinity_from_divide_by_zero",
    # they want pages of seven
    "pagination_default_limit",
    "pagination_default_limit_with_history_and_multiple_sort_key",
    "pagination_default_metric_limit",
    "pagination_limit_with_history_and_links_page_3_with_no_limit",
    # without Keystone, Gnocchi shows everybody's metrics to everybody
    "metric-list_list_metrics",
    # no InfluxDB among the links
    "resource_root_of_v1",
    # 404 for an address that is none, not 405
    "aggregation_get_measure_aggregates_with_no_resource_name",
    "search_typo_of_search_in_resource",
}


@pytest.fixture(scope="module")
def tools() -> Path:
    """Where gabbi and the tests are."""
    return tool_install.environment(VENV, *PACKAGES)


def test_openstacks_live_tests(tools: Path, tmp_path: Path) -> None:
    """All of them, by an administrator with a token."""
    site = MeterSite(tmp_path)
    told = {
        "GNOCCHI_SERVICE_URL": "{url}",
        "GNOCCHI_SERVICE_TOKEN": site.token("admin"),
        "GNOCCHI_AUTHORIZATION": "not used",
    }
    tests = "telemetry_tempest_plugin/scenario/gnocchi_gabbits"
    server = ApiServer(site.apps["/metric"].handle)
    output = site.run(gabbi(server, tools / "python", tests, **told))
    site.close()
    assert FAILED.findall(output) == []
    assert "Ran 97 tests" in output


def of_file(python: Path, file: Path, directory: Path) -> str:
    """What the tests of one file say of a service that has nothing yet."""
    tests = directory / "tests"
    tests.mkdir(parents=True)
    shutil.copy(file, tests)
    (directory / "metric.yaml").write_text('"create resource": ""')  # as in Gnocchi
    site = GnocchiSite(directory)
    site.run(empty(site))
    output: str = site.run(gabbi(ApiServer(site.app.handle), python, tests))
    site.close()
    return output


async def empty(site: GnocchiSite) -> None:
    """Remove what a new cloud has."""
    async with site.database.write() as db:
        for table in (tables.archive_policy_rule, tables.archive_policy):
            await rows.delete(db, table, table.c.name != "")
        await rows.delete(db, tables.resource_type, tables.resource_type.c.name != "generic")


def test_gnocchis_own_tests(tools: Path, tmp_path: Path) -> None:
    """All but those of doors that are not here; where they go otherwise, it is said why."""
    (packages,) = (tools.parent / "lib").glob("python*/site-packages")
    failed, count = set(), 0
    for file in sorted((packages / GNOCCHI).glob("*.yaml")):
        if file.stem not in NOT_BUILT:
            output = of_file(tools / "python", file, tmp_path / file.stem)
            failed |= set(FAILED.findall(output))
            count += int(output.rpartition("\nRan ")[2].split()[0])
    assert failed == OTHERWISE
    assert count == 638

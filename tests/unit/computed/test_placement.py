"""Tests of the Placement API and of the scheduler's pure functions."""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from computed.placement.candidates import ProviderSummary, RequestGroup, find_candidates
from computed.scheduler import filters
from computed.scheduler.filters import HostView, Inventory, RequestSpec
from tests.support.services.compute_harness import ComputeHarness
from tests.support.services.identity_harness import Reply

OTHER_IMAGE = "11111111-0000-4000-8000-000000000002"
CONSUMER = "88888888-0000-4000-8000-000000000001"


class PlacementClient:
    """Client for a harness's Placement API."""

    def __init__(self, harness: ComputeHarness) -> None:
        self._harness = harness

    def __call__(
        self, method: str, path: str, body: Any = None, *, who: str = "admin", version: str = "1.29"
    ) -> Reply:
        version = f"2.1, placement {version}"
        return self._harness.call(method, path, body, who=who, version=version, prefix="/placement")


def test_hosts_are_providers_and_servers_consumers(sqlite_harness: ComputeHarness) -> None:
    placement = PlacementClient(sqlite_harness)
    name = sqlite_harness.boot()["id"]
    providers = placement("GET", "/resource_providers").body["resource_providers"]
    assert [provider["name"] for provider in providers] == ["host1", "host2"]
    allocations = placement("GET", f"/allocations/{name}").body
    (used,) = allocations["allocations"].values()
    assert used["resources"] == {"VCPU": 1, "MEMORY_MB": 512, "DISK_GB": 1}
    assert allocations["project_id"] == "d" * 32
    usages = placement("GET", f"/usages?project_id={'d' * 32}").body["usages"]
    assert usages["MEMORY_MB"] == 512
    assert placement("GET", "/resource_providers", who="demo").status == 403


def test_stale_generation_is_rejected(harness: ComputeHarness) -> None:
    placement = PlacementClient(harness)
    provider = placement("POST", "/resource_providers", {"name": "shelf"}).body
    path = f"/resource_providers/{provider['uuid']}/inventories"
    body = {"resource_provider_generation": 0, "inventories": {"VCPU": {"total": 4}}}
    assert placement("PUT", path, body).status == 200
    stale_reply = placement("PUT", path, body)
    assert stale_reply.status == 409
    assert stale_reply.body["errors"][0]["code"] == "placement.concurrent_update"
    claim = {
        "allocations": {provider["uuid"]: {"resources": {"VCPU": 3}}},
        "project_id": "p",
        "user_id": "u",
        "consumer_generation": None,
    }
    assert placement("PUT", f"/allocations/{CONSUMER}", claim).status == 204
    for wrong in (None, -1, 7):
        stale_claim = {**claim, "consumer_generation": wrong}
        assert placement("PUT", f"/allocations/{CONSUMER}", stale_claim).status == 409, wrong
        assert placement("POST", "/allocations", {CONSUMER: stale_claim}).status == 409, wrong
    more = {**claim, "consumer_generation": 1}
    more["allocations"] = {provider["uuid"]: {"resources": {"VCPU": 5}}}
    assert placement("PUT", f"/allocations/{CONSUMER}", more).status == 409
    assert placement("DELETE", f"/resource_providers/{provider['uuid']}").status == 409
    assert placement("DELETE", f"/allocations/{CONSUMER}").status == 204
    assert placement("DELETE", f"/resource_providers/{provider['uuid']}").status == 204


def test_candidates_are_filtered_by_resources_and_traits(sqlite_harness: ComputeHarness) -> None:
    placement = PlacementClient(sqlite_harness)
    sqlite_harness.add_host("able", traits=("HW_CPU_X86_AVX2",))
    path = "/allocation_candidates?resources=VCPU:1,MEMORY_MB:512"
    assert len(placement("GET", path).body["allocation_requests"]) == 3
    body = placement("GET", f"{path}&required=HW_CPU_X86_AVX2").body
    assert len(body["allocation_requests"]) == 1
    assert (
        len(placement("GET", f"{path}&required=!HW_CPU_X86_AVX2").body["allocation_requests"]) == 2
    )
    assert len(placement("GET", f"{path}&limit=1").body["allocation_requests"]) == 1
    assert placement("GET", "/allocation_candidates?resources=VCPU").status == 400


def test_custom_traits_and_resource_classes(sqlite_harness: ComputeHarness) -> None:
    placement = PlacementClient(sqlite_harness)
    assert placement("PUT", "/traits/CUSTOM_GOLD").status == 201
    assert placement("PUT", "/traits/CUSTOM_GOLD").status == 204
    assert placement("PUT", "/traits/GOLD").status == 400
    assert "CUSTOM_GOLD" in placement("GET", "/traits?name=startswith:CUSTOM").body["traits"]
    assert placement("PUT", "/resource_classes/CUSTOM_BAR").status == 201
    assert placement("DELETE", "/resource_classes/CUSTOM_BAR").status == 204


def host_view(name: str, free_mb: int, **columns: Any) -> HostView:
    inventories = {"VCPU": Inventory(64, 0), "MEMORY_MB": Inventory(1000, 1000 - free_mb)}
    return HostView(name, name, "nova", columns.pop("alive", True), True, inventories, **columns)


def test_scheduler_reasons_name_the_host_and_shortfall() -> None:
    hosts = [
        host_view("a", 100),
        host_view("b", 900, alive=False),
        host_view("c", 700),
        host_view("d", 800),
    ]
    decision = filters.choose_host(hosts, RequestSpec({"MEMORY_MB": 612}))
    assert decision.host is not None
    assert decision.host.name == "d"
    reasons_by_host = {reason[0]: reason[2] for reason in decision.reasons}
    assert reasons_by_host["a"] == "MB of RAM short by 512"
    assert reasons_by_host["b"] == "it is down"
    no_match = filters.choose_host(hosts, RequestSpec({"MEMORY_MB": 2000}))
    assert no_match.host is None
    assert no_match.summary().startswith("No valid host was found. a: ")


@settings(max_examples=60, deadline=None, derandomize=True)
@given(
    rooms=st.lists(st.integers(0, 1000), min_size=1, max_size=8),
    wanted=st.integers(1, 1000),
)
def test_scheduler_picks_the_host_with_the_most_free_memory(rooms: list[int], wanted: int) -> None:
    hosts = [host_view(f"h{at}", room) for at, room in enumerate(rooms)]
    decision = filters.choose_host(hosts, RequestSpec({"MEMORY_MB": wanted}))
    assert (decision.host is None) == (max(rooms) < wanted)
    assert len(decision.reasons) == len(hosts)
    if decision.host is not None:
        assert decision.host.inventories["MEMORY_MB"].free == max(rooms)


@settings(max_examples=60, deadline=None, derandomize=True)
@given(rooms=st.lists(st.integers(0, 8), min_size=1, max_size=4), wanted=st.integers(1, 8))
def test_candidates_never_exceed_the_inventory(rooms: list[int], wanted: int) -> None:
    providers = [
        ProviderSummary(
            f"p{at}", "root", None, {"VCPU": Inventory(room, 0)}, {}, {}, frozenset(), frozenset()
        )
        for at, room in enumerate(rooms)
    ]
    groups = [RequestGroup("_a", {"VCPU": wanted}), RequestGroup("_b", {"VCPU": wanted})]
    for isolate in (False, True):
        for candidate in find_candidates(providers, groups, isolate=isolate):
            for name, amounts in candidate.amounts.items():
                assert amounts["VCPU"] <= rooms[int(name[1:])]
            assert not isolate or len(candidate.amounts) == 2


def test_scheduler_honours_traits_hypervisor_type_and_zone(harness: ComputeHarness) -> None:
    """These are loaded only for requests that use them, but must still apply."""
    harness.add_host("able", traits=("HW_CPU_X86_AVX2",))
    harness.add_host("other", hypervisor_type="other")
    body = {"aggregate": {"name": "east", "availability_zone": "east"}}
    aggregate_id = harness.admin("POST", "/os-aggregates", body).body["aggregate"]["id"]
    harness.admin("POST", f"/os-aggregates/{aggregate_id}/action", {"add_host": {"host": "host2"}})
    harness.admin(
        "POST", "/flavors/1/os-extra_specs", {"extra_specs": {"trait:HW_CPU_X86_AVX2": "required"}}
    )
    assert harness.boot()["OS-EXT-SRV-ATTR:host"] == "able"
    harness.admin("DELETE", "/flavors/1/os-extra_specs/trait:HW_CPU_X86_AVX2")
    assert harness.boot(availability_zone="east")["OS-EXT-SRV-ATTR:host"] == "host2"
    harness.images.add(OTHER_IMAGE, name="odd", properties={"img_hv_type": "other"})
    assert harness.boot(imageRef=OTHER_IMAGE)["OS-EXT-SRV-ATTR:host"] == "other"


def test_availability_zone_follows_a_migration_and_its_revert(
    sqlite_harness: ComputeHarness,
) -> None:
    for host in ("host1", "host2"):
        body = {"aggregate": {"name": host, "availability_zone": f"zone-{host}"}}
        aggregate_id = sqlite_harness.admin("POST", "/os-aggregates", body).body["aggregate"]["id"]
        sqlite_harness.admin(
            "POST", f"/os-aggregates/{aggregate_id}/action", {"add_host": {"host": host}}
        )
    server_id = sqlite_harness.boot()["id"]
    for action in ("migrate", "revertResize"):
        source = sqlite_harness.show(server_id)["OS-EXT-SRV-ATTR:host"]
        assert sqlite_harness.act(server_id, action, who="admin").status == 202
        server = sqlite_harness.show(server_id)
        assert server["OS-EXT-SRV-ATTR:host"] != source
        assert server["OS-EXT-AZ:availability_zone"] == f"zone-{server['OS-EXT-SRV-ATTR:host']}"

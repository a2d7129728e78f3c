"""The Placement API: providers and claims, generations that refuse the late, candidates; and the scheduler's pure part."""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from computed.placement.candidates import Group, Offer, candidates
from computed.scheduler import filters
from computed.scheduler.filters import HostView, Inventory, RequestSpec
from tests.support.compute_harness import ComputeHarness
from tests.support.identity_harness import Reply

OTHER = "11111111-0000-4000-8000-000000000002"
CONSUMER = "88888888-0000-4000-8000-000000000001"


class Placement:
    """Calls of the Placement API of a site."""

    def __init__(self, site: ComputeHarness) -> None:
        self._site = site

    def __call__(
        self, method: str, path: str, body: Any = None, *, who: str = "admin", version: str = "1.29"
    ) -> Reply:
        version = f"2.1, placement {version}"
        return self._site.call(method, path, body, who=who, version=version, prefix="/placement")


def test_hosts_are_providers_and_servers_consumers(small: ComputeHarness) -> None:
    ask = Placement(small)
    name = small.boot()["id"]
    found = ask("GET", "/resource_providers").body["resource_providers"]
    assert [one["name"] for one in found] == ["host1", "host2"]
    held = ask("GET", f"/allocations/{name}").body
    (used,) = held["allocations"].values()
    assert used["resources"] == {"VCPU": 1, "MEMORY_MB": 512, "DISK_GB": 1}
    assert held["project_id"] == "d" * 32
    sums = ask("GET", f"/usages?project_id={'d' * 32}").body["usages"]
    assert sums["MEMORY_MB"] == 512
    assert ask("GET", "/resource_providers", who="demo").status == 403


def test_who_is_late_is_refused(site: ComputeHarness) -> None:
    ask = Placement(site)
    made = ask("POST", "/resource_providers", {"name": "shelf"}).body
    path = f"/resource_providers/{made['uuid']}/inventories"
    body = {"resource_provider_generation": 0, "inventories": {"VCPU": {"total": 4}}}
    assert ask("PUT", path, body).status == 200
    late = ask("PUT", path, body)
    assert late.status == 409
    assert late.body["errors"][0]["code"] == "placement.concurrent_update"
    claim = {
        "allocations": {made["uuid"]: {"resources": {"VCPU": 3}}},
        "project_id": "p",
        "user_id": "u",
        "consumer_generation": None,
    }
    assert ask("PUT", f"/allocations/{CONSUMER}", claim).status == 204
    for wrong in (None, -1, 7):
        wrongly = {**claim, "consumer_generation": wrong}
        assert ask("PUT", f"/allocations/{CONSUMER}", wrongly).status == 409, wrong
        assert ask("POST", "/allocations", {CONSUMER: wrongly}).status == 409, wrong
    more = {**claim, "consumer_generation": 1}
    more["allocations"] = {made["uuid"]: {"resources": {"VCPU": 5}}}
    assert ask("PUT", f"/allocations/{CONSUMER}", more).status == 409
    assert ask("DELETE", f"/resource_providers/{made['uuid']}").status == 409
    assert ask("DELETE", f"/allocations/{CONSUMER}").status == 204
    assert ask("DELETE", f"/resource_providers/{made['uuid']}").status == 204


def test_candidates_are_asked_for_by_resources_and_traits(small: ComputeHarness) -> None:
    ask = Placement(small)
    small.add_host("able", traits=("HW_CPU_X86_AVX2",))
    path = "/allocation_candidates?resources=VCPU:1,MEMORY_MB:512"
    assert len(ask("GET", path).body["allocation_requests"]) == 3
    found = ask("GET", f"{path}&required=HW_CPU_X86_AVX2").body
    assert len(found["allocation_requests"]) == 1
    assert len(ask("GET", f"{path}&required=!HW_CPU_X86_AVX2").body["allocation_requests"]) == 2
    assert len(ask("GET", f"{path}&limit=1").body["allocation_requests"]) == 1
    assert ask("GET", "/allocation_candidates?resources=VCPU").status == 400


def test_traits_and_classes_of_ones_own(small: ComputeHarness) -> None:
    ask = Placement(small)
    assert ask("PUT", "/traits/CUSTOM_GOLD").status == 201
    assert ask("PUT", "/traits/CUSTOM_GOLD").status == 204
    assert ask("PUT", "/traits/GOLD").status == 400
    assert "CUSTOM_GOLD" in ask("GET", "/traits?name=startswith:CUSTOM").body["traits"]
    assert ask("PUT", "/resource_classes/CUSTOM_BAR").status == 201
    assert ask("DELETE", "/resource_classes/CUSTOM_BAR").status == 204


def host(name: str, room: int, **columns: Any) -> HostView:
    stocks = {"VCPU": Inventory(64, 0), "MEMORY_MB": Inventory(1000, 1000 - room)}
    return HostView(name, name, "nova", columns.pop("alive", True), True, stocks, **columns)


def test_reasons_name_host_filter_and_amount() -> None:
    hosts = [host("a", 100), host("b", 900, alive=False), host("c", 700), host("d", 800)]
    verdict = filters.choose(hosts, RequestSpec({"MEMORY_MB": 612}))
    assert verdict.host is not None
    assert verdict.host.name == "d"
    said = {one[0]: one[2] for one in verdict.reasons}
    assert said["a"] == "MB of RAM short by 512"
    assert said["b"] == "it is down"
    nobody = filters.choose(hosts, RequestSpec({"MEMORY_MB": 2000}))
    assert nobody.host is None
    assert nobody.summary().startswith("No valid host was found. a: ")


@settings(max_examples=60, deadline=None, derandomize=True)
@given(
    rooms=st.lists(st.integers(0, 1000), min_size=1, max_size=8),
    wanted=st.integers(1, 1000),
)
def test_the_choice_fits_and_is_found_when_there_is_one(rooms: list[int], wanted: int) -> None:
    hosts = [host(f"h{at}", room) for at, room in enumerate(rooms)]
    verdict = filters.choose(hosts, RequestSpec({"MEMORY_MB": wanted}))
    assert (verdict.host is None) == (max(rooms) < wanted)
    assert len(verdict.reasons) == len(hosts)
    if verdict.host is not None:
        assert verdict.host.stocks["MEMORY_MB"].room == max(rooms)


@settings(max_examples=60, deadline=None, derandomize=True)
@given(rooms=st.lists(st.integers(0, 8), min_size=1, max_size=4), wanted=st.integers(1, 8))
def test_candidates_never_exceed_what_is_there(rooms: list[int], wanted: int) -> None:
    offers = [
        Offer(
            f"p{at}", "root", None, {"VCPU": Inventory(room, 0)}, {}, {}, frozenset(), frozenset()
        )
        for at, room in enumerate(rooms)
    ]
    groups = [Group("_a", {"VCPU": wanted}), Group("_b", {"VCPU": wanted})]
    for isolate in (False, True):
        for one in candidates(offers, groups, isolate=isolate):
            for name, held in one.amounts.items():
                assert held["VCPU"] <= rooms[int(name[1:])]
            assert not isolate or len(one.amounts) == 2


def test_what_only_some_servers_ask_for_is_read_for_them(site: ComputeHarness) -> None:
    """Traits, the kind of hypervisor and aggregates decide although most schedules do not look at them."""
    site.add_host("able", traits=("HW_CPU_X86_AVX2",))
    site.add_host("other", hypervisor_type="other")
    body = {"aggregate": {"name": "east", "availability_zone": "east"}}
    made = site.admin("POST", "/os-aggregates", body).body["aggregate"]["id"]
    site.admin("POST", f"/os-aggregates/{made}/action", {"add_host": {"host": "host2"}})
    site.admin(
        "POST", "/flavors/1/os-extra_specs", {"extra_specs": {"trait:HW_CPU_X86_AVX2": "required"}}
    )
    assert site.boot()["OS-EXT-SRV-ATTR:host"] == "able"
    site.admin("DELETE", "/flavors/1/os-extra_specs/trait:HW_CPU_X86_AVX2")
    assert site.boot(availability_zone="east")["OS-EXT-SRV-ATTR:host"] == "host2"
    site.images.add(OTHER, name="odd", properties={"img_hv_type": "other"})
    assert site.boot(imageRef=OTHER)["OS-EXT-SRV-ATTR:host"] == "other"

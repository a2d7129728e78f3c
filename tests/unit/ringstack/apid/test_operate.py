"""The operator API, `/operate/v1`: cluster status and ring changes."""

from __future__ import annotations

import asyncio
import dataclasses
import re
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import yaml

from core.api.route import PUBLIC
from objectd.wire import DeviceStatus
from ring.draft import Draft
from ring.goal import Goal
from ring.new_devices import new_devices, next_name
from ringstack.apid.operate.cluster_state import ClusterState, RebalanceProgress
from ringstack.apid.operate.replication import RebalanceMonitor
from ringstack.apid.operate.ring_report import Moving, disks_of, report
from ringstack.apid.operate.slow_requests import find_request, slowest
from ringstack.apid.operate.ttl_cache import TtlCache
from ringstack.cli.cluster.rebalance import describe
from store.rebalance.measure import PlacementState
from store.record import ObjectName
from store.repair.plan import DeviceSummary
from tests.support.local_cluster import ring_of, wait_for_replies
from tests.support.services.compute_harness import ComputeHarness
from tests.support.services.operate_harness import ACCOUNT, OperateHarness
from tests.support.virtual_time import World, run
from tests.unit.store.repair.replicas import draft, pieces

REFERENCE_PAGE = Path(__file__).parents[4] / "docs" / "reference/operate.md"
ACCESS_MATRIX = Path(__file__).parents[3] / "access" / "operate.yaml"
Work = Callable[[OperateHarness], Awaitable[None]]


def on_cluster(root: Path, work: Work) -> None:
    async def main() -> None:
        async with OperateHarness(root) as harness:
            await work(harness)

    asyncio.run(main())


def test_only_administrators_are_authorized(tmp_path: Path) -> None:
    """Each route is called as a member and anonymously, with the access matrix's bodies."""
    harness = OperateHarness(tmp_path)
    rows = [next(iter(row.items())) for row in yaml.safe_load(ACCESS_MATRIX.read_text())]
    reading = [route for route in harness.app.table.routes if route.method == "GET"]
    rows += [(f"GET {route.path}", None) for route in reading if route.rule != PUBLIC]
    assert len(rows) == len(harness.app.table.routes) - 1

    async def main() -> None:
        for operation, body in rows:
            method, path = operation.split()
            for caller, status in (("member", 403), ("nobody", 401)):
                reply = await harness.call(method, path, body, caller)
                assert reply.status == status, (operation, reply)

    asyncio.run(main())
    harness.cluster.close()


def test_documentation_lists_every_operation(tmp_path: Path) -> None:
    """docs/reference/operate.md must match the routing table."""
    harness = OperateHarness(tmp_path)
    page = REFERENCE_PAGE.read_text()
    served = {
        (
            f"{route.method} {route.path}",
            "none (public)" if route.rule == PUBLIC else f"`{route.rule}`",
        )
        for route in harness.app.table.routes
    }
    assert set(re.findall(r"^\| `([A-Z]+ /[^`]*)` \| ([^|]+) \|", page, re.MULTILINE)) == served
    assert f"{len(served)} operations" in page
    harness.cluster.close()


def test_stopped_device_is_reported_as_missing(tmp_path: Path) -> None:
    """Its copies are marked missing in the partition map, and all data stays reachable."""

    async def work(harness: OperateHarness) -> None:
        ring = (await harness.get("/v1/ring?slices=64"))["ring"]
        assert ([device["state"] for device in ring["devices"]], ring["missing"]) == (
            ["good"] * 4,
            0,
        )
        assert sum(device["partitions"] for device in ring["devices"]) == 3 * 64
        await harness.stop(2)
        harness.service.ring.invalidate()
        ring = (await harness.get("/v1/ring?slices=64"))["ring"]
        stopped = ring["devices"][2]
        assert (stopped["state"], stopped["missing"]) == ("silent", stopped["partitions"])
        places = ring["places"]
        assert {places["copies"][row][column] for row, column in places["missing"]} == {2}
        assert len(places["missing"]) == ring["missing"] == stopped["partitions"]
        assert ring["out_of_reach"] == 0
        few = (await harness.get("/v1/ring?slices=16"))["ring"]["places"]
        assert (few["each"], len(few["copies"][0])) == (4, 16)
        assert (await harness.call("GET", "/v1/ring?slices=0")).status == 400

    on_cluster(tmp_path, work)


def test_health_and_node_listing(tmp_path: Path) -> None:
    """The findings are those of `ringstack doctor` and name the services that are down."""

    async def work(harness: OperateHarness) -> None:
        body = await harness.get("/v1/health")
        good_by_name = {finding["name"]: finding["good"] for finding in body["health"]["findings"]}
        # This harness has no Networking service, which counts as disabled.
        assert good_by_name == {
            "device d0": True,
            "backup": True,
            "data backup": True,
            "recovery key": True,
        }
        assert body["ring"]["space"]["full_in_s"] is None
        nodes = await harness.get("/v1/nodes")
        assert [(node["name"], node["devices"]) for node in nodes["nodes"]] == [("n0", 1)]
        assert (await harness.get("/v1/requests?limit=3"))["requests"] == []

    on_cluster(tmp_path, work)


def test_devices_on_one_disk_share_its_free_space() -> None:
    """Otherwise the free space would be counted once per device."""
    devices = ring_of(["unix:a", "unix:b", "unix:c"]).devices
    devices = tuple(dataclasses.replace(device, node="n") for device in devices)
    status = DeviceStatus(0, "d", 500, 9, 9, 0, 0, 1, writable=True)
    statuses = {
        number: msgspec.structs.replace(status, device=number, file_system=disk, free_bytes=free)
        for number, (disk, free) in enumerate((("1", 500), ("1", 499), ("2", 500)))
    }
    disks = disks_of(devices, statuses)
    assert disks[0] == disks[1] != disks[2]
    assert sum(free for _, free in set(disks.values())) == 1000
    statuses[0] = msgspec.structs.replace(statuses[0], writable=False, free_bytes=0)
    assert {device: free for device, (_, free) in disks_of(devices, statuses).items()} == {
        1: 499,
        2: 500,
    }


def test_failed_disk_is_not_reported_as_full() -> None:
    epoch = ring_of(["unix:a", "unix:b", "unix:c"])
    status = DeviceStatus(0, "d0", 0, 9, 9, 0, 0, 1, writable=False)
    live = ClusterState(epoch, {}, PlacementState((), 0, 0, 0, ()), {}, {0: status})
    device = report(live, Moving())["devices"][0]
    assert (device["state"], device["disk_bytes"], device["missing"] > 0) == ("failed", 0, True)


def test_progress_is_measured_in_bytes() -> None:
    """Half of the replicas are empty, so they are complete before any data has moved."""
    epoch = ring_of(["unix:a", "unix:b", "unix:c"])
    goal = Goal(Draft(epoch.settings, epoch.policies, epoch.devices), 0, 1, 600, 50_000)
    progress = RebalanceProgress(2, False, 50_000, 300, 0, None)
    percents = [progress._replace(left_bytes=n).percent_moved(goal) for n in (60_000, 50_000, 5000)]
    assert percents == [0, 0, 90]
    assert progress.percent_moved(msgspec.structs.replace(goal, planned_bytes=0)) == 50


def test_new_device_continues_the_names_of_its_node() -> None:
    local = new_devices(["a", "b"], node="elm", zone=1, region=1, listen="unix:run")
    assert next_name("elm", "tls:elm:7000", local) == "d2"
    assert next_name("oak", "tls:oak:7000", local) == "oak-d0"
    assert next_name("oak", "unix:oak", local) == "d2"


def test_ring_change_lifecycle(tmp_path: Path) -> None:
    """A change is staged, planned, applied as reviewed, paused and rolled back."""

    async def work(harness: OperateHarness) -> None:
        (harness.root / "d0" / "log").mkdir(exist_ok=True)
        disk = harness.root / "disk"
        request = {"device": {"path": str(disk), "weight": 2}}
        rejected = await harness.call("POST", "/v1/ring/devices", request)
        assert (rejected.status, disk.exists()) == (400, False)
        disk.mkdir()
        created = await harness.call("POST", "/v1/ring/devices", request)
        assert (created.status, created.body["device"]["id"]) == (201, 4)
        plan = (await harness.get("/v1/ring/plan"))["plan"]
        assert plan["staged"] == ["add device 4 (d4)"]
        assert plan["partitions"] > 0
        path = "/v1/ring/devices/d1"
        assert (await harness.call("PATCH", path, {"device": {"weight": 0.5}})).status == 204
        assert (await harness.call("PATCH", path, {"device": {"weight": "x"}})).status == 400
        assert (await harness.call("DELETE", "/v1/ring/devices/unknown")).status == 404
        reviewed = {"staged": plan["staged"]}
        assert (await harness.call("POST", "/v1/ring/apply", reviewed)).status == 409
        reviewed = {"staged": (await harness.get("/v1/ring"))["ring"]["staged"]}
        applied = await harness.call("POST", "/v1/ring/apply", reviewed)
        assert (applied.status, applied.body["plan"]["moving"]) == (202, True)
        goal = harness.service.store.goal()
        assert isinstance(goal, Goal)
        throttled = await harness.call("PUT", "/v1/ring/throttle", {"throttle": {"paused": True}})
        assert throttled.body["throttle"] == {"paused": True, "rate_bytes_s": 0}
        ring = (await harness.get("/v1/ring?slices=64"))["ring"]
        change = ring["change"]
        assert (change["copies"], change["copies_left"]) == (goal.planned_parts,) * 2
        assert (change["paused"], change["percent_moved"]) == (True, 0)
        assert ring["places"]["next"]
        assert sum(device["leaving"] for device in ring["devices"]) == goal.planned_parts
        assert (await harness.call("POST", "/v1/ring/abort")).status == 202
        assert (await harness.get("/v1/ring"))["ring"]["change"]["back"]

    on_cluster(tmp_path, work)


def test_serving_device_cannot_be_replaced(tmp_path: Path) -> None:
    """Its replacement would wait forever for the directory."""

    async def work(harness: OperateHarness) -> None:
        rejected = await harness.call("POST", "/v1/ring/devices/d1/replace", {"accept_loss": True})
        assert (rejected.status, "serves" in str(rejected.body)) == (409, True)
        assert (await harness.get("/v1/ring/plan"))["plan"]["staged"] == []

    on_cluster(tmp_path, work)


def test_ring_change_progress_names_the_unresponsive_device(tmp_path: Path) -> None:
    async def work(harness: OperateHarness) -> None:
        store = harness.service.store
        store.write_goal(Goal(store.draft(), 0, harness.epoch.number, 0, 0))
        progress = await RebalanceMonitor(store, harness.cluster).progress(
            {device_id: DeviceSummary({}, {}) for device_id in (0, 1, 3)}
        )
        assert progress is not None
        assert describe(progress, paused=False).startswith("no response from d2 (")

    on_cluster(tmp_path, work)


def test_why_object_explains_its_placement(tmp_path: Path) -> None:
    """A missing object returns 404, and an incomplete query 400."""

    async def work(harness: OperateHarness) -> None:
        await harness.store.create_container(ACCOUNT, "c", policy=None, change={})
        await harness.store.put_object(ObjectName(ACCOUNT, "c", "a/b"), pieces(bytes(9000)), draft)
        await wait_for_replies(harness.cluster)
        explanation = (await harness.get("/v1/why/object?container=c&name=a%2Fb"))["object"]
        assert (explanation["size"], len(explanation["blobs"])) == (9000, 1)
        assert [replica["state"] for replica in explanation["blobs"][0]["copies"]] == ["good"] * 3
        for query, status in (("container=d&name=a", 404), ("container=c", 400)):
            assert (await harness.call("GET", f"/v1/why/object?{query}")).status == status

    on_cluster(tmp_path, work)


def test_why_server_explains_its_scheduling(tmp_path: Path) -> None:
    """The operator API queries the compute service with its own service identity."""
    compute = ComputeHarness(tmp_path)
    server = compute.begin()
    harness = OperateHarness(tmp_path, compute.app)
    explanation = compute.run(harness.get(f"/v1/why/server/{server}"))["server"]
    assert explanation["server_id"] == server
    assert compute.run(harness.call("GET", "/v1/why/server/none")).status == 404
    harness.cluster.close()
    compute.close()


def test_slowest_requests_are_listed_first(tmp_path: Path) -> None:
    """Other log lines and truncated lines are skipped."""
    lines = ['"GET","/cut",200,9,"p"]', '{"level": "info"}']
    lines += [f'["{n}","req-{n}","GET","/{n}",200,{n * 7 % 10},"p"]' for n in range(10)]
    (tmp_path / "proxy-0.log").write_text("\n".join(lines))
    assert [entry["took_us"] for entry in slowest(tmp_path, 3)] == [9, 8, 7]
    assert slowest(tmp_path, 1)[0]["daemon"] == "proxy-0"


def test_request_trace_lists_the_calls_it_waited_for(tmp_path: Path) -> None:
    """Operation numbers become names, and truncated or unrelated traces are skipped."""
    calls = '["2","objectd-1",1,50,700],["GET /v1/a","swift",-1,60,-1]'
    lines = [
        '["5","tx-a","PUT","/a",200,900,"p"]',
        f'{{"trace":"tx-a","calls":[{calls}]}}',
        '{"trace":"tx-b","calls":[]}',
        '{"why":"tx-a","said":["denied: no grant"]}',
        '{"trace":"tx-a","calls":[["2',
    ]
    (tmp_path / "proxy-0.log").write_text("\n".join(lines))
    trace = find_request(tmp_path, "tx-a")
    assert trace is not None
    assert (trace["daemon"], trace["took_us"]) == ("proxy-0", 900)
    assert trace["said"] == ["denied: no grant"]
    assert [tuple(call.values()) for call in trace["calls"]] == [
        ("write register", "objectd-1", 1, 50, 700, False),
        ("GET /v1/a", "swift", None, 60, None, False),
    ]
    assert find_request(tmp_path, "tx-b") is None


def test_concurrent_callers_share_one_cache_refresh() -> None:
    """After invalidation a caller gets a new refresh; a hung refresh serves the old value."""
    refreshes: list[asyncio.Future[int]] = []

    async def refresh() -> int:
        refreshes.append(asyncio.get_running_loop().create_future())
        return await refreshes[-1]

    async def main(world: World) -> None:
        cache = TtlCache(refresh, 5)
        early = [asyncio.create_task(cache.get()) for _ in range(5)]
        await asyncio.sleep(0.1)
        cache.invalidate()
        late = asyncio.create_task(cache.get())
        await asyncio.sleep(0.1)
        refreshes[0].set_result(1)
        refreshes[1].set_result(2)
        assert (await asyncio.gather(*early), await late) == ([1] * 5, 2)
        assert (await cache.get(), len(refreshes)) == (2, 2)
        await asyncio.sleep(6)
        assert await cache.get() == 2  # The third refresh is still hanging.
        refreshes[2].set_result(3)
        await asyncio.sleep(0.1)
        assert (await cache.get(), len(refreshes)) == (3, 3)

    run(main)


def test_long_numbers_do_not_bypass_range_checks(tmp_path: Path) -> None:
    async def work(harness: OperateHarness) -> None:
        for path in ("/v1/requests?limit=", "/v1/ring?slices="):
            for value in ("000000001" + "9999", "000000001" + "9" * 4400):
                assert (await harness.call("GET", path + value)).status == 400

    on_cluster(tmp_path, work)

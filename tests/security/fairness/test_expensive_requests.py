"""Expensive requests must not block others, as all APIs share a thread and writer.

Cost is measured in event loop iterations and SQL statements, which are the same on every machine.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from authd import revocations
from authd.credential import credentials, trusts
from authd.tables.revocation import revocation
from computed import purge
from computed.api.regex_filter import Pattern
from computed.db import servers
from core.api.fault import Fault
from core.auth.revocation import AUDIT, USER
from core.fair_lock import REQUESTER, FairLock
from core.json_types import JsonObject
from core.sql import rows
from imaged import limits
from imaged.db.images import TABLE
from tests.support.databases import recorded_statements
from tests.support.plugins.cost_limit import CostLimit
from tests.support.services.compute_harness import PROJECTS, ComputeHarness
from tests.support.services.identity_harness import DEMO_PASSWORD, IdentityHarness
from tests.support.services.image_harness import ImageHarness
from tests.support.services.network_harness import NetworkHarness

WORST_CASE_PATTERN = "a?" * 120 + "b"
LONG_NAME = "a" * 250


@pytest.fixture
def compute(tmp_path: Path) -> Iterator[ComputeHarness]:
    harness = ComputeHarness(tmp_path)
    yield harness
    harness.close()


@pytest.fixture
def network(tmp_path: Path) -> Iterator[NetworkHarness]:
    harness = NetworkHarness(tmp_path)
    yield harness
    harness.close()


@pytest.fixture
def identity(tmp_path: Path) -> Iterator[IdentityHarness]:
    harness = IdentityHarness(tmp_path)
    yield harness
    harness.close()


@pytest.fixture
def images(tmp_path: Path) -> Iterator[ImageHarness]:
    harness = ImageHarness(tmp_path)
    yield harness
    harness.close()


def count_loop_turns(harness: ComputeHarness | NetworkHarness, path: str) -> int:
    """Count the event loop turns that another task gets during a list request."""
    count = 0

    async def wait_for_turns() -> None:
        nonlocal count
        while True:
            await asyncio.sleep(0)
            count += 1

    assert harness.call("GET", path).status == 200  # Warm up the database connections.
    other = harness.loop.create_task(wait_for_turns())
    reply = harness.call("GET", path)
    other.cancel()
    assert reply.status == 200, reply
    return count


def count_statements(
    harness: ComputeHarness | NetworkHarness, method: str, path: str, body: Any
) -> int:
    """Count the SQL statements that a request executes."""
    with recorded_statements() as statements:
        reply = harness.call(method, path, body)
    assert reply.status in {200, 201}, reply
    return len(statements)


def insert_copies(
    harness: ComputeHarness, row: JsonObject, count: int, **columns: Any
) -> list[str]:
    """Insert copies of a server row and return their IDs."""
    new_rows = [
        {**row, **columns, "id": harness.service.new_id(), "number": row["number"] + 1 + n}
        for n in range(count)
    ]

    async def work() -> None:
        async with harness.database.write() as db:
            await rows.insert_all(db, servers.TABLE, new_rows)

    harness.run(work())
    return [new_row["id"] for new_row in new_rows]


def first_server_row(harness: ComputeHarness) -> JsonObject:
    """Return the first server row."""

    async def work() -> JsonObject:
        async with harness.database.read() as db:
            return (await rows.fetch_all(db, sa.select(servers.TABLE)))[0]

    server_row: JsonObject = harness.run(work())
    return server_row


def test_worst_case_name_pattern_has_bounded_cost(cost: CostLimit) -> None:
    """500 worst-case matches take under a second; a pattern that expands is rejected."""
    pattern = Pattern(WORST_CASE_PATTERN)
    with cost.at_most(calls=50_000, cpu_s=1.0):
        assert not any(pattern.search(LONG_NAME) for _ in range(500))
    with pytest.raises(Fault, match="too complex"):
        Pattern("[ab]*a[ab]{900}c")
    Pattern(r"\d" * 60 + "[a-f]" * 20)


def test_search_through_many_servers_yields_to_other_tasks(compute: ComputeHarness) -> None:
    """Filtered and detailed listings both yield after every few servers."""
    compute.boot(name="one")
    row = first_server_row(compute)
    deleted = {"name": LONG_NAME, "deleted_us": row["created_us"], "vm_state": "deleted"}
    insert_copies(compute, row, 600, **deleted)
    since = "changes-since=2001-01-01T00:00:00Z"
    assert count_loop_turns(compute, f"/servers?{since}&name={WORST_CASE_PATTERN}") >= 600 // 50
    assert count_loop_turns(compute, f"/servers/detail?{since}") >= 600 // 50


def test_ip_filter_does_not_scan_other_projects(compute: ComputeHarness) -> None:
    """`?ip=` reads only the caller's servers, regardless of how many others exist."""
    own_server_id = compute.boot(name="one")["id"]
    row = first_server_row(compute)
    others = insert_copies(compute, row, 2000, project_id=PROJECTS["other"])

    async def plug() -> None:
        async with compute.database.write() as db:
            (nic,) = await rows.fetch_all(db, sa.select(servers.NICS))
            nic_rows = [
                {**nic, "id": compute.service.new_id(), "server_id": server_id}
                for server_id in others
            ]
            await rows.insert_all(db, servers.NICS, nic_rows)

    compute.run(plug())
    assert count_loop_turns(compute, "/servers?ip=10.0") < 2000 // 50
    (server,) = compute.call("GET", "/servers?ip=10.0").body["servers"]
    assert server["id"] == own_server_id
    all_tenants = compute.admin("GET", "/servers?all_tenants=1&ip=10.0&limit=1000")
    assert len(all_tenants.body["servers"]) == 1000


def test_limits_do_not_read_deleted_servers(compute: ComputeHarness) -> None:
    """Thousands of deleted rows are kept, and every console page requests the limits."""
    with recorded_statements() as statements:
        assert compute.call("GET", "/limits").status == 200
    queries = [(sql, values) for sql, values in statements if "FROM compute_server " in sql]

    async def plans() -> list[str]:
        async with compute.database.read() as db:
            return [
                str((await db.exec_driver_sql(f"EXPLAIN QUERY PLAN {sql}", bound_values)).all())
                for sql, bound_values in queries
            ]

    query_plans = compute.run(plans())
    assert query_plans
    assert all("project_id=? AND deleted_us=?" in plan for plan in query_plans), query_plans


def test_deleted_server_rows_are_purged(compute: ComputeHarness) -> None:
    """Each project keeps only its last few thousand, and none for more than a month."""
    compute.boot(name="one")
    row = first_server_row(compute)
    now_us = compute.service.now_us()
    deletion_times = [now_us - n for n in range(3)] + [now_us - purge.RETENTION_US - 1]
    for number, (project, deleted_us) in enumerate(product(("demo", "other"), deletion_times)):
        columns = {"project_id": PROJECTS[project], "deleted_us": deleted_us}
        insert_copies(compute, {**row, "number": 100 + number}, 1, **columns)

    async def tidy(max_kept: int) -> int:
        async with compute.database.write() as db:
            await purge.purge_expired(db, now_us, max_kept)
            return await rows.count(db, servers.TABLE)

    assert compute.run(tidy(purge.RETAINED_MAX)) == 1 + 2 * 3
    assert compute.run(tidy(2)) == 1 + 2 * 2


def test_bulk_port_create_needs_no_extra_statements(
    network: NetworkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All writers wait for the transaction, so it must batch its reads and writes."""
    # Two equal random MACs cost one more statement, which would happen in 1 of 370 runs.
    monkeypatch.setattr(network.env, "random_bytes", random.Random(1).randbytes)
    net, _ = network.network("10.0.0.0/16")
    network.create("port", network_id=net["id"])
    baseline = count_statements(network, "POST", "/ports", {"ports": [{"network_id": net["id"]}]})
    many = {"ports": [{"network_id": net["id"], "name": f"p{n}"} for n in range(300)]}
    assert count_statements(network, "POST", "/ports", many) <= baseline
    port_list = network.list("port")
    addresses = {port["fixed_ips"][0]["ip_address"] for port in port_list}
    assert (
        len(addresses) == len({port["mac_address"] for port in port_list}) == len(port_list) == 302
    )


def test_other_bulk_creates_need_few_statements(network: NetworkHarness) -> None:
    """This covers rules, networks, subnets, and a SLAAC subnet that updates all ports."""
    net, _ = network.network("10.0.0.0/16")
    group = network.create("security_group", name="g")
    rule = {"security_group_id": group["id"], "direction": "ingress", "protocol": "tcp"}
    rules = [{**rule, "port_range_min": n, "port_range_max": n} for n in range(1, 90)]
    baseline = count_statements(
        network, "POST", "/security-group-rules", {"security_group_rule": rule}
    )
    bulk_body = {"security_group_rules": rules}
    assert count_statements(network, "POST", "/security-group-rules", bulk_body) <= baseline
    baseline = count_statements(network, "POST", "/networks", {"network": {}})
    assert count_statements(network, "POST", "/networks", {"networks": [{}] * 90}) <= baseline
    subnets = [
        {"network_id": net["id"], "ip_version": 4, "cidr": f"10.{n}.0.0/24"} for n in range(1, 90)
    ]
    baseline = count_statements(network, "POST", "/subnets", {"subnet": subnets.pop()})
    assert count_statements(
        network, "POST", "/subnets", {"subnets": subnets}
    ) <= baseline + 3 * len(subnets)
    slaac = {"ip_version": 6, "ipv6_address_mode": "slaac", "ipv6_ra_mode": "slaac"}
    subnet = {"subnet": {"network_id": net["id"], "cidr": "2001:db8::/64", **slaac}}
    network.call("POST", "/ports", {"ports": [{"network_id": net["id"]}] * 300})
    assert count_statements(network, "POST", "/subnets", subnet) <= baseline + 3
    assert all(len(port["fixed_ips"]) == 2 for port in network.list("port"))


def test_bulk_create_is_atomic(network: NetworkHarness) -> None:
    """A bad item, a duplicate address or MAC, or an exceeded limit creates nothing."""
    net, _ = network.network("10.0.0.0/24")
    good = {"network_id": net["id"]}
    fixed_address = {**good, "fixed_ips": [{"ip_address": "10.0.0.9"}]}
    fixed_mac = {**good, "mac_address": "fa:16:3e:00:00:01"}
    for bad, status in (
        ([good, {**good, "device_owner": "network:dhcp"}], 409),
        ([fixed_address, good, fixed_address], 409),
        ([fixed_mac, good, fixed_mac], 409),
        ([good, {**good, "security_groups": ["99999999-0000-4000-8000-000000000001"]}], 404),
        ([good, {"network_id": "99999999-0000-4000-8000-000000000001"}], 404),
        ([good] * 255, 409),
        ([good] * 500 + [good], 400),
    ):
        assert network.call("POST", "/ports", {"ports": bad}).status == status
        assert network.list("port") == []
    # An automatically chosen address may collide with one that a later item requests.
    reply = network.call(
        "POST", "/ports", {"ports": [good, {**good, "fixed_ips": [{"ip_address": "10.0.0.2"}]}]}
    )
    assert reply.status in {201, 409}


def test_long_network_listing_yields_to_other_tasks(network: NetworkHarness) -> None:
    """This includes resources that have no quota."""
    network.create("subnetpool", name="p", prefixes=["10.0.0.0/8"])

    async def fill() -> None:
        from networkd.tables import network as tables

        async with network.database.write() as db:
            (row,) = await rows.fetch_all(db, sa.select(tables.subnetpool))
            new_rows = [{**row, "id": network.service.new_id()} for _ in range(2000)]
            await rows.insert_all(db, tables.subnetpool, new_rows)

    network.run(fill())
    assert count_loop_turns(network, "/subnetpools?name=p") >= 2000 // 200
    repeated = "&".join(["sort_key=name"] * 90)
    assert len(network.list("subnetpool", repeated)) == 2001


def test_large_prefix_lists_are_cheap_and_bounded(network: NetworkHarness, cost: CostLimit) -> None:
    """Updating 1,000 prefixes is not quadratic, and more prefixes are rejected."""
    prefixes = [f"10.{n // 250}.{n % 250}.0/25" for n in range(1000)]
    pool = network.create("subnetpool", name="p", prefixes=prefixes, default_prefixlen=26)
    group = network.create("address_group", name="g", addresses=prefixes)
    with cost.at_most(calls=9_000_000, cpu_s=2.0):
        assert network.update("subnetpool", pool["id"], prefixes=prefixes).status == 200
        removed = {"prefixes": [f"10.{n // 250}.{n % 250}.8/32" for n in range(1000)]}
        path = f"/subnetpools/{pool['id']}"
        assert (
            network.call("PUT", f"{path}/remove_prefixes", removed).status == 400
        )  # The removal would split the pool into too many prefixes.
    more = {"prefixes": ["192.168.0.0/24"]}
    assert network.call("PUT", f"{path}/add_prefixes", more).status == 400
    added = {"addresses": ["192.168.0.0/24"]}
    path = f"/address-groups/{group['id']}/add_addresses"
    assert network.call("PUT", path, added).status == 400


def test_other_users_credentials_are_not_decrypted(identity: IdentityHarness) -> None:
    """A listing decrypts only visible credentials, and each user's count is limited."""
    user_id = identity.demo(
        "GET", "/v3/auth/tokens", headers={"x-subject-token": identity.token("demo")}
    ).body["token"]["user"]["id"]
    other_user_id = identity.create("user", name="stranger", password="p" * 8)["id"]
    body = {"credential": {"type": "cert", "blob": "mine", "user_id": user_id}}
    assert identity.demo("POST", "/v3/credentials", body).status == 201

    async def fill(owner: str, count: int) -> None:
        async with identity.database.write() as db:
            (row,) = await rows.filter_by(db, credentials.TABLE, user_id=user_id, type="cert")
            sealed = {**row, "user_id": owner, "encrypted_blob": b"nobody can open this"}
            new_rows = [{**sealed, "id": f"{owner[:8]}{n}"} for n in range(count)]
            await rows.insert_all(db, credentials.TABLE, new_rows)

    identity.run(fill(other_user_id, credentials.PER_USER_MAX))
    listed = identity.demo("GET", "/v3/credentials?type=cert").body["credentials"]
    assert [entry["blob"] for entry in listed] == ["mine"]
    body["credential"]["user_id"] = other_user_id
    reply = identity.admin("POST", "/v3/credentials", body)
    assert reply.status == 403
    assert "maximum" in reply.body["error"]["message"]


def get_user_id(identity: IdentityHarness, token: str) -> str:
    """Return the ID of a token's user."""
    response = identity.call(
        "GET", "/v3/auth/tokens", token=token, headers={"X-Subject-Token": token}
    )
    user_id: str = response.body["token"]["user"]["id"]
    return user_id


def test_too_many_revocations_revoke_all_tokens_of_user(identity: IdentityHarness) -> None:
    """Every daemon keeps each revocation for a day, and creating one is almost free."""
    token = identity.token("demo")
    user_id = get_user_id(identity, token)
    scope = {"project": {"name": "demo", "domain": {"id": "default"}}}
    first, other = (
        identity.login("demo", DEMO_PASSWORD, scope).headers["x-subject-token"] for _ in range(2)
    )

    async def fill() -> None:
        async with identity.database.write() as db:
            ended = {"kind": AUDIT, "until_us": 1, "parent": f"{USER}/{user_id}"}
            new_rows = [
                {**ended, "key": f"token {n}"} for n in range(revocations.PER_PARENT_MAX - 1)
            ]
            await rows.insert_all(db, revocation, new_rows)

    def end(subject: str) -> int:
        headers = {"X-Subject-Token": subject}
        return identity.call("DELETE", "/v3/auth/tokens", token=token, headers=headers).status

    assert end(first) == 204
    assert identity.call("GET", "/v3/auth/projects", token=other).status == 200
    identity.run(fill())
    count_before = len(identity.authority.revoked)
    assert end(other) == 204
    assert identity.call("GET", "/v3/auth/projects", token=token).status == 401
    assert identity.admin("GET", "/v3/auth/projects").status == 200
    assert len(identity.authority.revoked) <= count_before + 1


def test_number_of_trusts_per_user_is_limited(identity: IdentityHarness) -> None:
    """Deleting a trustee deletes all its trusts in one transaction.

    Trustees do not consent to trusts, so the number is limited. Expired trusts do not count.
    """
    token = identity.token("demo")
    user_id = get_user_id(identity, token)
    victim = identity.create("user", name="victim", password="p" * 8)["id"]
    trust = {"trustor_user_id": user_id, "trustee_user_id": victim, "impersonation": False}

    def lend() -> int:
        return identity.call("POST", "/v3/OS-TRUST/trusts", {"trust": trust}, token=token).status

    async def fill(expires_us: int | None) -> None:
        async with identity.database.write() as db:
            (row,) = await rows.filter_by(db, trusts.TABLE, trustor_user_id=user_id)
            new_rows = [
                {**row, "id": f"{expires_us}{n}", "expires_us": expires_us}
                for n in range(trusts.PER_USER_MAX)
            ]
            await rows.insert_all(db, trusts.TABLE, new_rows)

    assert lend() == 201
    identity.run(fill(1))
    assert lend() == 201

    async def end_one() -> None:
        async with identity.database.write() as db:
            (_, row) = await rows.filter_by(db, trusts.TABLE, trustor_user_id=user_id)
            await trusts.delete(db, row["id"], identity.authority.now_us())

    identity.run(end_one())
    identity.run(fill(None))
    assert lend() == 403


def test_many_access_rules_need_no_extra_statements(identity: IdentityHarness) -> None:
    """A credential with 1,000 rules used to block all writers.

    Rules persist, so their number per user is limited.
    """
    token = identity.token("demo")
    response = identity.call(
        "GET", "/v3/auth/tokens", token=token, headers={"X-Subject-Token": token}
    )
    path = f"/v3/users/{response.body['token']['user']['id']}/application_credentials"

    def statements(count: int, status: int = 201) -> int:
        rules = [{"path": f"/{count}/{n}", "method": "GET", "service": "x"} for n in range(count)]
        attributes = {"name": f"with {count}", "access_rules": rules}
        with recorded_statements() as executed:
            reply = identity.call("POST", path, {"application_credential": attributes}, token=token)
        assert reply.status == status, reply
        assert status != 201 or len(reply.body["application_credential"]["access_rules"]) == count
        return len(executed)

    few = statements(2)
    assert statements(900) == few
    for count in range(901, 905):
        statements(count)
    statements(905, 403)


def test_images_are_listed_in_small_batches(images: ImageHarness) -> None:
    """Property size is limited per image, and a listing yields between reads."""
    created = images.image(p="x" * 65_000)
    for name in ("q", "r"):
        change = {"op": "add", "path": f"/{name}", "value": "x" * 65_000}
        status = images.patch(created["id"], change).status
    assert status == 413

    async def fill() -> None:
        async with images.database.write() as db:
            (row,) = await rows.fetch_all(db, sa.select(TABLE))
            copies = [{**row, "id": f"{n:08}-0000-4000-8000-000000000000"} for n in range(500)]
            for start in range(0, 500, 50):
                await rows.insert_all(db, TABLE, copies[start : start + 50])

    images.run(fill())
    listed_ids: list[str] = []
    path = "/v2/images?limit=200&sort=name,id:asc"
    while path:
        body = images.call("GET", path).body
        listed_ids += [image["id"] for image in body["images"]]
        path = body.get("next", "")
    assert listed_ids == sorted(listed_ids)
    assert len(listed_ids) == 501


def test_number_of_images_per_project_is_limited(images: ImageHarness) -> None:
    """The limit applies by default, because each image can use 100 kB of the database."""
    images.image()

    async def fill() -> None:
        async with images.database.write() as db:
            (row,) = await rows.fetch_all(db, sa.select(TABLE))
            copies = [
                {**row, "id": f"{n:08}-0000-4000-8000-000000000000"}
                for n in range(limits.IMAGES_PER_PROJECT_MAX - 1)
            ]
            await rows.insert_all(db, TABLE, copies)

    images.run(fill())
    assert images.call("POST", "/v2/images", {"name": "more"}).status == 413


def test_write_lock_is_shared_fairly_between_projects() -> None:
    """Another project waits for one write of a flood, even with cancellations."""

    async def work() -> list[str]:
        lock, order = FairLock(), list[str]()

        async def change(project: str) -> None:
            REQUESTER.set(project)
            async with lock:
                order.append(project)
                await asyncio.sleep(0)

        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            flood = [group.create_task(change("crowd")) for _ in range(100)]
            await asyncio.sleep(0)
            group.create_task(change("customer"))
            for task in flood[1:50:7]:
                task.cancel()
            await asyncio.sleep(0)
            group.create_task(change("another"))
        await change("last")
        assert len(order) == 100 - 7 + 3
        return order

    order = asyncio.run(work())
    assert order.index("customer") < 5
    assert order.index("another") < 7
    assert order[-1] == "last"

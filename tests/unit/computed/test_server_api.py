"""Tests that drive `ServerAPI` as another service would, without any Compute API request."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import computed
from computed.db import servers
from computed.server_api import Server, ServerAPI
from computed.server_request import BlockDevice, NetworkRequest, ServerRequest
from computed.tables import provider
from core.api.context import RequestContext
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.errors import Conflict, Forbidden, NotFound, OverQuota, Refused
from core.sql.database import Connection
from tests.support.services.compute_harness import IMAGE, NETWORK, PROJECTS, ComputeHarness


class Client:
    """A service with its own policy that calls `ServerAPI` for a user."""

    def __init__(
        self, harness: ComputeHarness, project: str = "demo", role: str = "member"
    ) -> None:
        self.harness, self.api = harness, ServerAPI(harness.service)
        identity = Identity(user_id="u" * 32, project_id=PROJECTS[project], roles=(role, "reader"))
        policy = Policy((), harness.directory / "caller.yaml")
        self.context = RequestContext(policy, identity, rule="caller:create")

    def call(self, method: Callable[..., Awaitable[Any]], *args: Any, **options: Any) -> Any:
        """Call a method in its own transaction, then run the resulting jobs."""
        result = self.harness.volumes.transact(
            lambda db: method(db, self.context, *args, **options)
        )
        self.harness.run_until_idle()
        return result

    def create(self, **fields: Any) -> list[Server]:
        request = ServerRequest(**{"name": "db", "flavor_id": "1", "image_id": IMAGE, **fields})
        return self.call(self.api.create, request)

    def get(self, server_id: str) -> Server:
        return self.call(self.api.get, server_id)

    def status_after(self, method: Any, server_id: str, *args: Any, **options: Any) -> str:
        self.call(method, server_id, *args, **options)
        return self.get(server_id).status


def assert_raises_exactly(error_type: type[Refused], text: str, act: Callable[[], object]) -> None:
    with pytest.raises(error_type, match=text) as raised:
        act()
    assert type(raised.value) is error_type


def test_server_lifecycle(harness: ComputeHarness) -> None:
    client = Client(harness)
    api = client.api
    [created] = client.create(networks=[NetworkRequest(NETWORK)], metadata={"role": "primary"})
    assert created.status == "BUILD"
    server = client.get(created.id)
    assert (server.status, server.metadata) == ("ACTIVE", {"role": "primary"})
    assert server.port_ids == list(harness.networks.ports)
    assert client.status_after(api.stop, server.id) == "SHUTOFF"
    assert client.status_after(api.start, server.id) == "ACTIVE"
    assert client.status_after(api.reboot, server.id, hard=True) == "ACTIVE"
    assert client.status_after(api.resize, server.id, "2") == "VERIFY_RESIZE"
    assert client.status_after(api.confirm_resize, server.id) == "ACTIVE"
    assert client.get(server.id).flavor_id == "2"
    volume = harness.volumes.add()
    assert client.call(api.attach_volume, server.id, volume.id) == "vdb"
    assert client.get(server.id).volumes == {"vdb": volume.id}
    client.call(api.detach_volume, server.id, volume.id)
    assert client.get(server.id).volumes == {}
    client.call(api.delete, server.id)
    assert client.call(api.list) == []
    assert not client.context.allowed, "compute's checks must not count as the caller's own"


def test_create_several_volume_backed_servers(sqlite_harness: ComputeHarness) -> None:
    client = Client(sqlite_harness)
    root = BlockDevice("image", IMAGE, boot_index=0, size=1)
    first, second = client.create(image_id="", block_devices=[root], networks=[], min_count=2)
    listed = client.call(client.api.list)
    assert [(server.name, server.status, list(server.volumes)) for server in listed] == [
        ("db-1", "ACTIVE", ["vda"]),
        ("db-2", "ACTIVE", ["vda"]),
    ]
    assert first.reservation_id == second.reservation_id
    assert client.call(client.api.list, [second.id]) == listed[1:]


def test_errors_are_domain_errors(sqlite_harness: ComputeHarness) -> None:
    owner, reader, stranger = (
        Client(sqlite_harness),
        Client(sqlite_harness, role="reader"),
        Client(sqlite_harness, "other"),
    )
    api, [server] = owner.api, owner.create()
    assert_raises_exactly(Refused, "Flavor 9", lambda: owner.create(flavor_id="9"))
    assert_raises_exactly(Refused, "min_count", lambda: owner.create(min_count=0))
    assert_raises_exactly(OverQuota, "instances", lambda: owner.create(min_count=10))
    assert_raises_exactly(Forbidden, "servers:create", reader.create)
    assert_raises_exactly(Forbidden, "requested_destination", lambda: owner.create(host="host1"))
    assert_raises_exactly(Forbidden, "servers:stop", lambda: reader.call(api.stop, server.id))
    assert_raises_exactly(NotFound, server.id, lambda: stranger.call(api.delete, server.id))
    assert_raises_exactly(Conflict, "vm_state active", lambda: owner.call(api.start, server.id))
    assert stranger.call(api.list, [server.id]) == []
    sqlite_harness.volumes.transact(
        lambda db: servers.update(db, sqlite_harness.service, server.id, locked=True)
    )
    assert_raises_exactly(Conflict, "is locked", lambda: owner.call(api.delete, server.id))


def test_values_that_the_compute_api_rejects_are_refused(sqlite_harness: ComputeHarness) -> None:
    client = Client(sqlite_harness)
    cases: list[tuple[str, dict[str, Any]]] = [
        ("name", {"name": ""}),
        ("name", {"name": "x" * 256}),
        ("name", {"name": " db"}),
        ("metadata", {"metadata": {"a/b": "x"}}),
        ("metadata", {"metadata": {"role": "x" * 256}}),
        ("NUL", {"metadata": {"role": "\0"}}),
        ("tags", {"tags": ("a,b",)}),
        ("tags", {"tags": ("a", "a")}),
        ("user_data", {"user_data": "#cloud-config"}),
        ("user_data", {"user_data": "A" * 65536}),
        ("hostname", {"hostname": "a_b"}),
        ("shelved_image", {"hints": {"shelved_image": IMAGE}}),
        ("description", {"description": "x" * 256}),
        ("personality", {"files": {"/etc/motd": "not Base64"}}),
        ("tag", {"networks": [NetworkRequest(NETWORK, tag="x" * 61)]}),
        ("tag", {"block_devices": [BlockDevice("blank", size=1, tag="x" * 61)]}),
    ]
    for text, fields in cases:
        assert_raises_exactly(Refused, text, partial(client.create, **fields))
    assert client.call(client.api.list) == []
    [server] = client.create(name="x" * 255, tags=("x" * 60,), user_data="A" * 65532)
    attach = partial(
        client.call, client.api.attach_volume, server.id, sqlite_harness.volumes.add().id
    )
    assert_raises_exactly(Refused, "tag", partial(attach, tag="x" * 61))


def test_rollback_leaves_nothing(harness: ComputeHarness) -> None:
    client = Client(harness)

    async def create_and_fail(db: Connection) -> None:
        [server] = await client.api.create(db, client.context, ServerRequest("db", "1", IMAGE))
        assert server.port_ids
        raise Refused("CallerFailed")

    harness.service.woken.clear()
    with pytest.raises(Refused, match="CallerFailed"):
        harness.volumes.transact(create_and_fail)
    tables = (servers.TABLE, servers.DISKS, servers.NICS, servers.ACTIONS, servers.JOBS.table)
    for table in (*tables, provider.allocation):
        assert harness.volumes.rows(table) == [], table.name
    assert not harness.networks.ports
    assert not harness.volumes.all_volumes
    assert not harness.service.woken.is_set()


def test_domain_code_does_not_read_the_microversion() -> None:
    """`RequestContext` has this attribute, so the import contract cannot detect its use."""
    root = Path(computed.__file__).parent
    packages = ("create", "db", "jobs", "scheduler", "guest")
    paths = [root / "server_api.py", *(p for name in packages for p in root.glob(f"{name}/*.py"))]
    assert [path for path in paths if re.search(r"\.microversion\b", path.read_text())] == []

"""The managed database cluster without its programs: verdicts, certificates, steps and files."""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
from pathlib import Path
from unittest.mock import AsyncMock, Mock
from urllib.parse import parse_qs, urlsplit

import msgspec
import pytest
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from sqlalchemy.engine import make_url

from core.errors import Conflict, Forbidden, Refused
from core.installation import Installation
from core.real import RealEnv
from core.rpc.membership import Member
from core.rpc.mtls import Trust
from ringstack.noded import wire
from ringstack.noded.database_cluster import (
    certificates,
    configuration,
    packages,
    programs,
    record,
    seat_files,
    steps,
)
from ringstack.noded.database_cluster.api_pause import pause_apis
from ringstack.noded.database_cluster.layout import (
    CLIENT,
    MEMBER,
    Cluster,
    Record,
    Seat,
    common_name,
)
from ringstack.noded.database_cluster.messages import Configure, CreateKeys, StepRequest, Vacate
from ringstack.noded.database_cluster.server import DatabaseServer
from ringstack.noded.database_cluster.verdict import PRIMARY, STANDBY, ControllerHealth, assess
from ringstack.supervisor.main import control_plane_specs
from tests.unit.ringstack.noded.cluster import add_node, create_primary

SEAT = Seat("0123456789abcdef", is_founder=True)
MEMBERS = [Member(name, f"tls:10.0.0.{n}:7100", n, 1) for n, name in enumerate("abc", 1)]


def reports(down: tuple[str, ...] = ()) -> list[ControllerHealth]:
    standbys = {name: "quorum" for name in "bc" if name not in down}
    return [
        ControllerHealth(name, is_reachable=False)
        if name in down
        else ControllerHealth(
            name,
            has_etcd_quorum=True,
            etcd_members=("a", "b", "c"),
            role=PRIMARY if name == "a" else STANDBY,
            standbys=standbys if name == "a" else {},
        )
        for name in "abc"
    ]


@pytest.mark.parametrize("count", range(4))
def test_verdict_for_every_set_of_failed_controllers(count: int) -> None:
    for down in itertools.combinations("abc", count):
        health = assess(reports(down))
        expected = "unavailable" if "a" in down or count > 1 else ("healthy", "degraded")[count]
        assert health.verdict == expected
        assert not any(map(health.is_working, down))


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"wal_bytes": 1 << 30}, "1024 MiB behind"),
        ({"standbys": {"b": "quorum", "c": "async"}}, "c is not a synchronous standby"),
        ({"standbys": {"b": "quorum"}}, "ha replace c c"),
        ({"etcd_members": ("a", "b")}, "the members of etcd are a, b, not a, b, c"),
        ({"has_etcd_quorum": False}, "etcd on node a"),
    ],
)
def test_one_fault_degrades_the_cluster(change: dict, problem: str) -> None:
    first, *others = reports()
    health = assess([msgspec.structs.replace(first, **change), *others])
    assert health.verdict == "degraded"
    assert problem in health.problems[0]


def test_only_an_unestablished_founder_may_create_a_database() -> None:
    for is_founder, is_established in itertools.product([False, True], repeat=2):
        local_member = configuration.Site(
            MEMBERS[0], "10.0.0.1", "/d", Seat("x", is_founder, is_established)
        )
        settings = configuration.patroni_settings(local_member, "/bin", [])
        assert ("bootstrap" in settings) == (is_founder and not is_established)
        assert all(line.endswith(" cert map=nodes") for line in settings["postgresql"]["pg_hba"])
        arguments = configuration.etcd_arguments(local_member, MEMBERS)
        assert ("--initial-cluster-state=new" in arguments) == is_founder
        assert "--listen-client-urls=https://127.0.0.1:7221" in arguments


def test_wal_for_an_absent_standby_does_not_depend_on_its_slot() -> None:
    local_member = configuration.Site(MEMBERS[0], "10.0.0.1", "/d", SEAT)
    shared = configuration.patroni_settings(local_member, "/bin", [])["bootstrap"]["dcs"]
    parameters = shared["postgresql"]["parameters"]
    assert parameters["wal_keep_size"] == parameters["max_slot_wal_keep_size"]


def test_certificate_names_fit_and_differ() -> None:
    names = {common_name(kind, "n" * 63 + last) for kind in (MEMBER, CLIENT) for last in "ab"}
    assert len(names) == 4
    assert max(len(f"/CN={name}") for name in names) <= 63  # The limit of `pg_stat_ssl`.


@pytest.fixture
def alpha(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Installation:
    account = seat_files.Account(os.getuid(), os.getgid())
    monkeypatch.setattr(seat_files, "FALLBACK", tmp_path / "fallback")
    monkeypatch.setattr(seat_files, "daemon_account", lambda _: account)
    installation = create_primary(tmp_path / "alpha")
    authorities = {
        kind: certificates.create_authority(installation, kind, "id") for kind in (MEMBER, CLIENT)
    }
    record.write_record(installation, Record(Cluster("id", ("alpha",), 15, authorities)))
    return installation


def cluster_of(installation: Installation) -> Cluster:
    return record.read_record(installation).cluster


def call(installation: Installation, operation: int, peer: str, request: object) -> object:
    trust = Trust(installation.identity)
    server = DatabaseServer(RealEnv(), installation, installation.config(), trust, asyncio.Lock())
    return asyncio.run(server.handle(operation, peer, wire.encode(request), lambda: None))


def test_other_nodes_get_only_their_own_client_certificate(
    alpha: Installation, tmp_path: Path
) -> None:
    beta = add_node(alpha, tmp_path / "beta", "beta")
    enrollment = call(alpha, wire.DATABASE_ENROLL, "beta", certificates.ensure_key(beta, CLIENT))
    certificate = x509.load_pem_x509_certificate(enrollment.certificate)
    assert certificate.subject.rfc4514_string() == f"CN={common_name(CLIENT, 'beta')}"
    authorities = {
        kind: x509.load_pem_x509_certificate(pem.encode())
        for kind, pem in enrollment.cluster.authorities.items()
    }
    certificate.verify_directly_issued_by(authorities[CLIENT])
    with pytest.raises((ValueError, InvalidSignature)):
        certificate.verify_directly_issued_by(authorities[MEMBER])
    with pytest.raises(Forbidden):
        call(alpha, wire.DATABASE_STEP, "beta", StepRequest(CreateKeys((MEMBER,))))


def daemon_names(installation: Installation) -> list[str]:
    return [spec.name for spec in control_plane_specs(installation)]


def test_seat_is_taken_kept_and_vacated(alpha: Installation) -> None:
    step = Configure(cluster_of(alpha), {MEMBER: b"member", CLIENT: b"client"}, SEAT)
    assert daemon_names(alpha) == ["haproxy", "apid", "meterd", "noded"]
    for _ in range(2):
        steps.configure(alpha, step)
    with pause_apis(alpha):
        assert daemon_names(alpha) == ["haproxy", "etcd", "patroni", "noded"]
    assert "apid" in daemon_names(alpha)
    directory = seat_files.seat_directory(alpha, record.read_record(alpha))
    assert not seat_files.has_lost_files(alpha, record.read_record(alpha))
    steps.establish(alpha, SEAT.id)
    assert seat_files.has_lost_files(alpha, record.read_record(alpha))

    with pytest.raises(Conflict):
        steps.configure(alpha, msgspec.structs.replace(step, seat=Seat("f" * 16, True)))
    with pytest.raises(Refused, match="malformed"):
        steps.configure(alpha, msgspec.structs.replace(step, seat=Seat("../x", True)))
    steps.vacate(alpha, Vacate("f" * 16))  # A delayed step of an earlier command.
    assert directory.exists()
    for _ in range(2):
        steps.vacate(alpha, Vacate(SEAT.id))
    assert not directory.exists()
    assert not list(record.ha_directory(alpha).glob("*.key"))
    assert "etcd" not in daemon_names(alpha)


def test_haproxy_restarts_when_a_controller_becomes_resolvable(
    alpha: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve = Mock(side_effect=socket.gaierror)
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr(packages, "missing_packages", lambda **_: [])
    monkeypatch.setattr(seat_files, "daemon_account", Mock())
    monkeypatch.setattr(programs, "Child", lambda *_, **__: AsyncMock())

    async def scenario() -> None:
        haproxy = programs.HaProxy(alpha)
        first = await haproxy.start()
        assert await haproxy.follow_changes(first) is first
        resolve.side_effect = None
        second = await haproxy.follow_changes(first)
        assert second is not first
        resolve.side_effect = socket.gaierror  # A later DNS outage changes nothing.
        assert await haproxy.follow_changes(second) is second

    asyncio.run(scenario())


def test_url_survives_any_directory_name(tmp_path: Path) -> None:
    installation = Installation(tmp_path / "a b&c=d%20+?#@")
    url = record.managed_url(installation, "10.0.0.1:7100")
    dsn = urlsplit(make_url(url).query["dsn"])
    assert dsn.netloc == "127.0.0.1:7225"
    assert parse_qs(dsn.query)["sslkey"] == [str(record.key_path(installation, CLIENT))]
    assert record.is_managed(url)
    assert not record.is_managed("postgresql+asyncpg://ringstack@127.0.0.1:7225/ringstack")


def test_stopped_node_connects_to_the_controllers(alpha: Installation) -> None:
    with pytest.raises(Conflict):
        steps.use_database(alpha, "another")
    steps.use_database(alpha, "id")
    assert "127.0.0.1:7225" in make_url(alpha.config().database).query["dsn"]
    assert "127.0.0.1:7224" in make_url(record.reachable_url(alpha)).query["dsn"]


def test_installation_needs_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packages, "find_program", lambda _: None)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(Refused, match="sudo ringstack ha install"):
        packages.install(print, is_controller=False)


def test_damaged_record_leaves_the_other_daemons_running(tmp_path: Path) -> None:
    alpha = create_primary(tmp_path / "alpha")
    names = {spec.name for spec in control_plane_specs(alpha)}
    record.ha_directory(alpha).mkdir()
    for content in (b"{", b'{"directory": "\xff"}'):
        record.record_path(alpha).write_bytes(content)
        assert {spec.name for spec in control_plane_specs(alpha)} == names | {"haproxy"}

"""Tests of the shared settings in a cluster without high availability, as directories only."""

from __future__ import annotations

import asyncio
import datetime as dt
from pathlib import Path

import msgspec
import pytest
from cryptography import x509

from core.errors import Conflict, Refused
from core.format_record import read_formats, write_formats
from core.installation import Installation
from core.real import RealEnv
from core.rpc.frame import Frame
from core.rpc.mtls import Trust
from core.settings.shared import NODE_SETTINGS
from ringstack.apid.operate.shared_settings_checks import check_shared_settings
from ringstack.cli.cloud.apply_settings import apply_settings, resolve
from ringstack.machine.certificate import certificate_names, refresh_self_signed_certificate
from ringstack.machine.certificate_bundle import bundle_path
from ringstack.machine.desired_config import desired_config
from ringstack.machine.self_signed import ensure_certificate
from ringstack.noded import primary, wire
from ringstack.noded.cluster_state.settings import joining
from ringstack.noded.cluster_state.settings.primary_rows import PrimaryRows
from ringstack.noded.cluster_state.settings.synchronizer import Synchronizer
from ringstack.noded.server import NodeServer
from ringstack.settings.schema import SETTINGS, Values
from ringstack.settings.shared import refresh_file
from tests.unit.ringstack.noded.cluster import NOW_US, add_node, build_join_request, create_primary

POLICY = "policy/network.yaml"
SECURE = {
    "tls": True,
    "encrypt_objects": True,
    "trusted_proxies": ["10.0.0.9"],
    "identity.lockout_failure_attempts": 3,
    "queue.delivery_ports": [8443],
    "log.audit_days": 900,
}
Nodes = tuple[Installation, Installation]


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Nodes:
    """Two members with default settings that have never synchronized, as after an upgrade."""
    monkeypatch.setattr("os.fsync", lambda _: None)
    monkeypatch.setattr("ringstack.cli.cloud.apply_settings.check_machine", lambda *_: None)
    monkeypatch.setattr("ringstack.cli.cloud.apply_settings.apply_new_address", lambda _: None)
    alpha = create_primary(tmp_path / "alpha")

    async def call(_: PrimaryRows, operation: int, request: object) -> bytes:
        server = NodeServer(RealEnv(), alpha, Trust(alpha.identity), lambda: None)
        return server._shared_settings(Frame(1, operation, 0, 0, 0, b"", wire.encode(request)))

    monkeypatch.setattr(PrimaryRows, "_call", call)
    return alpha, add_node(alpha, tmp_path / "beta", "beta")


def up(node: Installation, options: Values | None = None) -> None:
    apply_settings(resolve(node, options or {}))


def settle(*nodes: Installation) -> None:
    """Run the steps of each node's daemon and supervisor."""

    async def synchronize(node: Installation) -> None:
        synchronizer = Synchronizer(node, PrimaryRows(node))
        for _ in range(3):
            await synchronizer.run_once()

    for node in nodes:
        asyncio.run(synchronize(node))
        refresh_self_signed_certificate(node)
        refresh_file(node)


def applied(node: Installation) -> Values:
    desired = resolve(node, {})
    assert desired_config(desired).certificate == node.config().certificate
    return {key: desired.value(key) for key in SECURE}


def problems(node: Installation) -> str:
    return "\n".join(finding.text for finding in check_shared_settings(node) if not finding.good)


def test_every_setting_belongs_to_the_cloud_or_to_the_node() -> None:
    for key, setting in SETTINGS.items():
        is_local = key in NODE_SETTINGS or setting.table in NODE_SETTINGS
        assert setting.is_shared != is_local, f"classify {key} in core/settings/shared.py"


def test_joining_node_inherits_the_settings_and_the_certificate_authority(nodes: Nodes) -> None:
    alpha, beta = nodes
    up(alpha, SECURE | {"public_object_url": "https://alpha.example"})
    up(beta, {"trusted_proxies": ["0.0.0.0/0"]})
    alpha.policy.mkdir()
    (alpha.data / POLICY).write_text("{}")
    joining.import_entries(beta, joining.export_entries(alpha))
    up(beta)
    assert applied(beta) == SECURE
    assert (beta.config().log.audit_days, beta.config().public_object_url) == (900, "")
    assert (beta.data / POLICY).exists()
    assert bundle_path(alpha).read_bytes() == bundle_path(beta).read_bytes()
    (authority,) = x509.load_pem_x509_certificates(bundle_path(alpha).read_bytes())
    certificate = x509.load_pem_x509_certificate(Path(beta.config().certificate).read_bytes())
    certificate.verify_directly_issued_by(authority)


def test_later_change_spreads_and_only_the_primary_node_removes_a_protection(nodes: Nodes) -> None:
    alpha, beta = nodes
    up(alpha)
    up(beta)
    settle(alpha, beta)
    up(beta, SECURE)
    settle(beta, alpha, beta)
    assert applied(alpha) == SECURE
    assert beta.config().identity.startswith("https://")
    for key in ("tls", "encrypt_objects"):
        with pytest.raises(Conflict, match="on the primary node, alpha"):
            up(beta, {key: False})
    up(alpha, {"tls": False})
    settle(alpha, beta)
    up(beta)
    assert (beta.config().certificate, problems(beta)) == ("", "")


def test_upgrade_strengthens_a_node_and_keeps_the_values_of_a_stronger_one(nodes: Nodes) -> None:
    alpha, beta = nodes
    up(alpha, {"tls": True})
    up(beta, {"encrypt_objects": True, "identity.lockout_failure_attempts": 3})
    beta.policy.mkdir()
    (beta.data / POLICY).write_text("{}")
    settle(alpha, beta)
    up(beta)
    settle(beta, alpha)
    assert beta.config().certificate
    assert (alpha.config().encrypt_objects, beta.config().encrypt_objects) == (False, True)
    assert f"own value of {POLICY}, encrypt_objects, identity," in problems(beta)

    up(alpha, {"encrypt_objects": True})
    up(beta, {"identity.lockout_failure_attempts": 0})
    (beta.data / POLICY).unlink()
    settle(alpha, beta)
    assert problems(beta) == ""
    up(alpha, {"encrypt_objects": False})
    settle(alpha, beta)
    up(beta)
    assert not beta.config().encrypt_objects


def test_node_with_its_own_certificate_keeps_https(nodes: Nodes, tmp_path: Path) -> None:
    alpha, beta = nodes
    files = tmp_path / "beta.crt", tmp_path / "beta.key"
    ensure_certificate(*files, ["beta"], dt.datetime.now(dt.UTC))
    up(alpha, {"tls": True})
    up(beta, {"certificate": str(files[0]), "certificate_key": str(files[1])})
    settle(alpha, beta)
    up(alpha, {"tls": False})
    settle(alpha, beta)
    up(beta)
    settle(beta, alpha)
    assert (alpha.config().certificate, beta.config().certificate) == ("", str(files[0]))
    assert "own value of tls" in problems(beta)


def test_upgrade_keeps_the_self_signed_certificate_that_clients_trust(nodes: Nodes) -> None:
    alpha, _ = nodes
    names = certificate_names(alpha.config(), is_self_signed=True)
    ensure_certificate(*alpha.generated_certificate, names, dt.datetime.now(dt.UTC))
    trusted = alpha.generated_certificate[0].read_bytes()
    up(alpha, {"tls": True})
    assert alpha.generated_certificate[0].read_bytes() == trusted
    assert trusted in bundle_path(alpha).read_bytes()


def test_node_that_would_be_weaker_is_not_admitted(nodes: Nodes, tmp_path: Path) -> None:
    alpha, _ = nodes
    token = primary.create_token(alpha, NOW_US)
    request = build_join_request(Installation(tmp_path / "new"), "new", token, "127.0.0.1:7300")
    with pytest.raises(Refused, match="omit --plain-links"):
        primary.admit(alpha, msgspec.structs.replace(request, plain_links=True), NOW_US)
    up(alpha, {"tls": True})
    write_formats(alpha, msgspec.structs.replace(read_formats(alpha), active=5))
    with pytest.raises(Refused, match="would not inherit"):
        primary.admit(alpha, request, NOW_US)

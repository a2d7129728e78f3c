"""Tests of the public URLs and CA certificate that clients are given."""

from __future__ import annotations

import datetime as dt
import shutil
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from core.errors import Refused
from core.http.server_certificate import tls_context
from core.installation import Installation, public_addresses
from ringstack.cli.cloud.apply_settings import apply_settings, resolve
from ringstack.cli.cloud.env import local_variables, variables
from ringstack.cli.cloud.public_address import public_options
from ringstack.cli.cloud.up import option_values
from ringstack.cli.main import main
from ringstack.machine import self_signed
from ringstack.machine.certificate_bundle import bundle_path
from ringstack.machine.init_data_dir import install
from ringstack.settings.public_url import normalize_url


@pytest.fixture
def cloud(tmp_path: Path) -> Installation:
    installation = Installation(tmp_path / "data")
    listen_options = {"listen": "127.0.0.1", "object_port": 0, "api_port": 0}
    install(installation, devices=("1",), proxy_count=1, **listen_options)
    return installation


def apply_options(cloud: Installation, **options: object) -> dict[str, str]:
    """Apply `up` options and return the resulting client environment."""

    @click.command()
    @public_options
    def configure(**options: object) -> None:
        apply_settings(resolve(cloud, option_values(cloud, options)))

    arguments = [
        {True: "--tls", False: "--no-tls"}.get(value, f"--{name.replace('_', '-')}={value}")
        for name, value in options.items()
    ]
    configure.main(arguments, standalone_mode=False)
    return variables(cloud, cloud.secrets())


def test_self_signed_tls_can_be_enabled_and_disabled(cloud: Installation) -> None:
    """Clients get the CA file's path, while local programs keep using plain HTTP."""
    former = public_addresses(cloud.config())
    values = apply_options(cloud, tls=True)
    assert values["AWS_ENDPOINT_URL"].startswith("https://")
    assert values["OS_CACERT"] == values["AWS_CA_BUNDLE"] == str(bundle_path(cloud))
    assert cloud.generated_certificate[0].read_text().startswith("-----BEGIN CERTIFICATE")
    assert local_variables(cloud)["AWS_ENDPOINT_URL"].startswith("http://")
    assert set(cloud.config().former) == set(former)
    values = apply_options(cloud, tls=False)
    assert values["OS_AUTH_URL"].startswith("http://")
    assert "OS_CACERT" not in values


def test_self_signed_certificate_moves_with_the_cloud(cloud: Installation) -> None:
    """A certificate supplied by the operator keeps its original path."""
    apply_options(cloud, tls=True)
    moved = Installation(cloud.data.rename(cloud.data.with_name("elsewhere")))
    assert tls_context(moved.config()) is not None
    assert variables(moved, moved.secrets())["OS_CACERT"] == str(bundle_path(moved))
    files = [Path(shutil.copy(source, moved.data.parent)) for source in moved.generated_certificate]
    apply_options(moved, certificate=files[0], certificate_key=files[1])
    moved_back = Installation(moved.data.rename(cloud.data))
    assert moved_back.config().certificate == str(files[0])


def test_public_urls_omit_the_self_signed_ca(cloud: Installation) -> None:
    """A reverse proxy in front of the cloud has its own certificate."""
    apply_options(cloud, tls=True)
    urls = {
        "public_url": "https://cloud.example.org:5443/",
        "public_object_url": "https://o.example",
    }
    values = apply_options(cloud, **urls)
    assert values["OS_AUTH_URL"] == "https://cloud.example.org:5443/identity/v3"
    assert values["ST_AUTH"] == "https://o.example/auth/v1.0"
    assert not {"OS_CACERT", "AWS_CA_BUNDLE"} & values.keys()
    assert apply_options(cloud, public_url="")["OS_AUTH_URL"].startswith("https://127.0.0.1")


@pytest.mark.parametrize(
    ("url", "origin"),
    [
        ("https://Cloud.Example.org:443/", "https://cloud.example.org"),
        ("http://cloud:80", "http://cloud"),
        ("https://[FD00::1]:5443", "https://[fd00::1]:5443"),
        ("https://wölke.example", "https://xn--wlke-5qa.example"),
    ],
)
def test_public_urls_are_normalized_like_browser_origins(url: str, origin: str) -> None:
    """They are compared with the Origin that browsers send."""
    assert normalize_url(url) == origin


def test_certificate_symlinks_are_not_resolved(cloud: Installation, tmp_path: Path) -> None:
    """Renewal tools repoint the link, so it must be followed on each use."""
    names = ["--certificate", "--certificate-key"]
    targets = [tmp_path / f"{name}-1" for name in names]
    self_signed.ensure_certificate(*targets, ["a"], dt.datetime.now(dt.UTC))
    for name in names:
        (tmp_path / name).symlink_to(f"{name}-1")
    links = [str(tmp_path / name) for name in names]
    apply_options(cloud, certificate=links[0], certificate_key=links[1])
    assert [cloud.config().certificate, cloud.config().certificate_key] == links


@pytest.mark.parametrize(
    "options",
    [
        {"certificate": Path(__file__)},
        {"tls": False, "certificate": Path(__file__), "certificate_key": Path(__file__)},
        {"certificate": Path(__file__), "certificate_key": Path(__file__)},
        {"public_url": "cloud.example.org"},
        {"public_url": "https://cloud.example.org/below"},
        {"public_object_url": "https://user:password@cloud.example.org"},
        {"public_url": "https://[::1"},
        {"public_url": "https://cloud example.org"},
        {"trusted_proxy": "everybody"},
    ],
)
def test_invalid_public_options_are_rejected(
    cloud: Installation, options: dict[str, object]
) -> None:
    with pytest.raises(Refused):
        apply_options(cloud, **options)


def test_clouds_yaml_includes_the_ca_certificate(cloud: Installation) -> None:
    apply_options(cloud, tls=True)
    command = ["env", "--data", str(cloud.data), "--format", "clouds.yaml"]
    output = CliRunner().invoke(main, command).output
    assert output.count(f"cacert: {bundle_path(cloud)}") == 3

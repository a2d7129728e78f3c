"""Where clients are told to find a cloud, and what they need to believe its certificate."""

from __future__ import annotations

import datetime as dt
import shutil
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from cli.cloud import self_signed
from cli.cloud.env import near_variables, variables
from cli.cloud.init_data_dir import install
from cli.cloud.public_address import keep_own_certificate, public_options, settings_of
from cli.cloud.up import move
from cli.main import main
from core.errors import Refused
from core.http.server_certificate import tls_context
from core.installation import Installation, doors_of


@pytest.fixture
def cloud(tmp_path: Path) -> Installation:
    installation = Installation(tmp_path / "data")
    place = {"listen": "127.0.0.1", "object_port": 0, "api_port": 0}
    install(installation, devices=("1",), proxy_count=1, **place)
    return installation


def change(cloud: Installation, **options: object) -> dict[str, str]:
    """The environment for clients after `up` was given these options."""
    move(cloud, settings_of(cloud, **options))
    keep_own_certificate(cloud)
    return variables(cloud, cloud.secrets())


def test_https_by_itself_and_back(cloud: Installation) -> None:
    """Clients learn which file to believe; programs on the machine need none."""
    former = doors_of(cloud.config())
    values = change(cloud, tls=True)
    assert values["AWS_ENDPOINT_URL"].startswith("https://")
    assert values["OS_CACERT"] == values["AWS_CA_BUNDLE"] == str(cloud.own_certificate[0])
    assert cloud.own_certificate[0].read_text().startswith("-----BEGIN CERTIFICATE")
    assert near_variables(cloud)["AWS_ENDPOINT_URL"].startswith("http://")
    assert set(cloud.config().former) == set(former)
    values = change(cloud, tls=False)
    assert values["OS_AUTH_URL"].startswith("http://")
    assert "OS_CACERT" not in values


def test_a_cloud_that_was_moved_has_its_certificate_with_it(cloud: Installation) -> None:
    """One that an operator gave it stays where it is."""
    change(cloud, tls=True)
    moved = Installation(cloud.data.rename(cloud.data.with_name("elsewhere")))
    assert tls_context(moved.config()) is not None
    assert variables(moved, moved.secrets())["OS_CACERT"] == str(moved.own_certificate[0])
    files = [Path(shutil.copy(one, moved.data.parent)) for one in moved.own_certificate]
    move(moved, settings_of(moved, certificate=files[0], certificate_key=files[1]))
    again = Installation(moved.data.rename(cloud.data))
    assert again.config().certificate == str(files[0])


def test_what_stands_in_front_has_a_certificate_of_its_own(cloud: Installation) -> None:
    """Its addresses are told, and our file is not."""
    change(cloud, tls=True)
    urls = {
        "public_url": "https://cloud.example.org:5443/",
        "public_object_url": "https://o.example",
    }
    values = change(cloud, **urls)
    assert values["OS_AUTH_URL"] == "https://cloud.example.org:5443/identity/v3"
    assert values["ST_AUTH"] == "https://o.example/auth/v1.0"
    assert not {"OS_CACERT", "AWS_CA_BUNDLE"} & values.keys()
    assert change(cloud, public_url="")["OS_AUTH_URL"].startswith("https://127.0.0.1")


@pytest.mark.parametrize(
    ("told", "kept"),
    [
        ("https://Cloud.Example.org:443/", "https://cloud.example.org"),
        ("http://cloud:80", "http://cloud"),
        ("https://[FD00::1]:5443", "https://[fd00::1]:5443"),
        ("https://wölke.example", "https://xn--wlke-5qa.example"),
    ],
)
def test_public_addresses_are_kept_as_browsers_write_them(told: str, kept: str) -> None:
    """They compare them with their own word for where a page comes from."""
    assert settings_of(Installation(Path("/")), public_url=told) == {"public_url": kept}


def test_a_link_to_a_certificate_is_followed_anew_each_time(tmp_path: Path) -> None:
    """Tools that renew certificates let it lead elsewhere."""
    names = ["--certificate", "--certificate-key"]
    made = [tmp_path / f"{name}-1" for name in names]
    self_signed.make(*made, ["a"], dt.datetime.now(dt.UTC))
    for name in names:
        (tmp_path / name).symlink_to(f"{name}-1")

    @click.command()
    @click.option("--data", type=Path, default=tmp_path)
    @public_options
    def show(data: Path, public: dict[str, str]) -> None:
        click.echo("\n".join(public.values()))

    given = [text for name in names for text in (name, str(tmp_path / name))]
    shown = CliRunner().invoke(show, given).output
    assert shown.split() == [str(tmp_path / name) for name in names]


@pytest.mark.parametrize(
    "options",
    [
        {"certificate": Path("a")},
        {"tls": False, "certificate": Path("a"), "certificate_key": Path("b")},
        {"certificate": Path(__file__), "certificate_key": Path(__file__)},
        {"public_url": "cloud.example.org"},
        {"public_url": "https://cloud.example.org/below"},
        {"public_object_url": "https://user:password@cloud.example.org"},
        {"public_url": "https://[::1"},
        {"public_url": "https://cloud example.org"},
        {"trusted_proxy": ("everybody",)},
    ],
)
def test_what_makes_no_sense_is_refused(cloud: Installation, options: dict[str, object]) -> None:
    with pytest.raises(Refused):
        settings_of(cloud, **options)


def test_clouds_yaml_names_the_authority(cloud: Installation) -> None:
    change(cloud, tls=True)
    command = ["env", "--data", str(cloud.data), "--format", "clouds.yaml"]
    shown = CliRunner().invoke(main, command).output
    assert shown.count(f"cacert: {cloud.own_certificate[0]}") == 3

"""Tests of `ringstack.toml`: precedence, validation, edits, conversion and its reference page."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from core.errors import Conflict, Refused, Unavailable
from core.format_record import FORMATS
from core.installation import CONFIG, Installation
from ring.store import local_devices
from ringstack.cli.cloud.apply_settings import apply_settings, check_unchanged, resolve
from ringstack.cli.cloud.nat import set_nat
from ringstack.cli.main import main
from ringstack.machine.ports import free_port
from ringstack.settings import reference, schema
from ringstack.settings.conversion import TABLES_BY_OLD_FILE
from ringstack.settings.file import SettingsFile, template
from ringstack.settings.schema import SETTINGS
from ringstack.upgrade.rollback import roll_back
from tests.unit.ringstack.cli.installations import apply_options, install_cloud
from tests.unit.ringstack.noded.cluster import add_node, create_primary

SECRET = "planted-secret"
DATABASE = f"postgresql+asyncpg://cloud:{SECRET}@db/cloud"
TARGET = {
    "endpoint": "https://s3.example",
    "bucket": "b-1",
    "access_key": "A",
    "secret_key": SECRET,
}
OLD_FILES = {
    "policy/identity-settings.json": {"password_regex": '^\\d"$'},
    "policy/image-settings.json": {"property_protection": [{"pattern": "x_.*", "read": ["@"]}]},
    "policy/block-settings.json": {"backup_target": TARGET},
    "network.json": {"nat": True, "bridges": {"public.1": "br-ex"}},
}


def create(installation: Installation, **options: object) -> Installation:
    apply_options(installation, object_port=0, api_port=0, initial_devices=1, **options)
    return installation


@pytest.fixture
def cloud(tmp_path: Path) -> Installation:
    return create(Installation(tmp_path / "cloud"))


def run(cloud: Installation, *words: str, stdin: str = "") -> Result:
    command = ["config", *words, "--data", str(cloud.data)]
    return CliRunner().invoke(main, command, input=stdin, catch_exceptions=False)


def stored(cloud: Installation) -> dict[str, object]:
    return SettingsFile(cloud.settings_file).values


def contents(cloud: Installation) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in cloud.data.rglob("*") if path.is_file()}


def prepend(cloud: Installation, text: str) -> None:
    cloud.settings_file.write_text(f"{text}\n{cloud.settings_file.read_text()}")


def test_reference_page_is_current() -> None:
    page = reference.PAGE.read_text()
    is_current = page == reference.with_current_tables(page)
    assert is_current, f"docs/reference/settings.md is stale: run `.venv/bin/{reference.COMMAND}`"


def test_every_setting_has_a_description_and_its_own_variable() -> None:
    assert [key for key in SETTINGS if not SETTINGS[key].description.endswith(".")] == []
    assert [name for name, table in schema.TABLES.items() if not table.description] == []
    assert len({setting.variable for setting in SETTINGS.values()}) == len(SETTINGS)


def test_template_sets_nothing_and_shows_every_default() -> None:
    assert schema.flatten(tomllib.loads(template())) == {}
    uncommented = schema.flatten(tomllib.loads(re.sub(r"(?m)^#(?=\w)", "", template())))
    assert uncommented.keys() == SETTINGS.keys()
    assert all(SETTINGS[key].default in (value, None) for key, value in uncommented.items())


def test_options_override_the_environment_which_overrides_the_file(
    cloud: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Options are saved, and a variable applies to one start."""
    prepend(cloud, "proxy_count = 5")
    apply_options(cloud)
    assert cloud.config().proxy_count == 5
    monkeypatch.setenv("RINGSTACK_PROXY_COUNT", "6")
    monkeypatch.setenv("RINGSTACK_IMAGE_DOWNLOAD_PORTS", "81, 82")
    apply_options(cloud)
    assert (cloud.config().proxy_count, stored(cloud)["proxy_count"]) == (6, 5)
    assert cloud.config().image.download_ports == (81, 82)
    apply_options(cloud, proxy_count=7)
    assert cloud.config().proxy_count == 7
    monkeypatch.undo()
    apply_options(cloud)
    assert (cloud.config().proxy_count, cloud.config().image.download_ports) == (7, ())


def test_variables_never_reach_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This includes `--without`, which edits a list, and the rebuilding of a deleted file."""
    monkeypatch.setenv("RINGSTACK_DATABASE", DATABASE)
    monkeypatch.setenv("RINGSTACK_WITHOUT", "operate")
    cloud = Installation(tmp_path)
    desired = resolve(cloud, {"object_port": 0, "api_port": 0, "initial_devices": 1})
    desired.change_services(["compute"])
    apply_settings(desired)
    assert (cloud.config().without, stored(cloud)["without"]) == (
        ("compute", "operate"),
        ["compute"],
    )
    monkeypatch.undo()
    for _ in ("with the file", "without the file"):
        apply_options(cloud)
        assert (cloud.config().database, cloud.config().without) == (DATABASE, ("compute",))
        assert SECRET not in cloud.settings_file.read_text()
        cloud.settings_file.unlink()


def test_variables_are_validated(cloud: Installation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGSTACK_PROXY_CUONT", "2")
    assert "nearest valid name is RINGSTACK_PROXY_COUNT" in run(cloud, "check").output
    monkeypatch.setenv("RINGSTACK_API_PORT", "high")
    with pytest.raises(Refused, match="RINGSTACK_API_PORT: invalid value"):
        apply_options(cloud)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("lisen = 1", "line 2: unknown setting lisen; the nearest valid name is listen"),
        ("proxies = 1", "nearest valid name is proxy_count"),
        ("[netwrk]\nnat = true", "line 2: unknown table netwrk; the nearest valid name is network"),
        ("[network]\nmtu = 1", "line 3: unknown setting network.mtu; .* network.tunnel_mtu"),
        ("[network]\nzone = 2", "zone, which belongs above the first table"),
        ("network = 1", "is a table of settings"),
        ('zone = "2"', "line 2: invalid value for zone"),
        ("zone = ", "not valid TOML.*line 2"),
        ('[identity]\npassword_regex = "("', "line 3.*not a valid regular expression"),
        ('[block_storage.backup_target]\nbucket = "abc"', "missing required field"),
        ('public_url = "cloud"', "line 2.*not an address"),
        ('without = ["image"]', "enabled services need them"),
        ('storage_classes = {GLACIER_IR = "none"}', "the storage policies are"),
        ('certificate = "a.crt"', "must be used together"),
        ('region = "mars"', "line 2. cannot change"),
        ('without = ["compute"]', "cannot change"),
        (f'database = "{DATABASE}"', "created with SQLite"),
    ],
)
def test_invalid_file_changes_nothing(cloud: Installation, text: str, message: str) -> None:
    cloud.settings_file.write_text(f"proxy_count = 9\n{text}\n")
    before = contents(cloud)
    for command in (["up", "--api-port", str(free_port("127.0.0.1"))], ["config", "check"]):
        result = CliRunner().invoke(main, [*command, "--data", str(cloud.data)])
        assert result.exit_code == 1
        assert re.search(message, result.output), result.output
        assert SECRET not in result.output
    assert contents(cloud) == before


def test_edits_in_the_file_rename_and_readdress_the_node(cloud: Installation) -> None:
    prepend(
        cloud, f'node = "alpha"\nzone = 4\ncluster_listen = "127.0.0.1:{free_port("127.0.0.1")}"'
    )
    assert "zone: 1 -> 4" in run(cloud, "check").output
    assert check_unchanged(resolve(cloud, {})) == ["node", "zone", "cluster_listen"]
    apply_options(cloud)
    (device,) = local_devices(cloud)
    assert (device.node, device.zone, device.address[:4]) == ("alpha", 4, "tls:")
    assert "valid and applied" in run(cloud, "check").output
    assert "cannot be disabled" in run(cloud, "set", "cluster_listen", "").output
    assert "keeps its current value" in run(cloud, "unset", "node").output


@pytest.mark.parametrize("words", [("zone", "9"), ("plain_links", "true"), ("listen", "127.0.0.2")])
def test_set_rejects_changes_that_other_nodes_depend_on(tmp_path: Path, words) -> None:
    primary = create_primary(tmp_path / "alpha")
    add_node(primary, tmp_path / "beta", "beta")
    before = contents(primary)
    assert "other nodes" in run(primary, "set", *words).output
    assert contents(primary) == before


def test_set_and_unset_keep_comments(cloud: Installation) -> None:
    prepend(cloud, "# Mine.\nproxy_count = 3  # Measured.")
    before = cloud.settings_file.read_text()
    words = ("proxy_count", "4", "network.name_servers=192.0.2.1,192.0.2.2", "network.nat", "true")
    assert "network.nat: false -> true" in run(cloud, "set", *words).output
    text = cloud.settings_file.read_text()
    assert text.startswith("# Mine.\nproxy_count = 4  # Measured.\n")
    assert "#nat = false\nnat = true\n" in text
    assert stored(cloud)["network.name_servers"] == ["192.0.2.1", "192.0.2.2"]
    run(cloud, "unset", "network")
    assert cloud.settings_file.read_text() == before.replace("count = 3", "count = 4")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "network.nat = true",
        "network = {nat = true}",
        "[network]\n[image]\nmembers_max = 1",
        '[network.bridges]\nold = "br0"\n[storage_classes]',
    ],
)
def test_set_edits_any_layout(tmp_path: Path, text: str) -> None:
    cloud = Installation(tmp_path)
    cloud.settings_file.write_text(text)
    expected = stored(cloud) | {"zone": 3, "network.bridges": {"a": "br1"}}
    assert run(cloud, "set", "zone", "3", "network.bridges", '{a = "br1"}').exit_code == 0
    assert stored(cloud) == expected


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("zone", "2", "api_prot", "1"), "nearest valid name is api_port"),
        (("nat", "true"), "nearest valid name is network.nat"),
        (("proxy_count", "65"), "<= 64"),
        (("network.tunnel_address", "x"), "invalid IP address"),
        (("listen", "203.0.113.9"), "address 203.0.113.9"),
        (("objectd_count", "2"), "cannot change"),
        (("initial_devices", "2"), "ringstack ring"),
        (("zone",), "needs a value"),
    ],
)
def test_invalid_set_changes_nothing(cloud: Installation, words, message: str) -> None:
    before = contents(cloud)
    result = run(cloud, "set", *words)
    assert (result.exit_code, contents(cloud)) == (1, before)
    assert message in result.output


def test_show_names_sources_and_hides_secrets(
    cloud: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = TARGET | {"secret_key": "-"}
    words = [f"block_storage.backup_target.{name}={value}" for name, value in target.items()]
    outputs = [run(cloud, "set", *words, stdin=f"{SECRET}\n").output]
    assert stored(cloud)["block_storage.backup_target.secret_key"] == SECRET
    monkeypatch.setenv("RINGSTACK_ZONE", "2")
    outputs += [run(cloud, *words).output for words in (["check"], ["show"], ["show", "--json"])]
    assert all("(hidden)" in output and SECRET not in output for output in outputs)
    rows = json.loads(outputs[-1])
    assert rows["zone"] == {"value": 2, "source": "environment", "applied": 1}
    assert [rows[key]["source"] for key in ("api_port", "node", "tls")] == [
        "file",
        "kept",
        "default",
    ]
    cloud.settings_file.chmod(0o644)
    assert "readable by other users" in run(cloud, "check").output


@pytest.mark.parametrize(
    "name", ["federation.yaml", "policy/metering.yaml", "policy/prices.yaml", "policy/image.yaml"]
)
def test_check_validates_the_other_documents(cloud: Installation, name: str) -> None:
    cloud.policy.mkdir()
    (cloud.data / name).write_text("unknown: {a: 1}\n")
    result = run(cloud, "check")
    assert result.exit_code == 1
    assert Path(name).name in result.output


def test_linked_file_creates_the_cloud_and_is_written_only_if_needed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cloud, target = Installation(tmp_path / "data"), tmp_path / "ringstack.toml"
    cloud.data.mkdir()
    cloud.settings_file.symlink_to(target)
    with pytest.raises(Refused, match="does not exist"):
        apply_options(cloud)
    text = 'object_port = 0\napi_port = 0\nregion = "home"\ninitial_devices = 2\n'
    target.write_text(text)
    target.chmod(0o640)
    monkeypatch.setattr(os, "access", lambda path, *_, **__: path != target)  # Root ignores modes.
    apply_options(cloud, zone=1)
    config = cloud.config()
    assert (config.region, len(local_devices(cloud))) == ("home", 2)
    with pytest.raises(Refused, match="cannot save zone"):
        apply_options(cloud, zone=2)
    apply_options(cloud, region="home")
    assert (cloud.config(), target.read_text()) == (config, text)
    monkeypatch.undo()
    apply_options(cloud, zone=2)
    assert (target.read_text(), target.stat().st_mode & 0o777) == (f"{text}zone = 2\n", 0o640)
    cloud.settings_file.unlink()
    cloud.settings_file.symlink_to(target.rename(tmp_path / "profile"))
    with pytest.raises(Refused, match="must link to a file named"):
        apply_options(cloud, zone=3)


def test_concurrent_edit_is_not_overwritten(cloud: Installation) -> None:
    file = SettingsFile(cloud.settings_file)
    file.update({"zone": 2})
    prepend(cloud, "proxy_count = 3")
    with pytest.raises(Conflict, match="repeat the command"):
        file.save()


def test_start_options_keep_the_nat_setting(cloud: Installation) -> None:
    for enabled in (True, False):
        set_nat(cloud, enabled=enabled)
        assert cloud.config().network.nat is enabled
        apply_options(cloud)
        assert cloud.config().network.nat is enabled


def install_old_cloud(data: Path) -> Installation:
    """Create a directory as the last release without `ringstack.toml` left it."""
    cloud = install_cloud(data, "1", region="home")
    document = json.loads((data / CONFIG).read_text())
    old_keys = ("installation", "listen", "object_port", "api_port", "region", "domains", "node")
    old = {key: document[key] for key in old_keys} | {"proxy_count": 63, "encrypt_objects": True}
    (data / CONFIG).write_text(json.dumps(old | {"data_format": 3}))
    (data / FORMATS).unlink()
    cloud.policy.mkdir()
    for name, values in OLD_FILES.items():
        (data / name).write_text(json.dumps(values))
    return cloud


def test_old_directory_is_converted_only_by_a_valid_start(tmp_path: Path) -> None:
    cloud = install_old_cloud(tmp_path)
    before = contents(cloud)
    assert json.loads(run(cloud, "show", "--json").output)["network.nat"]["value"] is True
    assert run(cloud, "check").exit_code == 0
    assert "to upgrade it first" in run(cloud, "set", "zone", "2").output
    with pytest.raises(Conflict):
        apply_options(cloud, region="mars")
    assert contents(cloud) == before
    apply_options(cloud, proxy_count=2)
    assert (stored(cloud)["proxy_count"], stored(cloud)["region"]) == (2, "home")
    (tmp_path / "network.json").write_text("{}")
    with pytest.raises(Refused, match=r"network.json is no longer read.*\[network\]"):
        apply_options(cloud)


def test_rollback_returns_the_settings_to_the_old_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A change under the previous release survives the next upgrade, and so do the new tables."""
    # A single node would activate the new shared format, which prevents a rollback.
    monkeypatch.setattr("ringstack.upgrade.first_start._is_only_node", lambda _installation: False)
    cloud = install_old_cloud(tmp_path)
    apply_options(cloud)
    run(cloud, "set", "network.tunnel_mtu", "1400", "backup.keep_days", "3")
    smtp = {"smtp.host": "mail", "smtp.sender": "a@b", "smtp.user": "a", "smtp.password": SECRET}
    output = run(cloud, "set", *(f"{key}={value}" for key, value in smtp.items())).output
    apply_options(cloud)
    assert SECRET not in output + run(cloud, "show", "smtp").output
    upgraded = cloud.config()
    assert upgraded.smtp.password == SECRET
    roll_back(cloud)
    assert "smtp" not in json.loads((tmp_path / CONFIG).read_text())
    assert json.loads((tmp_path / "network.json").read_text())["tunnel_mtu"] == 1400
    assert stored(cloud) == {"backup.keep_days": 3, **smtp}
    (tmp_path / CONFIG).write_text((tmp_path / CONFIG).read_text().replace(": 63,", ": 62,"))
    apply_options(cloud)
    assert cloud.config() == replace(upgraded, proxy_count=62)


def test_interrupted_conversion_loses_no_setting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The conversion is interrupted before each rename, which commits a write."""
    assert OLD_FILES.keys() == TABLES_BY_OLD_FILE.keys()
    rename, remaining = Path.replace, [0]

    def interrupt(path: Path, target: Path) -> Path:
        remaining[0] -= 1
        if not remaining[0]:
            raise KeyboardInterrupt
        return rename(path, target)

    monkeypatch.setattr(Path, "replace", interrupt)
    for write in itertools.count(1):
        cloud = install_old_cloud(tmp_path / str(write))
        cloud.upgrade_data_format()
        remaining[0] = write
        with contextlib.suppress(KeyboardInterrupt, Unavailable):
            apply_options(cloud)
        if remaining[0]:
            break
        apply_options(cloud)
        config = cloud.config()
        assert (config.proxy_count, config.encrypt_objects, config.region) == (63, True, "home")
        assert config.identity_settings.password_regex == '^\\d"$'
        assert config.image.property_protection[0].read == ("@",)
        assert config.block_storage.backup_target.secret_key == SECRET
        assert (config.network.nat, config.network.bridges) == (True, {"public.1": "br-ex"})
        assert len(list(cloud.data.rglob("*.json.converted"))) == len(OLD_FILES)
        assert "valid and applied" in run(cloud, "check").output
    assert write > 7


@pytest.mark.parametrize("rest", [f"cloud:{SECRET}/cloud", f"cloud:a@{SECRET}@db/cloud"])
def test_malformed_database_url_is_refused_and_not_quoted(tmp_path: Path, rest: str) -> None:
    result = run(Installation(tmp_path), "set", "database", f"postgresql+asyncpg://{rest}")
    assert "must have the form" in result.stderr
    assert (SECRET in result.output, list(tmp_path.iterdir())) == (False, [])

"""Chosen credentials, users and buckets, in a cloud of the storage profile."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
import requests
from botocore.exceptions import ClientError
from pytest_ringstack import Clients

from core.errors import Refused
from core.installation import Installation
from core.node_health import health_problem
from core.rpc.mtls import Trust
from ringstack.apid.operate.processes import processes
from ringstack.cli.cloud.initial_resources import InitialResources
from ringstack.machine.init_data_dir import install
from ringstack.settings.initial import take_initial
from tests.support.temporary_cloud import ringstack

SECRET, USER_SECRET, PASSWORD = "f3a9c1d07be24856", "0d5e7b61c8a94f23", "b47e90a2d6c1f385"
KEYS = {"RINGSTACK_ADMIN_ACCESS_KEY": "root", "RINGSTACK_ADMIN_SECRET_KEY": SECRET}
USER = f"""[[users]]
name = "app"
access_key = "app"
secret_key = "{USER_SECRET}"
read = ["site"]
write = ["uploads"]
"""


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("ADMIN_SECRET_KEY", "minioadmin", "16 to 128"),
        ("ADMIN_SECRET_KEY", "", "16 to 128"),
        ("ADMIN_SECRET_KEY", "ab" * 10, "easy to guess"),
        ("ADMIN_PASSWORD", "MyPassword-is-long", "easy to guess"),
        ("ADMIN_ACCESS_KEY", "a/b", "3 to 128"),
        ("ADMIN_SECRET_KEY_FILE", "/dev/null", "not both"),
        ("ADMIN_PASSWORD_FILE", "/missing", "cannot read the file /missing"),
        ("ADMIN_PASSWORD_FILE", "/dev/zero", "larger than"),
        ("BUCKETS", "box:locked", "invalid entry"),
        ("BUCKETS", "box,box", "given twice"),
        ("INITIAL", USER.replace('key = "app"', 'key = "root"'), "access key root is given twice"),
        ("INITIAL", USER.replace(USER_SECRET, SECRET), "same secret key"),
        ("INITIAL", USER + "admin = true", "unknown field"),
    ],
)
def test_bad_input_is_rejected_without_revealing_a_secret(name, value, message) -> None:
    with pytest.raises(Refused, match=message) as raised:
        take_initial(KEYS | {f"RINGSTACK_{name}": value})
    assert SECRET not in raised.value.message


def test_node_of_a_cluster_creates_nothing(tmp_path, monkeypatch, capsys) -> None:
    node = Installation(tmp_path / "node")
    install(
        node,
        devices=("1",),
        listen="127.0.0.1",
        object_port=1,
        api_port=2,
        proxy_count=1,
        cluster_listen="127.0.0.1:7100",
    )
    initial = take_initial({"RINGSTACK_INITIAL": USER})
    assert list(InitialResources(node, initial).pending) == ["user app"]
    monkeypatch.setattr(Trust, "membership", lambda _: SimpleNamespace(members=["a", "b"]))
    assert InitialResources(node, initial).pending == {}
    assert "ignores the initial user app" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::PendingDeprecationWarning")
def test_resources_are_created_once_and_never_overwritten(tmp_path, request) -> None:
    data = ("--data", tmp_path / "data")
    up = ("up", "--detach", "--profile=storage", "--tls", "--object-port=0", "--api-port=0", *data)
    request.addfinalizer(lambda: ringstack("down", *data))
    (tmp_path / "password").write_text(f"{PASSWORD}\n")
    variables = KEYS | {"RINGSTACK_ADMIN_PASSWORD_FILE": str(tmp_path / "password")}
    variables["RINGSTACK_BUCKETS"] = "uploads:versioned,site:public,deleted"
    failed = ringstack(*up, **variables, RINGSTACK_INITIAL=USER + 'policy = "{"')
    assert "cannot create the initial user app" in failed.stderr
    installation = Installation(data[1])
    assert installation.supervisor_pid() is None
    assert "do not exist yet" in health_problem(
        installation, installation.config(), 0, has_quorum=True
    )

    variables["RINGSTACK_INITIAL"] = USER
    result = ringstack(*up, **variables)
    assert ringstack("health", *data).returncode == 0, result.stderr
    assert {row["name"] for row in processes(installation)} == {
        "supervisor",
        "objectd-0",
        "proxy-0",
        "apid",
        "noded",
    }
    exported = ringstack("env", "--format=json", *data)
    admin = Clients(env := json.loads(exported.stdout))
    assert (env["AWS_SECRET_ACCESS_KEY"], env["OS_PASSWORD"], exported.stderr) == (
        SECRET,
        PASSWORD,
        "",
    )
    app = admin.client("s3", aws_access_key_id="app", aws_secret_access_key=USER_SECRET)
    version = app.put_object(Bucket="uploads", Key="a", Body=b"kept")["VersionId"]
    with pytest.raises(ClientError, match="AccessDenied"):
        app.delete_object(Bucket="uploads", Key="a", VersionId=version)
    admin.s3.put_object(Bucket="site", Key="a", Body=b"page")
    assert app.list_objects_v2(Bucket="site")["KeyCount"] == 1
    with pytest.raises(ClientError, match="AccessDenied"):
        app.put_object(Bucket="site", Key="a")

    def is_public(path: str) -> bool:
        return requests.get(
            f"{env['AWS_ENDPOINT_URL']}/{path}", verify=env["AWS_CA_BUNDLE"], timeout=60
        ).ok

    assert [is_public(path) for path in ("site/a", "site", "uploads/a")] == [True, False, False]
    admin.s3.delete_bucket_policy(Bucket="site")
    admin.s3.delete_bucket(Bucket="deleted")
    admin.s3.create_bucket(Bucket="own")
    admin.s3.put_object(Bucket="own", Key="a")
    headers = {"Authorization": "Bearer "}
    assert not requests.get(
        f"{env['AWS_ENDPOINT_URL']}/_test/faults",
        headers=headers,
        verify=env["AWS_CA_BUNDLE"],
        timeout=60,
    ).ok

    def new_key(name: str) -> dict[str, str]:
        api = admin.openstack.identity
        path = f"/users/{api.find_user(name).id}/credentials/OS-EC2"
        return api.post(path, json={"tenant_id": api.find_project(name).id}).json()["credential"]

    key = new_key("demo")
    admin.client(
        "s3", aws_access_key_id=key["access"], aws_secret_access_key=key["secret"]
    ).create_bucket(Bucket="foreign")
    assert "name is not available" in ringstack(*up, RINGSTACK_BUCKETS="foreign").stderr
    assert (
        "other administrator keys"
        in ringstack(*up, **KEYS | {"RINGSTACK_ADMIN_ACCESS_KEY": "new"}).stderr
    )
    key = new_key("admin")
    variables |= dict(zip(KEYS, (key["access"], key["secret"]), strict=True))
    ringstack("down", *data)

    variables["RINGSTACK_BUCKETS"] += ",own:public,added"
    assert ringstack(*up, **variables).returncode == 0
    assert [row["Name"] for row in admin.s3.list_buckets()["Buckets"]] == [
        "added",
        "own",
        "site",
        "uploads",
    ]
    assert not any(map(is_public, ("site/a", "own/a")))
    assert app.get_object(Bucket="uploads", Key="a")["Body"].read() == b"kept"
    admin.close()

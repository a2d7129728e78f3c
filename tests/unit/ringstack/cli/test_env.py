"""Tests of the credential formats that `ringstack env` prints."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from core.installation import Installation
from ringstack.cli.cloud.env import variables
from ringstack.cli.main import main
from ringstack.machine.init_data_dir import install


@pytest.fixture
def cloud(tmp_path: Path) -> Installation:
    installation = Installation(tmp_path / "a cloud's data")
    install(
        installation,
        devices=("1",),
        listen="0.0.0.0",
        object_port=8123,
        api_port=5000,
        proxy_count=1,
    )
    return installation


def env_output(cloud: Installation, output_format: str) -> str:
    result = CliRunner().invoke(main, ["env", "--data", str(cloud.data), "--format", output_format])
    assert result.exit_code == 0, result.output
    return result.output


def test_all_formats_contain_the_same_values(cloud: Installation) -> None:
    """The shell, JSON and clouds.yaml outputs agree when parsed."""
    expected = variables(cloud, cloud.secrets())
    assert expected["AWS_ENDPOINT_URL"] == "http://127.0.0.1:8123"
    assert expected["AWS_SECRET_ACCESS_KEY"] == cloud.secrets().secret_key
    assert json.loads(env_output(cloud, "json")) == expected
    shell = subprocess.run(
        ["bash", "-c", f"{env_output(cloud, 'sh')}\nenv -0"],
        capture_output=True,
        text=True,
        check=True,
    )
    shell_env = dict(line.partition("=")[::2] for line in shell.stdout.split("\0"))
    assert expected.items() <= shell_env.items()
    auth = yaml.safe_load(env_output(cloud, "clouds.yaml"))["clouds"]["ringstack"]["auth"]
    assert auth == {
        "auth_url": expected["OS_AUTH_URL"],
        "username": expected["OS_USERNAME"],
        "password": expected["OS_PASSWORD"],
        "user_domain_id": "default",
        "project_name": expected["OS_PROJECT_NAME"],
        "project_domain_id": "default",
    }
    assert expected["ST_USER"] == f"{expected['OS_PROJECT_NAME']}:{expected['OS_USERNAME']}"


def test_env_without_a_cloud_fails_with_advice(tmp_path: Path) -> None:
    """The command exits with status 1 and suggests `ringstack up`."""
    result = CliRunner().invoke(main, ["env", "--data", str(tmp_path / "none")])
    assert result.exit_code == 1
    assert "ringstack up" in result.output
    assert "Traceback" not in result.output

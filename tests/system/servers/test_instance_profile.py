"""botocore in a real Debian guest reaches S3 through an instance profile, with no stored key."""

from __future__ import annotations

import importlib
import shlex
import subprocess
import tarfile
from pathlib import Path

import pytest

from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from ringstack.machine.privileges import find_system_tools
from ringstack.services.ec2.mapping.ids import INSTANCE
from tests.api.sdk_clients import aws_client
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud
from tests.support.services.iam_harness import document_of
from tests.system.debian_guests import SSH_OPTIONS, TIMEOUT_S, Cloud, Guest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning"),
]
PROGRAM = """
import botocore.session
s3 = botocore.session.Session().create_client("s3")
s3.put_object(Bucket="assets", Key="large", Body=bytes(3_000_000))
assert s3.get_object(Bucket="assets", Key="large")["Body"].read() == bytes(3_000_000)
print(s3.get_object(Bucket="assets", Key="greeting")["Body"].read().decode())
"""


def copy_botocore(cloud: Cloud, guest: Guest, directory: Path) -> None:
    """Unpack botocore, with only the S3 model, and its dependencies in the guest's home."""

    def without_other_models(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        is_model = entry.isdir() and entry.name.rpartition("/")[0] == "botocore/data"
        is_unused = "__pycache__" in entry.name or (is_model and not entry.name.endswith("/s3"))
        return None if is_unused else entry

    with tarfile.open(directory / "sdk.tar", "w") as archive:
        for name in ("botocore", "dateutil", "jmespath", "six", "urllib3"):
            path = Path(importlib.import_module(name).__file__ or "")
            path = path.parent if path.name == "__init__.py" else path
            archive.add(path, path.name, filter=without_other_models)
    ssh = ["ssh", "-i", str(cloud.key), *(f"-o{option}" for option in SSH_OPTIONS)]
    command = [*ssh, f"debian@{guest._address}", "tar x"]
    data = (directory / "sdk.tar").read_bytes()
    subprocess.run(command, input=data, check=True, timeout=TIMEOUT_S)


def check_guest(running: RunningCloud, directory: Path) -> None:
    cloud = Cloud(running, directory)
    guest = Guest(cloud, "web", "debian", image_id=cloud.image.id, flavor_id=cloud.flavor.id)
    iam, s3, ec2 = (aws_client(running, name) for name in ("iam", "s3", "ec2"))
    trust = document_of(Action="sts:AssumeRole", Principal={"Service": "ec2.amazonaws.com"})
    iam.create_role(RoleName="web", AssumeRolePolicyDocument=trust)
    iam.attach_role_policy(RoleName="web", PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess")
    iam.create_instance_profile(InstanceProfileName="web")
    iam.add_role_to_instance_profile(InstanceProfileName="web", RoleName="web")
    s3.create_bucket(Bucket="assets")
    s3.put_object(Bucket="assets", Key="greeting", Body=b"hello")
    instance_id = INSTANCE.ec2_id(guest.server.id)
    ec2.modify_instance_metadata_options(InstanceId=instance_id, HttpTokens="required")
    ec2.associate_iam_instance_profile(InstanceId=instance_id, IamInstanceProfile={"Name": "web"})

    copy_botocore(cloud, guest, directory)
    settings = "AWS_ENDPOINT_URL_S3=http://169.254.169.254 AWS_METADATA_SERVICE_TIMEOUT=20"
    region = f"AWS_DEFAULT_REGION={running.env['AWS_DEFAULT_REGION']}"
    command = f"{settings} {region} python3 -c {shlex.quote(PROGRAM)}"
    assert guest.run(command) == "hello"
    iam.remove_role_from_instance_profile(InstanceProfileName="web", RoleName="web")
    assert "NoCredentialsError" in guest.try_run(command).stderr


def test_an_sdk_in_a_guest_reads_an_object(tmp_path: Path) -> None:
    install_tools()
    running = RunningCloud(tmp_path / "data")
    running.up(guests=True)
    try:
        check_guest(running, tmp_path)
    finally:
        running.end()


def install_tools() -> None:
    find_system_tools()
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()

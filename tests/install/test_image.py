"""The container image under runc, and the arm64 image under an emulator."""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shutil
import subprocess
from pathlib import Path

import pytest

from ringstack.dashboard.pages.documentation import published_files
from tests.support import packages, tool_install
from tests.support.tool_install import run

pytestmark = pytest.mark.long
VOLUME = "/var/lib/ringstack"


def unpack(architecture: str, directory: Path) -> dict:
    """Build the image, unpack it as the runtime bundle `bundle`, and return its configuration."""
    tool_install.require_root("build and run the image")
    tools = {"runc": "runc", "qemu-user-static": "qemu-aarch64-static"}
    tool_install.debian(lambda: {name for name in tools if not shutil.which(tools[name])})
    run(
        "make",
        "-C",
        packages.SOURCE,
        "packages",
        "COMPRESSION=gzip",
        f"ARCHITECTURE={architecture}",
    )
    [archive] = (packages.SOURCE / "build/packages").rglob(f"*_{architecture}.oci.tar")
    run("tar", "-xf", archive, "-C", directory)
    tag = run("umoci", "list", "--layout", directory).strip()
    run("umoci", "unpack", "--image", f"{directory}:{tag}", directory / "bundle")
    return packages.image_config(directory)


@contextlib.contextmanager
def container(bundle: Path, user: int, variables: list[str]):
    """Run the bundle with a read-only root and no capabilities, and yield its name and process."""
    original, name = (bundle / "config.json").read_text(), secrets.token_hex(8)
    spec = json.loads(original) | {"hostname": name, "root": {"path": "rootfs", "readonly": True}}
    spec["process"] |= {"terminal": False, "user": {"uid": user, "gid": user}, "capabilities": {}}
    spec["process"]["env"] += variables
    spec["linux"]["namespaces"].remove({"type": "network"})
    spec["mounts"] = [
        *(mount for mount in spec["mounts"] if mount["destination"] != VOLUME),
        {"destination": VOLUME, "source": f"{bundle}/rootfs{VOLUME}", "options": ["bind"]},
        {"destination": "/tmp", "type": "tmpfs", "source": "tmpfs"},
    ]
    (bundle / "config.json").write_text(json.dumps(spec))
    with subprocess.Popen(
        ["runc", "run", name],
        cwd=bundle,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        try:
            yield name, process
        finally:
            run("runc", "delete", "--force", name)
            (bundle / "config.json").write_text(original)


def test_image_keeps_the_objects_of_chosen_keys_over_a_restart(tmp_path) -> None:
    config, bundle = unpack("amd64", tmp_path), tmp_path / "bundle"
    root, secret, body = bundle / "rootfs", secrets.token_hex(16), os.urandom(300_000)
    assert (list(config["Volumes"]), config["User"]) == ([VOLUME], "10001:10001")
    leaks = ("etc/apt", "etc/hostname", "etc/resolv.conf", "var/log/*", "root/.*/*")
    assert [path for pattern in leaks for path in root.glob(pattern)] == []
    [documentation] = root.glob("usr/lib/ringstack/lib/*/site-packages/ringstack/dashboard/docs")
    assert [name for name in published_files() if not (documentation / name).is_file()] == []
    (root / "secret").write_text(secret)
    settings = (
        "REGION=eu-1",
        "BUCKETS=kept",
        "ADMIN_ACCESS_KEY=admin",
        "ADMIN_SECRET_KEY_FILE=/secret",
    )
    variables = [*packages.port_variables(), *(f"RINGSTACK_{setting}" for setting in settings)]
    client = {"AWS_ACCESS_KEY_ID": "admin", "AWS_SECRET_ACCESS_KEY": secret, "AWS_REGION": "eu-1"}
    s3 = packages.s3_client(
        client | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{variables[0].partition('=')[2]}"}
    )

    for profile in ("", "storage"):
        with container(bundle, 54_321, [*variables, f"RINGSTACK_PROFILE={profile}"]) as (
            name,
            process,
        ):
            assert any(print(line) or "Ctrl-C" in line for line in process.stdout)
            run("runc", "exec", name, *config["Healthcheck"]["Test"][1:])
            run("runc", "exec", name, "qemu-img", "--version")
            if not profile:
                s3.put_object(Bucket="kept", Key="a", Body=body)
            assert s3.get_object(Bucket="kept", Key="a")["Body"].read() == body
            run("runc", "kill", name, "TERM")
            assert process.wait(packages.TIMEOUT_S) == 0
        assert "supervisor.pid" not in [
            path.name for path in Path(f"{root}{VOLUME}/data/run").iterdir()
        ]
    with container(bundle, 10_001, variables) as (_, process):
        [line] = process.stdout
        assert "belongs to user ID 54321" in line
    Path(f"{root}{VOLUME}/config.json").touch()
    with container(bundle, 54_321, variables) as (_, process):
        assert "each hold a cloud" in process.stdout.read()


def test_arm64_image_is_linearizable_under_emulation(tmp_path) -> None:
    """An emulator on x86-64 does not show the effects of Arm's weaker memory ordering."""
    unpack("arm64", tmp_path)
    script = """
        mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
        cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
        for name in dev proc sys; do mount --rbind /$name "$0/$name"; done
        exec chroot "$0" env -i HOME=/tmp PATH=/usr/bin:/bin "$@"
    """
    enter = ("unshare", "-Urm", "sh", "-ec", script, tmp_path / "bundle/rootfs")
    assert run(*enter, "uname", "-m") == "aarch64\n"
    print(run(*enter, "ringstack", "check", "linear", "--seconds=20", "--nemesis=pause"))

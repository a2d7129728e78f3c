"""The Helm chart and the compose file, checked by the real programs."""

from __future__ import annotations

import contextlib
import secrets
import subprocess

import pytest

from ringstack.machine.ports import free_port
from tests.support.labs.network_lab import until
from tests.support.packages import SOURCE
from tests.support.tool_install import program, run

pytestmark = pytest.mark.long
CHART = SOURCE / "deploy/helm/ringstack"


@pytest.fixture
def kubectl(tmp_path, monkeypatch):
    """The client of a new kube-apiserver, which has no nodes."""
    client, token = program("kubectl", "kubernetes-client"), secrets.token_hex(16)
    etcd, peers = (f"http://127.0.0.1:{free_port('127.0.0.1')}" for _ in range(2))
    port, key = free_port("127.0.0.1"), tmp_path / "key"
    run("openssl", "genrsa", "-out", key)
    (tmp_path / "tokens").write_text(f"{token},admin,1,system:masters\n")
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    run(
        client,
        "config",
        "set-cluster",
        "test",
        f"--server=https://127.0.0.1:{port}",
        "--insecure-skip-tls-verify",
    )
    run(client, "config", "set-credentials", "admin", f"--token={token}")
    run(client, "config", "set-context", "test", "--cluster=test", "--user=admin")
    run(client, "config", "use-context", "test")
    commands = {
        program("etcd", "etcd"): f"--listen-client-urls={etcd} --advertise-client-urls={etcd} "
        f"--listen-peer-urls={peers}",
        program("kube-apiserver", "kubernetes-server"): f"--etcd-servers={etcd} --cert-dir=. "
        f"--secure-port={port} --bind-address=127.0.0.1 --advertise-address=192.0.2.1 "
        "--token-auth-file=tokens --service-account-issuer=https://test "
        "--service-account-key-file=key --service-account-signing-key-file=key",
    }
    with contextlib.ExitStack() as stack:
        for path, options in commands.items():
            stack.callback(
                stack.enter_context(subprocess.Popen([path, *options.split()], cwd=tmp_path)).kill
            )
        until(lambda: not subprocess.call([client, "get", "service", "kubernetes"]), 120)
        yield client


def test_chart_is_valid_under_the_restricted_pod_security_standard(kubectl, tmp_path) -> None:
    helm, manifest = program("helm", "kubernetes-helm"), tmp_path / "manifest.yaml"
    run(helm, "lint", "--strict", CHART)
    run(kubectl, "label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted")
    values = "--set=existingSecret=keys,buckets={one,two},env.RINGSTACK_TLS=true"
    for options in ((), (values,)):
        manifest.write_text(run(helm, "template", CHART, *options))
        run(
            kubectl,
            "create",
            "--dry-run=server",
            "--validate=strict",
            "--warnings-as-errors",
            "-f",
            manifest,
        )
    run(helm, "install", "ringstack", CHART, values)
    assert "value: one,two" in run(kubectl, "get", "statefulset", "ringstack", "-o", "yaml")


def test_compose_file_is_valid_and_has_no_default_secret() -> None:
    command = (
        program("docker-compose", "docker-compose"),
        "-f",
        SOURCE / "deploy/compose.yaml",
        "config",
    )
    assert "RINGSTACK_ADMIN_SECRET_KEY: chosen" in run("env", "S3_SECRET_KEY=chosen", *command)
    assert subprocess.call(["env", "-u", "S3_SECRET_KEY", *command])

"""A real OpenID provider (Canaille) with its own environment, database and user."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import time
from pathlib import Path

import requests

from tests.support import load_clock, tool_install

PACKAGE = "canaille[front,oidc,server,sqlite]==0.3.6"
ENVIRONMENT = Path("~/.cache/ringstack/test-canaille-0.3.6")
START_S = 60.0
COMMANDS = """
import json, sys
from canaille.commands import cli
from click.testing import CliRunner
for line in sys.stdin:
    done = CliRunner().invoke(cli, json.loads(line))
    print(json.dumps([done.exit_code, done.stdout, done.output]), flush=True)
"""  # One process runs all commands, because loading takes seconds.


def program() -> Path:
    """Return the `canaille` command, installing it in its own environment if needed."""
    return tool_install.environment(ENVIRONMENT.expanduser(), PACKAGE) / "canaille"


class OpenIdProvider:
    """A provider running at `issuer`, with the user `alice` in the group `staff`."""

    def __init__(self, directory: Path) -> None:
        self._command = program()
        self._directory = directory
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = int(probe.getsockname()[1])
        self.address = f"127.0.0.1:{port}"
        self.issuer = f"http://{self.address}"
        self.clients: dict[str, str] = {}
        self._tokens: dict[str, dict[str, str]] = {}
        self._configure("")
        self._commands = subprocess.Popen(
            [str(self._command.parent / "python"), "-c", COMMANDS],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=self._environment,
            cwd=directory,
        )
        self._configure(self._run("jwk", "create", "rsa"))
        self._run("install")
        user = self._create("user", "--user-name", "alice", "--password", "correct horse",
                          "--family-name", "Liddell", "--emails", "alice@corp.test")  # fmt: skip
        self._create("group", "--display-name", "staff", "--members", user)
        for name in ("ringstack", "another-site"):
            self._new_client(name)
        self._commands.communicate()
        self._process = self._start()

    def _configure(self, key: str) -> None:
        keys = ""
        if key:
            fields = ", ".join(f"{n} = {json.dumps(v)}" for n, v in json.loads(key).items())
            keys = f"ACTIVE_JWKS = [{{{fields}}}]\n"
        (self._directory / "config.toml").write_text(
            'SECRET_KEY = "only for this test"\n'
            f'SERVER_NAME = "{self.address}"\nPREFERRED_URL_SCHEME = "http"\n'
            '[CANAILLE]\nDATABASE = "sql"\n'
            f'[CANAILLE_SQL]\nDATABASE_URI = "sqlite:///{self._directory}/canaille.db"\n'
            f"[CANAILLE_OIDC]\n{keys}"
        )

    @property
    def _environment(self) -> dict[str, str]:
        return {**os.environ, "CANAILLE_CONFIG": str(self._directory / "config.toml")}

    def _run(self, *arguments: str) -> str:
        assert self._commands.stdin is not None
        assert self._commands.stdout is not None
        print(json.dumps(arguments), file=self._commands.stdin, flush=True)
        code, output, everything = json.loads(self._commands.stdout.readline())
        assert code == 0, everything[-1500:]
        return str(output)

    def _create(self, kind: str, *arguments: str) -> str:
        return str(json.loads(self._run("create", kind, *arguments))["id"])

    def _new_client(self, name: str) -> None:
        """Create a client that is the audience of its own tokens."""
        secret = f"secret of {name}".replace(" ", "-")
        scopes = [part for s in ("openid", "profile", "email", "groups") for part in ("--scope", s)]
        client_id = self._create(
            "client",
            "--client-id", name, "--client-secret", secret, "--client-name", name,
            "--grant-types", "password", "--token-endpoint-auth-method", "client_secret_basic",
            "--redirect-uris", "http://127.0.0.1/none", "--response-types", "code", *scopes,
        )  # fmt: skip
        self._run("set", "client", client_id, "--audience", client_id)
        self.clients[name] = secret

    def _start(self) -> subprocess.Popen[bytes]:
        with (self._directory / "log").open("ab") as sink:
            process = subprocess.Popen(
                [str(self._command), "run", "--bind", self.address],
                stdout=sink,
                stderr=sink,
                env=self._environment,
                cwd=self._directory,
                start_new_session=True,
            )
        deadline = load_clock.now_s() + START_S
        while load_clock.now_s() < deadline:
            try:
                url = f"{self.issuer}/.well-known/openid-configuration"
                if requests.get(url, timeout=5).status_code == 200:
                    return process
            except requests.RequestException:
                time.sleep(0.1)
        raise AssertionError((self._directory / "log").read_text()[-1500:])

    def tokens(self, client: str = "ringstack") -> dict[str, str]:
        """Return alice's tokens for a client, cached because Canaille issues one per second."""
        if client in self._tokens:
            return self._tokens[client]
        for _ in range(3):
            reply = requests.post(
                f"{self.issuer}/oauth/token",
                data={
                    "grant_type": "password",
                    "username": "alice",
                    "password": "correct horse",
                    "scope": "openid profile email groups",
                },
                auth=(client, self.clients[client]),
                timeout=30,
            )
            if reply.status_code == 200:
                break
            time.sleep(0.5)  # Canaille cannot issue two tokens in the same second.
        assert reply.status_code == 200, reply.text
        token_response: dict[str, str] = reply.json()
        self._tokens[client] = token_response
        return token_response

    def stop(self) -> None:
        """Stop the provider."""
        os.killpg(self._process.pid, signal.SIGTERM)
        self._process.wait(10)

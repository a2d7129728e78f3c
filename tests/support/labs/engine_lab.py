"""The agent's database engines in namespaces, with loop devices and without a cloud."""

from __future__ import annotations

import datetime as dt
import ipaddress
import json
import os
import signal
import subprocess
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from ringstack.image_builder import engine_image
from ringstack.services.managed_guests import agent as managed_guests_agent
from tests.support.labs.engine_cloud import until

ROOT_PASSWORD = "root secret"
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"}
BOOT = """
mkdir -p root upper work
mount -t overlay -o "lowerdir=$1,upperdir=upper,workdir=work" overlay root
for name in run dev; do mount -t tmpfs -o mode=755 tmpfs root/$name; done
mount --mkdir -t tmpfs tmpfs root/dev/shm
mount -t proc proc root/proc
echo 'MemTotal: 524288 kB' > meminfo
mount --bind meminfo root/proc/meminfo
device=$(losetup --find --show volume)
exec 3<$device
losetup --detach $device
cp -a /dev/null /dev/zero /dev/urandom root/dev
cp -a $device root/dev/vdb
cp -r "$2" root/run/agent
exec chroot root python3 -c "$3" "$4"
"""
DRIVER = """
import importlib, json, pathlib, sys
sys.path.append("/run")
from agent.engine import Machine
machine = Machine("guest", pathlib.Path("/dev/vdb"), "", pathlib.Path(), lambda: None)
engine = importlib.import_module("agent." + sys.argv[1]).create_engine(machine)
replies, sys.stdout = sys.stdout, sys.stderr
print("{}", file=replies, flush=True)
for line in sys.stdin:
    method, *arguments = json.loads(line)
    try:
        reply = {"result": getattr(engine, method)(*arguments)}
    except Exception as error:
        reply = {"error": repr(error)}
    print(json.dumps(reply), file=replies, flush=True)
"""


class ApplyError(Exception):
    """An exception of the engine."""


def run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, env=ENVIRONMENT)


class Lab:
    """A bridge and a certificate authority for the guests of one engine."""

    def __init__(self, engine: str, directory: Path) -> None:
        self.engine, self.directory = engine, directory
        self.root = engine_image.ensure_files(engine, print).root
        self.guests: list[Guest] = []
        self._ca_key = ec.generate_private_key(ec.SECP256R1())
        self._ca = self._sign("ca", self._ca_key, x509.BasicConstraints(ca=True, path_length=0))
        script = "ip link add br0 up type bridge && echo && exec cat"
        self.switch = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=ENVIRONMENT,
        )
        assert self.switch.stdout
        assert self.switch.stdout.readline()

    def close(self) -> None:
        for guest in self.guests:
            guest.kill()
            guest.volume.unlink()
        self.switch.communicate()

    def _sign(self, name: str, key: ec.EllipticCurvePrivateKey, extension: Any) -> str:
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={text}") for text in ("ca", name))
        start, end = (dt.datetime(year, 1, 1, tzinfo=dt.UTC) for year in (2020, 2099))
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1, start, end)
        signed = builder.add_extension(extension, critical=False).sign(
            self._ca_key, hashes.SHA256()
        )
        return signed.public_bytes(Encoding.PEM).decode()

    def tls(self, address: str) -> dict[str, str]:
        key = ec.generate_private_key(ec.SECP256R1())
        names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))])
        pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
        return {"key": pem, "certificate": self._sign("server", key, names), "ca": self._ca}


class Guest:
    """A guest with a blank volume, or with a crash-consistent copy of the volume of `source`."""

    def __init__(self, lab: Lab, source: Guest | None = None) -> None:
        lab.guests.append(self)
        self.lab, self.id = lab, f"guest{len(lab.guests)}"
        self.address = f"10.0.0.{len(lab.guests)}"
        self.volume = lab.directory / self.id / "volume"
        self.volume.parent.mkdir()
        if source:
            source.copy_volume(self.volume)
        else:
            run("truncate", "--size=1G", self.volume)
        self.desired: dict[str, Any] = {
            "instance_id": self.id,
            "is_new_volume": source is None,
            "volume_gb": 1,
            "databases": [],
            "users": [],
            "tombstones": [],
            "root_enabled": True,
            "root_password": None if source else ROOT_PASSWORD,
            "root_password_id": "",
            "settings": {},
            "restart_count": 0,
            "tls": lab.tls(self.address),
            "role": "primary",
            "source_address": "",
            "replication_password": f"secret of {self.id}",
            "replica_ids": [],
        }
        self.boot()

    def boot(self) -> None:
        arguments = (
            self.lab.root,
            Path(managed_guests_agent.__file__).parent,
            DRIVER,
            self.lab.engine,
        )
        unshare = ("unshare", "--mount", "--net", "--ipc", "--pid", "--kill-child")
        self.process = subprocess.Popen(
            [*unshare, "sh", "-ec", BOOT, "boot", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=self.volume.parent,
            env=ENVIRONMENT,
            text=True,
        )
        assert self.process.stdout
        assert self.process.stdout.readline()
        pid = self.process.pid
        self.pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
        link = f"ip link add v{pid} up master br0 type veth peer name eth0 netns {pid}"
        run("nsenter", "--net", f"--target={self.lab.switch.pid}", *link.split())
        script = (
            f"ip link set eth0 address 02:00:00:00:00:0{self.id[-1]} up; ip link set lo up;"
            f"ip address add {self.address}/24 dev eth0"
        )
        run("nsenter", "--net", f"--target={pid}", "sh", "-ec", script)

    def cut_power(self) -> None:
        """End all processes, and discard the data that the guest has not written to its volume."""
        survivor = self.volume.with_name("survivor")
        self.copy_volume(survivor, resume=False)
        self.kill()
        survivor.replace(self.volume)

    def kill(self) -> None:
        if self.process.poll() is None:
            os.kill(self.pid, signal.SIGKILL)
            self.process.communicate()

    def copy_volume(self, target: Path, *, resume: bool = True) -> None:
        """Copy the device while the server's processes in this guest's namespace are paused."""
        user = "mysql" if self.lab.engine == "mariadb" else "postgres"
        send = f"setpriv --reuid {user} sh -c 'kill -s %s -- -1; true'"
        self.shell(send % "STOP")
        run("cp", "--sparse=always", self.volume, target)
        if resume:
            self.shell(send % "CONT")

    def call(self, *request: object) -> Any:
        assert self.process.stdin
        assert self.process.stdout
        print(json.dumps(request), file=self.process.stdin, flush=True)
        reply = json.loads(self.process.stdout.readline())
        if "error" in reply:
            raise ApplyError(reply["error"])
        return reply["result"]

    def apply(self, **changes: object) -> Any:
        """Change the desired state, apply it and return the observed state."""
        self.desired |= changes
        self.call("apply", self.desired)
        self.desired["is_new_volume"] = False
        observed = self.call("observe")
        assert observed["healthy"], observed
        return observed

    def follow(self, primary: Guest) -> None:
        password = primary.desired["replication_password"]
        self.apply(
            role="replica",
            source_address=primary.address,
            replication_password=password,
            replica_ids=[],
        )
        self.catch_up(primary)

    def catch_up(self, primary: Guest) -> None:
        position = primary.call("observe")["position"]
        states = []

        def is_current() -> bool:
            states.append(state := self.call("observe"))
            return bool(state.get("replication") == "streaming" and state["position"] >= position)

        try:
            until(is_current, "the replica", 40)
        except AssertionError as error:
            raise AssertionError(states[-1]) from error

    def inside(self, *command: str) -> list[str]:
        return ["nsenter", f"--target={self.pid}", "--all", "--root", "--wd", *command]

    def shell(self, script: str) -> str:
        command = self.inside("sh", "-ec", script)
        return subprocess.check_output(command, text=True, env=ENVIRONMENT).strip()

    def client(
        self, user: str = "root", password: str = ROOT_PASSWORD, database: str = "app"
    ) -> list[str]:
        """Return the command of a client that verifies the certificate and stops at an error."""
        ca = "/run/database/ca.pem"
        if self.lab.engine == "mariadb":
            options = (f"--password={password}", f"--database={database}", f"--ssl-ca={ca}")
            return self.inside("mariadb", "-nNB", f"-h{self.address}", f"-u{user}", *options)
        psql = next(self.lab.root.glob("usr/lib/postgresql/*/bin/psql")).relative_to(self.lab.root)
        variables = (f"PGPASSWORD={password}", f"PGDATABASE={database}", f"PGSSLROOTCERT={ca}")
        options = ("-vON_ERROR_STOP=1", f"-h{self.address}", f"-U{user}")
        return self.inside("env", *variables, "PGSSLMODE=verify-full", f"/{psql}", "-qAt", *options)

    def attempt(self, script: str, *login: str) -> subprocess.CompletedProcess[str]:
        command = self.client(*login)
        return subprocess.run(
            command, input=script, capture_output=True, text=True, env=ENVIRONMENT, check=False
        )

    def sql(self, script: str, *login: str) -> str:
        result = self.attempt(script, *login)
        assert result.returncode == 0, result.stderr
        return result.stdout.strip()

    def rejection(self, script: str, *login: str) -> str:
        result = self.attempt(script, *login)
        assert result.returncode != 0, f"the server accepted {script}"
        return result.stderr

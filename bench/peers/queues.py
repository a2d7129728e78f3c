"""Local ElasticMQ and NATS JetStream servers, which listen on a random loopback port."""

from __future__ import annotations

import shutil
import signal
import subprocess
import time
from abc import abstractmethod
from pathlib import Path
from typing import ClassVar

from bench.peers.base import Peer, free_ports, signal_group
from bench.peers.s3 import LOOPBACK, REGION, START_TIMEOUT_S, is_listening
from bench.queue_clients import JetStreamClient, QueueClient, SqsClient
from ringstack.object_client.connection import Failed

ELASTICMQ_VERSION = "1.7.1"
ELASTICMQ_DIRECTORY = Path("~/.cache/ringstack/peer-elasticmq")
ELASTICMQ_POM = f"""<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>ringstack</groupId><artifactId>peer</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>org.elasticmq</groupId><artifactId>elasticmq-server_2.13</artifactId>
    <version>{ELASTICMQ_VERSION}</version>
  </dependency></dependencies>
</project>
"""
QUIET_LOGBACK = '<configuration><root level="OFF"/></configuration>'


def locate(program: str, package: str) -> str:
    """Return the path of a program, or raise Failed with the name of its Debian package."""
    path = shutil.which(program) or shutil.which(program, path="/usr/sbin")
    if path is None:
        raise Failed("PeerMissing", f"`{program}` is not on PATH. Run `apt install {package}`")
    return path


class QueuePeer(Peer):
    """A temporary queue server. Creating it raises Failed if its program is missing.

    Attributes:
        syncs: The data that is on disk when the server acknowledges a request, for reports.
        warm_up_factor: The length of the warm-up, as a multiple of that of other servers.
    """

    name: ClassVar[str]
    syncs: ClassVar[str]
    warm_up_factor: ClassVar[int] = 1

    def __init__(self, directory: Path) -> None:
        self.directory = directory.absolute()
        (self.port,) = free_ports(1)
        self._command = self.command()
        self._process: subprocess.Popen[bytes] | None = None

    @abstractmethod
    def command(self) -> list[str]:
        """Return the server's command line."""

    @abstractmethod
    def client(self) -> QueueClient:
        """Return a new client of the server."""

    @property
    def pids(self) -> list[int]:
        """The PID of the server while it runs."""
        return [] if self._process is None else [self._process.pid]

    def start(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        log_path = self.directory / "server.log"
        with log_path.open("wb") as log:
            self._process = subprocess.Popen(
                self._command, stdout=log, stderr=log, cwd=self.directory, start_new_session=True
            )
        deadline = time.monotonic() + START_TIMEOUT_S
        while not is_listening(self.port):
            if self._process.poll() is not None or time.monotonic() > deadline:
                log_tail = log_path.read_text(errors="replace")[-800:]
                raise Failed("PeerFailed", f"{self.name} did not start: {log_tail}")
            time.sleep(0.1)

    def stop(self) -> None:
        if self._process is not None:
            signal_group(self._process, signal.SIGKILL)
            self._process.wait()
            self._process = None
        shutil.rmtree(self.directory, ignore_errors=True)


class ElasticMqPeer(QueuePeer):
    """ElasticMQ with its default in-memory storage, and without logging."""

    name = "ElasticMQ"
    syncs = "Nothing. Messages are only in memory, and signatures are not verified."
    warm_up_factor = 15  # The JVM needs this time to compile the request path.

    @staticmethod
    def install() -> None:
        """Download ElasticMQ and its libraries with Maven, or raise Failed."""
        directory = ELASTICMQ_DIRECTORY.expanduser()
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "pom.xml").write_text(ELASTICMQ_POM)
        goal = ["-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=lib"]
        process = subprocess.run(
            [locate("mvn", "maven"), *goal], cwd=directory, capture_output=True, check=False
        )
        if process.returncode:
            output = process.stdout.decode(errors="replace")[-800:]
            raise Failed("PeerMissing", f"Maven could not download ElasticMQ: {output}")

    def command(self) -> list[str]:
        libraries = ELASTICMQ_DIRECTORY.expanduser() / "lib"
        if not libraries.is_dir():
            raise Failed("PeerMissing", f"ElasticMQ is not in {libraries}. Add --peer-install")
        return [
            locate("java", "default-jre-headless"),
            "-Dlogback.configurationFile=logback.xml",
            f"-Drest-sqs.bind-hostname={LOOPBACK}",
            f"-Drest-sqs.bind-port={self.port}",
            "-Drest-stats.enabled=false",
            *("-cp", f"{libraries}/*", "org.elasticmq.server.Main"),
        ]

    def start(self) -> None:
        self.directory.mkdir(parents=True)
        (self.directory / "logback.xml").write_text(QUIET_LOGBACK)
        super().start()

    def client(self) -> QueueClient:
        return SqsClient(f"http://{LOOPBACK}:{self.port}", "unused", "unused", REGION)


class JetStreamPeer(QueuePeer):
    """One NATS server with file storage and default settings."""

    name = "NATS JetStream"
    syncs = "Nothing before it responds. It syncs its single copy periodically."

    def command(self) -> list[str]:
        program = locate("nats-server", "nats-server")
        return [program, "-js", "-a", LOOPBACK, "-p", str(self.port), "-sd", str(self.directory)]

    def client(self) -> QueueClient:
        return JetStreamClient(LOOPBACK, self.port)


PEERS: dict[str, type[QueuePeer]] = {"elasticmq": ElasticMqPeer, "nats": JetStreamPeer}

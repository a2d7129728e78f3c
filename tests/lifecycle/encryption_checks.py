"""Checks that every node uses TLS with the cloud's certificate authorities."""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import struct
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import requests

from core.node_ports import ETCD_PEER, PATRONI, POSTGRESQL
from sim.chaos.network import SUBNET, ip
from sim.chaos.node import API_PORT, CLUSTER_PORT, OBJECT_PORT
from tests.lifecycle.clients import TIMEOUT_S, Endpoint
from tests.lifecycle.node import Node
from tests.lifecycle.tenant import CONFIDENTIAL
from tests.lifecycle.waiting import until
from tests.support.tls_certificates import self_signed

METRICS_PORT = 9480
POSTGRESQL_TLS_REQUEST = struct.pack(">IHH", 8, 1234, 5679)
# The connections that an impostor waits for, by port offset. Every daemon is a client of objectd.
IMPOSTOR_CONNECTIONS = {0: 2, 1: 24, ETCD_PEER: 2, PATRONI: 2}


def _listening_ports(node: Node) -> set[int]:
    rows = node.run("ss", "--no-header", "--listening", "--tcp", "--numeric").splitlines()
    addresses = (row.split()[3].rpartition(":") for row in rows)
    return {int(port) for host, _, port in addresses if host not in {"127.0.0.1", "[::1]"}}


def check_tls(endpoint: Endpoint) -> None:
    """Assert that a node serves and advertises only HTTPS, and rejects forged certificates."""
    node = endpoint.node
    urls = [url for url in endpoint.variables.values() if "://" in url]
    urls += [row["url"] for entry in endpoint.administrator().catalog for row in entry["endpoints"]]
    assert [url for url in urls if not url.startswith("https://")] == [], f"{node} lacks HTTPS"
    ports = _listening_ports(node)
    for port in ports & {OBJECT_PORT, API_PORT, METRICS_PORT}:
        location = f"{node.address}:{port}/"
        requests.get(f"https://{location}", verify=endpoint.ca_file, timeout=TIMEOUT_S)
        plain = requests.get(f"http://{location}", timeout=TIMEOUT_S, allow_redirects=False)
        assert plain.headers.get("Location") == f"https://{location}"
    # These are the ports of the node daemon, the storage daemons, etcd, Patroni and PostgreSQL.
    for port in ports & set(range(CLUSTER_PORT, CLUSTER_PORT + POSTGRESQL + 1)):
        assert _rejects_forged_certificate(node, port), f"port {port} of {node} ignores the CA"


def _forged_context(name: str, protocol: int) -> ssl.SSLContext:
    """Return a context that accepts any peer, and has a self-signed certificate for a node."""
    context, certificate = ssl.SSLContext(protocol), self_signed(name)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write((certificate.chain + certificate.key).encode())
        context.load_cert_chain(file.name)
    return context


def check_impostor_is_rejected(name: str, address: str) -> None:
    """Pose as a lost node at its address, and assert that no daemon completes a TLS handshake."""
    context = _forged_context(name, ssl.PROTOCOL_TLS_SERVER)
    context.num_tickets = 0  # Sending a ticket would fail if a deceived client left at once.
    with contextlib.ExitStack() as stack:
        ip(f"address add {address}/32 dev br0")
        stack.callback(ip, f"address del {address}/32 dev br0")
        remaining = {
            stack.enter_context(socket.create_server((address, CLUSTER_PORT + offset))): count
            for offset, count in IMPOSTOR_CONNECTIONS.items()
        }
        while listeners := [listener for listener in remaining if remaining[listener]]:
            ready, _, _ = select.select(listeners, [], [], TIMEOUT_S)
            assert ready, f"No daemon has connected to {listeners}."
            with ready[0].accept()[0] as connection, contextlib.suppress(OSError):
                connection.settimeout(30)
                context.wrap_socket(connection, server_side=True).close()
                raise AssertionError(f"A client of {ready[0].getsockname()} ignores the CA.")
            remaining[ready[0]] -= 1


def _rejects_forged_certificate(node: Node, port: int) -> bool:
    """Return True if a port speaks TLS, and disconnects a client that poses as a member."""
    context = _forged_context(node.name, ssl.PROTOCOL_TLS_CLIENT)
    plain = socket.create_connection((node.address, port), 30)
    if port == CLUSTER_PORT + POSTGRESQL:
        plain.sendall(POSTGRESQL_TLS_REQUEST)
        assert plain.recv(1) == b"S"
    with context.wrap_socket(plain) as connection:
        try:  # In TLS 1.3, the server checks the certificate after the client's handshake.
            return connection.recv(1) == b""
        except (ssl.SSLError, ConnectionResetError):
            return True
        except TimeoutError:
            return False


@contextlib.contextmanager
def wiretap(matches: Path) -> Iterator[Callable[[], None]]:
    """Watch the machines' network, and provide a check that no secret has crossed it in clear text.

    The file `matches` receives each secret that is seen.
    """
    capture = ["tcpdump", "-i", "br0", "-B", "262144", "--packet-buffered", "-w", "-"]
    search = ["grep", "-aoE", "--line-buffered", f"{CONFIDENTIAL}[-0-9a-z]*"]
    with (
        matches.open("wb") as output,
        subprocess.Popen(capture, stdout=subprocess.PIPE) as tcpdump,
        subprocess.Popen(search, stdin=tcpdump.stdout, stdout=output, env={"LC_ALL": "C"}),
        socket.socket(type=socket.SOCK_DGRAM) as sender,
    ):
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        probe = f"{CONFIDENTIAL}-probe"

        def check() -> None:
            # The probe shows that the capture works, and has processed all earlier packets.
            seen = matches.read_text().count(probe)
            sender.sendto(f"{probe}\n".encode(), (f"{SUBNET}.255", 9))
            until(lambda: matches.read_text().count(probe) > seen, "the capture of the probe")
            assert set(matches.read_text().split()) == {probe}, "secrets were sent in clear text"

        try:
            yield check
        finally:
            tcpdump.terminate()

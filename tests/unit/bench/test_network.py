"""The byte counts of a benchmark network, with and without the relay, in private namespaces."""

from __future__ import annotations

import socket
from contextlib import ExitStack

import pytest

from bench.network import Network, client_namespace
from ringstack.object_client.connection import Failed

PAYLOAD = bytes(30_000)


@pytest.mark.slow
@pytest.mark.parametrize("delay_ms", [0, 20])
def test_packets_between_nodes_are_counted_without_client_traffic(delay_ms):
    with ExitStack() as stack:
        try:
            stack.enter_context(client_namespace())
        except Failed as error:
            pytest.skip(str(error))
        network = Network(stack, 0, 3, delay_ms)
        client = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        with network.on_node(1):
            node = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        with network.on_node(2):
            server = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        server.bind((network.addresses[2], 0))
        for sender in (client, node):
            sender.sendto(PAYLOAD, server.getsockname())
            server.sendto(*server.recvfrom(len(PAYLOAD)))
            assert sender.recv(len(PAYLOAD)) == PAYLOAD
        assert network.link_bytes() // len(PAYLOAD) == 2

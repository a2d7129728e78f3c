"""RPC between daemons: framing, links, mutual TLS and cluster membership."""

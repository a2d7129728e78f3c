"""HTTP servers and clients, TLS and WebSockets."""

"""The preparation of this machine for a cloud: data directory, ports, certificates and packages."""

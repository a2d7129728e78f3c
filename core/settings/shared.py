"""The classification of the settings into those of the cloud and those of one node. Pure.

A setting belongs to the cloud if it affects security, or if clients would notice a difference
between nodes. Every other setting is listed in `NODE_SETTINGS`, and a test rejects a setting that
is in neither group.
"""

from __future__ import annotations

AUDIT_KEYS = ("audit_days", "audit_mib")  # The shared part of the `[log]` table.

# The shared fields of `core.installation.Config`, each with the daemons that read it at start.
# `tls` stands for the presence of a certificate, and `audit` for `AUDIT_KEYS`.
DAEMONS_BY_FIELD = {
    "tls": ("apid", "proxy", "noded"),
    "audit": ("apid", "proxy", "queued"),
    "public_url": ("apid",),
    "public_object_url": ("apid", "proxy", "queued"),
    "trusted_proxies": ("apid", "proxy", "noded"),
    "encrypt_objects": ("proxy",),
    "storage_classes": ("proxy", "noded"),
    "replication_allow": ("proxy",),
    "lifecycle_day_s": ("noded",),
    "shard_rows": ("proxy", "noded"),
    "backup": ("noded",),
    "identity_settings": ("apid",),
    "image": ("apid",),
    "block_storage": ("apid",),
    "compute": ("apid",),
    "databases": ("apid",),
    "queue": ("apid", "queued"),
    "smtp": ("apid",),
}

# Switches that only the primary node may turn off, and that no synchronization turns off unasked.
PROTECTIONS = ("tls", "encrypt_objects")

# The keys and tables of `ringstack.toml` that are not shared.
NODE_SETTINGS = (
    # The addresses of a machine. The client ports listen on the loopback address by default.
    *("listen", "object_port", "api_port", "cluster_listen", "metrics", "network"),
    # A node without its own certificate gets one from the cloud's certificate authority.
    *("certificate", "certificate_key"),
    # The place of a machine in the ring, its processes and its daemon logs.
    *("node", "zone", "initial_devices", "objectd_count", "proxy_count"),
    *("log.level", "log.file_mib", "log.keep_files", "log.keep_days"),
    # A joining node inherits these, and a running cloud cannot change them.
    *("region", "database", "without"),
    # A joining node may use this only if the cloud does.
    "plain_links",
)

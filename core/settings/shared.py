"""The settings that all nodes share when high availability is enabled. Pure.

A setting is shared if clients would notice a difference between nodes. Addresses, ports, devices,
process counts, logs and bridges describe one machine. `without` is not shared, because a service
can be disabled only while the cloud is stopped.
"""

from __future__ import annotations

# The shared fields of `core.installation.Config`, each with the daemons that read it at start.
DAEMONS_BY_FIELD = {
    "public_url": ("apid",),
    "public_object_url": ("apid", "proxy", "queued"),
    "trusted_proxies": ("apid", "proxy", "noded"),
    "encrypt_objects": ("proxy",),
    "storage_classes": ("proxy", "noded"),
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

"""The settings at the top of `ringstack.toml`, outside any table. Pure.

Daemons do not read this Struct. `ringstack up` resolves its automatic values, such as a port of 0,
into the fields of `core.installation.Config`.

Two further keys of `Meta(extra=...)` are used here. `option` names the option of `ringstack up`.
`kept` marks a setting whose current value remains in effect while the setting is absent.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from core.limits import SHARD_ROWS

REGION = "us-east-1"


class NodeSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Addresses, processes and storage of this node."""

    listen: Annotated[
        str,
        Meta(
            min_length=1,
            description="The address of both client ports.",
            extra={"option": "--listen"},
        ),
    ] = "127.0.0.1"
    object_port: Annotated[
        int,
        Meta(
            ge=0,
            le=65_535,
            description="The port for S3, Swift, IAM and STS. 0 selects a free port once.",
            extra={"option": "--object-port"},
        ),
    ] = 8080
    api_port: Annotated[
        int,
        Meta(
            ge=0,
            le=65_535,
            description="The port for the OpenStack APIs and the console. 0 selects a free port "
            "once.",
            extra={"option": "--api-port"},
        ),
    ] = 5000
    tls: Annotated[
        bool,
        Meta(
            description="Serve HTTPS. Without `certificate`, the cloud's own CA issues one.",
            extra={"option": "--tls"},
        ),
    ] = False
    certificate: Annotated[
        str,
        Meta(
            description="The PEM certificate file, which implies `tls`. A relative path starts at "
            "the data directory.",
            extra={"option": "--certificate"},
        ),
    ] = ""
    certificate_key: Annotated[
        str,
        Meta(
            description="The file with the certificate's private key, without a passphrase.",
            extra={"option": "--certificate-key"},
        ),
    ] = ""
    public_url: Annotated[
        str,
        Meta(
            description="The address of the APIs behind a reverse proxy, as "
            "`SCHEME://HOST[:PORT]`.",
            extra={"option": "--public-url"},
        ),
    ] = ""
    public_object_url: Annotated[
        str,
        Meta(
            description="The address of the object store behind a reverse proxy.",
            extra={"option": "--public-object-url"},
        ),
    ] = ""
    trusted_proxies: Annotated[
        tuple[str, ...],
        Meta(
            description="The addresses and networks whose `X-Forwarded` headers are accepted.",
            extra={"option": "--trusted-proxy"},
        ),
    ] = ()
    node: Annotated[
        str,
        Meta(
            description="This node's name in the ring. A new node takes the host name. The name "
            "can change only while the cloud has one node.",
            extra={"option": "--name", "kept": True},
        ),
    ] = ""
    zone: Annotated[
        int,
        Meta(
            ge=0,
            le=65_535,
            description="This node's zone in the ring. The zone can change only while the cloud "
            "has one node.",
            extra={"option": "--zone"},
        ),
    ] = 1
    cluster_listen: Annotated[
        str,
        Meta(
            description="The `HOST:PORT` for traffic between nodes. It enables cluster mode, which "
            "cannot be disabled again.",
            extra={"option": "--cluster-listen", "kept": True},
        ),
    ] = ""
    plain_links: Annotated[
        bool,
        Meta(
            description="Disable TLS for storage traffic between nodes. This can change only "
            "while the cloud has one node.",
            extra={"option": "--plain-links"},
        ),
    ] = False
    region: Annotated[
        str,
        Meta(
            description="The region name in S3 and in the catalog. Fixed at creation.",
            extra={"option": "--region", "kept": True},
        ),
    ] = REGION
    database: Annotated[
        str,
        Meta(
            description="A PostgreSQL database, as `postgresql+asyncpg://USER:PASSWORD@HOST/NAME`. "
            "Empty means SQLite. The URL can change, but the choice between SQLite and PostgreSQL "
            "is fixed at creation, except for `ringstack ha enable`.",
            extra={"option": "--database", "kept": True, "secret": True},
        ),
    ] = ""
    without: Annotated[
        tuple[str, ...],
        Meta(
            description="The disabled services, such as `telemetry`, and `compute` if this machine "
            "runs no guests.",
            extra={"option": "--without"},
        ),
    ] = ()
    initial_devices: Annotated[
        int | tuple[str, ...],
        Meta(
            description="The devices of a new node, as a count or a list of directories. After "
            "creation, only `ringstack ring` changes the devices.",
            extra={"option": "--devices"},
        ),
    ] = 4
    objectd_count: Annotated[
        int,
        Meta(
            ge=0,
            le=64,
            description="The number of storage processes. 0 means one per device. Fixed at "
            "creation.",
            extra={"option": "--objectd-count", "kept": True},
        ),
    ] = 0
    proxy_count: Annotated[
        int,
        Meta(
            ge=0,
            le=64,
            description="The number of S3 and Swift proxy processes. 0 means one per two cores.",
            extra={"option": "--proxies"},
        ),
    ] = 0
    encrypt_objects: Annotated[
        bool, Meta(description="Encrypt every new object, even if its bucket does not request it.")
    ] = False
    storage_classes: Annotated[
        dict[str, str],
        Meta(
            description="The storage policy of each S3 storage class, such as "
            '`{STANDARD_IA = "erasure-2-1"}`.'
        ),
    ] = {}
    replication_allow: Annotated[
        tuple[str, ...],
        Meta(
            description="The private networks to which projects may replicate buckets, such as "
            '`["10.0.5.0/24"]`.'
        ),
    ] = ()
    lifecycle_day_s: Annotated[
        int, Meta(ge=1, description="The length of a day in lifecycle rules, in seconds.")
    ] = 86_400
    shard_rows: Annotated[
        int,
        Meta(
            ge=2,
            description="The number of keys at which a bucket's index range is split. Adjacent "
            "shards merge when they have half as many together.",
        ),
    ] = SHARD_ROWS

"""Guest metadata in OpenStack and EC2 formats, for HTTP and for config drives. Pure.

Versions are dated directories. Each has the files and fields that Nova serves for that version
(`nova.api.metadata.base`).
"""

from __future__ import annotations

import base64
import hashlib
import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec

from computed.create import local_disks
from computed.tables.server import DiskRow, NicRow, ServerRow
from core.json_types import JsonObject
from networkd.contract import Subnet

OPENSTACK_VERSIONS = (
    "2012-08-10",
    "2013-04-04",
    "2013-10-17",
    "2015-10-15",
    "2016-06-30",
    "2016-10-06",
    "2017-02-22",
    "2018-08-27",
    "2020-10-14",
    "2025-04-04",
    "latest",
)
EC2_VERSIONS = (
    "1.0",
    "2007-01-19",
    "2007-03-01",
    "2007-08-29",
    "2007-10-10",
    "2007-12-15",
    "2008-02-01",
    "2008-09-01",
    "2009-04-04",
    "latest",
)
DRIVE_EC2_VERSIONS = ("latest", "2009-04-04")  # Nova's default `config_drive_skip_versions`
SEED_BYTES = 512
# The first version of each file or field that the oldest version lacks. Versions sort as text.
OPENSTACK_SINCE = {
    "password": "2013-04-04",
    "random_seed": "2013-04-04",
    "vendor_data.json": "2013-10-17",
    "network_data.json": "2015-10-15",
    "project_id": "2015-10-15",
    "devices": "2016-06-30",
    "vendor_data2.json": "2016-10-06",
    "vf_trusted": "2018-08-27",
    "dedicated_cpus": "2020-10-14",
}
EC2_SINCE = {
    "local-hostname": "2007-01-19",
    "public-hostname": "2007-01-19",
    "public-ipv4": "2007-01-19",
    "instance-type": "2007-08-29",
    "block-device-mapping": "2007-12-15",
    "placement": "2008-02-01",
    "instance-action": "2008-09-01",
}


class MetadataInputs(NamedTuple):
    """The inputs for a guest's metadata.

    These are its server, disk and interface rows, and each port's fixed addresses with their
    subnets.
    """

    server: ServerRow
    disks: list[DiskRow]
    nics: list[NicRow]
    addresses: Mapping[str, Sequence[tuple[str, Subnet]]]


def user_data_of(server: ServerRow) -> bytes | None:
    """Return the server's decoded user data, or None if it has none."""
    encoded = server["user_data"]
    return base64.b64decode(encoded) if encoded else None


def _filter_by_version(
    entries: Mapping[str, Any], version: str, since: Mapping[str, str]
) -> JsonObject:
    return {name: value for name, value in entries.items() if since.get(name, "") <= version}


def meta_data(inputs: MetadataInputs, version: str, seed: bytes) -> JsonObject:
    """Return the contents of `meta_data.json` for an OpenStack metadata version, such as `latest`.

    `seed` is SEED_BYTES random bytes, which the guest receives as `random_seed`.
    """
    server = inputs.server
    body: JsonObject = {
        "uuid": server["id"],
        "name": server["name"],
        "hostname": server["hostname"],
        "availability_zone": server["availability_zone"],
        "launch_index": server["launch_index"],
        "project_id": server["project_id"],
        "devices": [
            _filter_by_version(device, version, OPENSTACK_SINCE)
            for device in tagged_devices(inputs.disks, inputs.nics)
        ],
        "dedicated_cpus": [],
        "random_seed": base64.b64encode(seed).decode(),
    }
    if server["metadata"]:
        body["meta"] = server["metadata"]
    if server["key_data"]:
        name, key = server["key_name"], server["key_data"]
        body["public_keys"] = {name: key}
        kind = "x509" if key.startswith("-----BEGIN CERTIFICATE") else "ssh"
        body["keys"] = [{"name": name, "type": kind, "data": key}]
    if server["files"]:
        body["files"] = [
            {"path": path, "content_path": f"/content/{index:04}"}
            for index, path in enumerate(server["files"])
        ]
    return _filter_by_version(body, version, OPENSTACK_SINCE)


def tagged_devices(disks: list[DiskRow], nics: list[NicRow]) -> list[JsonObject]:
    """Return the metadata entries of the disks and interfaces that have a tag."""
    disk_entries: list[JsonObject] = [
        {
            "type": "disk",
            "bus": "none",
            "address": "none",
            "serial": row["volume_id"],
            "path": f"/dev/{row['device'].removeprefix('/dev/')}",
            "tags": [row["tag"]],
        }
        for row in disks
        if row["tag"] and row["volume_id"]
    ]
    return disk_entries + [
        {
            "type": "nic",
            "bus": "none",
            "address": "none",
            "mac": row["mac"],
            "vf_trusted": False,
            "tags": [row["tag"]],
        }
        for row in nics
        if row["tag"] and row["mac"]
    ]


def network_data(inputs: MetadataInputs) -> JsonObject:
    """Return `network_data.json`: the links, and how each address is configured.

    An address is either obtained automatically or set statically.
    """
    links, networks = list[JsonObject](), list[JsonObject]()
    services: dict[str, None] = {}
    for row in inputs.nics:
        if not row["port_id"] or not row["mac"]:  # An interface loses its MAC when it detaches.
            continue
        link = f"tap{row['port_id'][:11]}"
        links.append(
            {
                "id": link,
                "vif_id": row["port_id"],
                "type": "tap",
                "mtu": row["mtu"] or None,
                "ethernet_mac_address": row["mac"],
            }
        )
        for address, subnet in inputs.addresses.get(row["port_id"], ()):
            common = {
                "id": f"network{len(networks)}",
                "link": link,
                "network_id": row["network_id"],
            }
            networks.append(common | address_config(address, subnet))
            services |= dict.fromkeys(subnet.nameservers)
    if not links:
        return {}
    return {"links": links, "networks": networks, "services": nameservers(services)}


def nameservers(addresses: Iterable[str]) -> list[JsonObject]:
    """Convert DNS server addresses to entries of a `services` list in `network_data.json`."""
    return [{"type": "dns", "address": address} for address in addresses]


def address_config(address: str, subnet: Subnet) -> JsonObject:
    """Return how a guest configures an address, in Nova's `network_data.json` format."""
    kind, mode = f"ipv{subnet.ip_version}", subnet.ipv6_address_mode or subnet.ipv6_ra_mode
    if mode:
        kind += f"_{mode}"
    # IPv6 without a mode has no DHCP or router advertisements.
    elif subnet.dhcp and subnet.ip_version == 4:
        return {"type": f"{kind}_dhcp"}
    default_route = "0.0.0.0/0" if subnet.ip_version == 4 else "::/0"
    routes = [(default_route, subnet.gateway)] if subnet.gateway else []
    routes += [(host_route.destination, host_route.nexthop) for host_route in subnet.routes]
    return {
        "type": kind,
        "ip_address": address,
        "netmask": str(ipaddress.ip_network(subnet.cidr).netmask),
        "routes": [route(*entry) for entry in routes],
        "services": nameservers(subnet.nameservers),
    }


def route(destination: str, gateway: str) -> JsonObject:
    """Return a route in the `network_data.json` format."""
    network = ipaddress.ip_network(destination)
    return {
        "network": str(network.network_address),
        "netmask": str(network.netmask),
        "gateway": gateway,
    }


def openstack_files(
    inputs: MetadataInputs, version: str, seed: bytes, **extra: str
) -> dict[str, bytes]:
    """Return the files in `openstack/VERSION/` by name. `extra` adds to `meta_data.json`."""
    files = {
        "meta_data.json": msgspec.json.encode(meta_data(inputs, version, seed) | extra),
        "vendor_data.json": b"{}",
        "network_data.json": msgspec.json.encode(network_data(inputs)),
        "vendor_data2.json": b'{"static":{}}',
    }
    if (user_data := user_data_of(inputs.server)) is not None:
        files["user_data"] = user_data
    return _filter_by_version(files, version, OPENSTACK_SINCE)


def block_device_mapping(server: ServerRow, disks: list[DiskRow]) -> dict[str, str]:
    """Return EC2's device names. cloud-init finds the ephemeral and swap disks through them."""
    root = server["root_device"]
    by_name = local_disks.ephemeral_disks(disks)
    if swap := next(filter(local_disks.is_swap, disks), None):
        by_name["swap"] = swap
    volumes = sorted((disk for disk in disks if not disk["hidden"]), key=itemgetter("device"))
    by_name |= {f"ebs{index}": disk for index, disk in enumerate(volumes)}
    paths = {name: f"/dev/{disk['device']}" for name, disk in by_name.items()}
    return {"ami": root, "root": f"/dev/{root}", **paths}


def ec2_tree(inputs: MetadataInputs, version: str) -> JsonObject:
    """Return the EC2 `meta-data/` tree for an EC2 metadata version, as nested dictionaries."""
    server, nics = inputs.server, inputs.nics
    local, public = "", ""
    for row in nics:
        for address in row["addresses"]:
            if ipaddress.ip_address(address["addr"]).version == 4:
                local = local or (address["addr"] if address["type"] == "fixed" else "")
                public = public or (address["addr"] if address["type"] == "floating" else "")
    tree: JsonObject = {
        "ami-id": f"ami-{server['image_id'][:8]:0>8}",
        "ami-launch-index": server["launch_index"],
        "ami-manifest-path": "FIXME",
        "block-device-mapping": block_device_mapping(server, inputs.disks),
        "hostname": server["hostname"],
        "instance-action": "none",
        "instance-id": f"i-{server['number']:08x}",
        "instance-type": server["flavor"]["name"],
        "local-hostname": server["hostname"],
        "local-ipv4": local,
        "placement": {"availability-zone": server["availability_zone"]},
        "public-hostname": server["hostname"],
        "public-ipv4": public,
        "reservation-id": server["reservation_id"],
        "security-groups": server["security_groups"],
    }
    if server["key_data"]:
        tree["public-keys"] = {"0": {"openssh-key": server["key_data"], "": server["key_name"]}}
    return _filter_by_version(tree, version, EC2_SINCE)


def listing(tree: JsonObject) -> str:
    """Return an EC2-style directory listing.

    Keys are listed as `0=name`, and directories end with a slash.
    """
    lines = []
    for name, value in sorted(tree.items()):
        if isinstance(value, dict) and "" in value:
            lines.append(f"{name}={value['']}")
        elif name:
            lines.append(f"{name}/" if isinstance(value, dict) else name)
    return "\n".join(lines)


def ec2_entry(tree: JsonObject, segments: list[str]) -> bytes | None:
    """Return the content at a path below `meta-data`, or None if it does not exist."""
    node: Any = tree
    for segment in segments:
        if not isinstance(node, dict) or segment not in node:
            return None
        node = node[segment]
    if isinstance(node, list):
        return "\n".join(node).encode()
    return listing(node).encode() if isinstance(node, dict) else str(node).encode()


def render_path(path: str, inputs: MetadataInputs, seed: bytes) -> bytes | None:
    """Return the metadata service's response to a path, or None for 404."""
    segments = [segment for segment in path.split("/") if segment]
    if segments[:1] == ["openstack"]:
        return _render_openstack(segments[1:], inputs, seed)
    return _render_ec2(segments[1:] if segments[:1] == ["ec2"] else segments, inputs)


def _render_ec2(segments: list[str], inputs: MetadataInputs) -> bytes | None:
    server = inputs.server
    if not segments:
        return "\n".join(EC2_VERSIONS).encode()
    if segments[0] not in EC2_VERSIONS:
        return None
    if len(segments) == 1:
        return b"meta-data/\nuser-data" if server["user_data"] else b"meta-data/"
    if segments[1] == "user-data" and len(segments) == 2:
        return user_data_of(server)
    if segments[1] == "meta-data":
        return ec2_entry(ec2_tree(inputs, segments[0]), segments[2:])
    return None


def _render_openstack(segments: list[str], inputs: MetadataInputs, seed: bytes) -> bytes | None:
    server = inputs.server
    if not segments:
        return "\n".join(OPENSTACK_VERSIONS).encode()
    if segments[0] == "content" and len(segments) == 2:
        contents = list(server["files"].values())
        index = int(segments[1]) if segments[1].isdecimal() and len(segments[1]) < 6 else -1
        return base64.b64decode(contents[index]) if 0 <= index < len(contents) else None
    version = segments[0]
    if version not in OPENSTACK_VERSIONS:
        return None
    files = openstack_files(inputs, version, seed)
    if len(segments) == 1:  # `password` has routes of its own, because guests also write it.
        return "\n".join(
            _filter_by_version(files | {"password": b""}, version, OPENSTACK_SINCE)
        ).encode()
    return files.get(segments[1]) if len(segments) == 2 else None


def drive_files(inputs: MetadataInputs) -> dict[str, bytes]:
    """Return the contents of all files on a server's config drive, keyed by path.

    The files of the newest OpenStack metadata version come first. The caller must already have
    decrypted `inputs.server["drive_secrets"]`.
    """
    server = inputs.server
    secrets = server["drive_secrets"] or {}  # Servers from older releases have none.
    # The contents must not change between calls: they are part of the host's desired state.
    seed = hashlib.shake_256((secrets.get("seed") or server["id"]).encode()).digest(SEED_BYTES)
    password = secrets.get("rescue_pass" if server["rescue"] else "admin_pass")
    extra = {"admin_pass": password} if password else {}
    files = {
        f"openstack/{version}/{name}": data
        for version in reversed(OPENSTACK_VERSIONS)
        for name, data in openstack_files(inputs, version, seed, **extra).items()
    }
    for index, content in enumerate(server["files"].values()):
        files[f"openstack/content/{index:04}"] = base64.b64decode(content)
    if "guest_file" in secrets:
        files["ringstack/guest.json"] = secrets["guest_file"].encode()
    for version in DRIVE_EC2_VERSIONS:
        tree = ec2_tree(inputs, version)
        if server["key_data"]:
            tree["public-keys"] = {"0": {"openssh-key": server["key_data"]}}
        files[f"ec2/{version}/meta-data.json"] = msgspec.json.encode(tree)
        if (user_data := user_data_of(server)) is not None:
            files[f"ec2/{version}/user-data"] = user_data
    return files

"""The victim's resources for access tests, as the requests that create them.

`<kind>` is a placeholder for the ID of another resource.
"""

from __future__ import annotations

import re
from typing import Any, NamedTuple

PLACEHOLDER = re.compile(r"<([a-z_0-9]+)>")


class ResourceSpec(NamedTuple):
    """A request that creates a resource.

    `name` is the attribute that other requests use to refer to it. `ready` is the path that reports
    its status, and `bytes` is the path for uploading its data.
    """

    service: str
    path: str
    body: Any
    by_admin: bool = False
    method: str = "POST"
    name: str = "id"
    ready: str = ""
    bytes: str = ""


LIMIT = {"service_id": "<service>", "resource_name": "x"}
SSH_PUBLIC_KEY = (
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIEoQ7s6m4Zs4M3c2S5m1m0r8T2oX3E2pZ1YqE5m9cQ1B x"
)
IMAGE = {"name": "x", "disk_format": "raw", "container_format": "bare"}

TEMPLATE = {
    "heat_template_version": "2018-08-31",
    "resources": {"one": {"type": "OS::Heat::TestResource"}},
}

RESOURCE_SPECS = {
    # Resources shared by the whole cloud.
    "role": ResourceSpec("identity", "/v3/roles", {"role": {"name": "harmless"}}, by_admin=True),
    "other_role": ResourceSpec(
        "identity", "/v3/roles", {"role": {"name": "harmless too"}}, by_admin=True
    ),
    "region": ResourceSpec("identity", "/v3/regions", {"region": {"id": "far"}}, by_admin=True),
    "service": ResourceSpec("identity", "/v3/services", {"service": {"type": "x"}}, by_admin=True),
    "endpoint": ResourceSpec(
        "identity",
        "/v3/endpoints",
        {"endpoint": {"service_id": "<service>", "interface": "public", "url": "http://x.test/"}},
        by_admin=True,
    ),
    "policy": ResourceSpec(
        "identity", "/v3/policies", {"policy": {"blob": "{}", "type": "x"}}, by_admin=True
    ),
    "endpoint_group": ResourceSpec(
        "identity",
        "/v3/OS-EP-FILTER/endpoint_groups",
        {"endpoint_group": {"name": "x", "filters": {"interface": "public"}}},
        by_admin=True,
    ),
    "registered_limit": ResourceSpec(
        "identity",
        "/v3/registered_limits",
        {"registered_limits": [{**LIMIT, "default_limit": 1}]},
        by_admin=True,
    ),
    "limit": ResourceSpec(
        "identity",
        "/v3/limits",
        {"limits": [{**LIMIT, "project_id": "<project>", "resource_limit": 1}]},
        by_admin=True,
    ),
    "aggregate": ResourceSpec(
        "compute", "/v2.1/os-aggregates", {"aggregate": {"name": "x"}}, by_admin=True
    ),
    "flavor": ResourceSpec(
        "compute",
        "/v2.1/flavors",
        {"flavor": {"name": "small", "ram": 128, "vcpus": 1, "disk": 1}},
        by_admin=True,
    ),
    "external_network": ResourceSpec(
        "network",
        "/v2.0/networks",
        {"network": {"name": "outside", "router:external": True}},
        by_admin=True,
    ),
    "external_subnet": ResourceSpec(
        "network",
        "/v2.0/subnets",
        {
            "subnet": {
                "network_id": "<external_network>",
                "ip_version": 4,
                "cidr": "192.0.2.0/24",
            }
        },
        by_admin=True,
    ),
    "volume_type": ResourceSpec(
        "volume", "/v3/types", {"volume_type": {"name": "x"}}, by_admin=True
    ),
    "group_type": ResourceSpec(
        "volume", "/v3/group_types", {"group_type": {"name": "x"}}, by_admin=True
    ),
    "qos": ResourceSpec("volume", "/v3/qos-specs", {"qos_specs": {"name": "x"}}, by_admin=True),
    "namespace": ResourceSpec(
        "image",
        "/v2/metadefs/namespaces",
        {"namespace": "X", "visibility": "public"},
        by_admin=True,
        name="namespace",
    ),
    # Resources that the victim owns.
    "group": ResourceSpec(
        "identity",
        "/v3/groups",
        {"group": {"name": "victims", "domain_id": "<domain>"}},
        by_admin=True,
    ),
    "credential": ResourceSpec(
        "identity",
        "/v3/credentials",
        {"credential": {"blob": "x", "type": "cert", "user_id": "<user>"}},
    ),
    "ec2_credential": ResourceSpec(
        "identity",
        "/v3/users/<user>/credentials/OS-EC2",
        {"tenant_id": "<project>"},
        name="access",
    ),
    "network": ResourceSpec("network", "/v2.0/networks", {"network": {"name": "x"}}),
    "subnet": ResourceSpec(
        "network",
        "/v2.0/subnets",
        {"subnet": {"network_id": "<network>", "ip_version": 4, "cidr": "10.9.0.0/24"}},
    ),
    "port": ResourceSpec(
        "network",
        "/v2.0/ports",
        {
            "port": {
                "network_id": "<network>",
                "fixed_ips": [{"subnet_id": "<subnet>", "ip_address": "10.9.0.5"}],
            }
        },
    ),
    "router": ResourceSpec(
        "network",
        "/v2.0/routers",
        {"router": {"external_gateway_info": {"network_id": "<external_network>"}}},
    ),
    "router_interface": ResourceSpec(
        "network",
        "/v2.0/routers/<router>/add_router_interface",
        {"subnet_id": "<subnet>"},
        method="PUT",
        name="port_id",
    ),
    "floatingip": ResourceSpec(
        "network",
        "/v2.0/floatingips",
        {"floatingip": {"floating_network_id": "<external_network>"}},
    ),
    "port_forwarding": ResourceSpec(
        "network",
        "/v2.0/floatingips/<floatingip>/port_forwardings",
        {
            "port_forwarding": {
                "protocol": "tcp",
                "external_port": 80,
                "internal_port": 80,
                "internal_port_id": "<port>",
                "internal_ip_address": "10.9.0.5",
            }
        },
    ),
    "security_group": ResourceSpec(
        "network", "/v2.0/security-groups", {"security_group": {"name": "own"}}
    ),
    "security_group_rule": ResourceSpec(
        "network",
        "/v2.0/security-group-rules",
        {"security_group_rule": {"security_group_id": "<security_group>", "direction": "ingress"}},
    ),
    "address_group": ResourceSpec(
        "network",
        "/v2.0/address-groups",
        {"address_group": {"name": "x", "addresses": ["10.0.0.0/24"]}},
    ),
    "subnetpool": ResourceSpec(
        "network", "/v2.0/subnetpools", {"subnetpool": {"name": "x", "prefixes": ["10.8.0.0/16"]}}
    ),
    "queued_image": ResourceSpec("image", "/v2/images", IMAGE),
    "image": ResourceSpec(
        "image",
        "/v2/images",
        {**IMAGE, "tags": ["t"], "k": "v"},
        bytes="/v2/images/<image>/file",
    ),
    "volume": ResourceSpec(
        "volume",
        "/v3/volumes",
        {"volume": {"size": 1, "metadata": {"k": "v"}}},
        ready="/v3/volumes/<volume>",
    ),
    "snapshot": ResourceSpec(
        "volume",
        "/v3/snapshots",
        {"snapshot": {"volume_id": "<volume>", "metadata": {"k": "v"}}},
        ready="/v3/snapshots/<snapshot>",
    ),
    "backup": ResourceSpec(
        "volume",
        "/v3/backups",
        {"backup": {"volume_id": "<volume>"}},
        ready="/v3/backups/<backup>",
    ),
    "given_volume": ResourceSpec(
        "volume", "/v3/volumes", {"volume": {"size": 1}}, ready="/v3/volumes/<given_volume>"
    ),
    "transfer": ResourceSpec(
        "volume", "/v3/volume-transfers", {"transfer": {"volume_id": "<given_volume>"}}
    ),
    "used_volume": ResourceSpec(
        "volume", "/v3/volumes", {"volume": {"size": 1}}, ready="/v3/volumes/<used_volume>"
    ),
    "attachment": ResourceSpec(
        "volume",
        "/v3/attachments",
        {"attachment": {"volume_uuid": "<used_volume>", "instance_uuid": "<server>"}},
    ),
    "volume_group": ResourceSpec(
        "volume",
        "/v3/groups",
        {"group": {"name": "x", "group_type": "<group_type>", "volume_types": ["<volume_type>"]}},
        ready="/v3/groups/<volume_group>",
    ),
    "grouped_volume": ResourceSpec(
        "volume",
        "/v3/volumes",
        {"volume": {"size": 1, "group_id": "<volume_group>", "volume_type": "<volume_type>"}},
        ready="/v3/volumes/<grouped_volume>",
    ),
    "group_snapshot": ResourceSpec(
        "volume",
        "/v3/group_snapshots",
        {"group_snapshot": {"group_id": "<volume_group>", "name": "x"}},
    ),
    "keypair": ResourceSpec(
        "compute",
        "/v2.1/os-keypairs",
        {"keypair": {"name": "x", "public_key": SSH_PUBLIC_KEY}},
        name="name",
    ),
    "server_group": ResourceSpec(
        "compute",
        "/v2.1/os-server-groups",
        {"server_group": {"name": "x", "policy": "affinity"}},
    ),
    "server": ResourceSpec(
        "compute",
        "/v2.1/servers",
        {
            "server": {
                "name": "x",
                "imageRef": "<image>",
                "flavorRef": "<flavor>",
                "networks": [{"port": "<port>"}],
                "metadata": {"k": "v"},
                "tags": ["t"],
            }
        },
        ready="/v2.1/servers/<server>",
    ),
    "stack": ResourceSpec(
        "orchestration",
        "/v1/<project>/stacks",
        {"stack_name": "x", "template": TEMPLATE},
        ready="/v1/<project>/stacks/<stack>/<stack>",
    ),
    "stack_snapshot": ResourceSpec(
        "orchestration",
        "/v1/<project>/stacks/<stack>/<stack>/snapshots",
        {},
        ready="/v1/<project>/stacks/<stack>/<stack>/snapshots/<stack_snapshot>",
    ),
    "alarm": ResourceSpec(
        "alarming",
        "/v2/alarms",
        {"name": "x", "type": "event", "event_rule": {}},
        name="alarm_id",
    ),
    "software_config": ResourceSpec(
        "orchestration", "/v1/<project>/software_configs", {"name": "x"}
    ),
    "software_deployment": ResourceSpec(
        "orchestration",
        "/v1/<project>/software_deployments",
        {"config_id": "<software_config>", "server_id": "x"},
    ),
}

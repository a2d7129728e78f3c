"""The implemented Networking API extensions, with alias, name and description. Pure.

Clients use this list to detect features, so partly implemented extensions are not listed (see
docs/reference/conformance-network.md).
"""

from __future__ import annotations

from core.json_types import JsonObject

UPDATED = "2026-11-22T00:00:00-00:00"
EXTENSIONS: dict[str, tuple[str, str]] = {
    "address-group": ("Address group", "Address groups for use in security group rules"),
    "agent": ("agent", "List host agents, check their liveness and disable them"),
    "allowed-address-pairs": (
        "Allowed Address Pairs",
        "Additional source addresses that a port may use",
    ),
    "auto-allocated-topology": (
        "Auto Allocated Topology Services",
        "Automatic allocation of a project network",
    ),
    "availability_zone": ("Availability Zone", "A single availability zone"),
    "binding": ("Port Binding", "Ports are bound to hosts"),
    "default-subnetpools": ("Default Subnetpools", "Allocate subnets from the default subnet pool"),
    "dns-integration": ("DNS Integration", "DNS names for ports"),
    "empty-string-filtering": (
        "Empty String Filtering Extension",
        "Filter by empty attribute values",
    ),
    "expose-port-forwarding-in-fip": (
        "Expose Port Forwarding in Floating IP",
        "Show port forwardings in floating IP responses",
    ),
    "ext-gw-mode": ("Neutron L3 Configurable external gateway mode", "SNAT can be turned off"),
    "external-net": ("Neutron external network", "Networks that provide external connectivity"),
    "extra_dhcp_opt": ("Neutron Extra DHCP options", "DHCP options of a port"),
    "extraroute": ("Neutron Extra Route", "Static routes of routers"),
    "extraroute-atomic": (
        "Atomically add/remove extra routes",
        "Add and remove individual static routes",
    ),
    "filter-validation": ("Filter parameters validation", "Unknown filters are rejected"),
    "fip-port-details": (
        "Floating IP Port Details Extension",
        "Show details of the port associated with a floating IP",
    ),
    "floating-ip-port-forwarding": (
        "Floating IP Port Forwarding",
        "Forward individual ports of a floating IP",
    ),
    "floating-ip-port-forwarding-description": (
        "Floating IP Port Forwarding new attribute description",
        "Descriptions for port forwardings",
    ),
    "floating-ip-port-forwarding-port-ranges": (
        "Floating IP Port Forwarding support port ranges",
        "Forward port ranges",
    ),
    "ip-substring-filtering": (
        "IP address substring filtering",
        "Filter ports by IP address substring",
    ),
    "l3_agent_scheduler": ("L3 Agent Scheduler", "Schedule routers to L3 agents"),
    "net-mtu": ("Network MTU", "The MTU of networks is shown"),
    "net-mtu-writable": ("Network MTU (writable)", "The MTU of networks can be chosen"),
    "network-ip-availability": (
        "Network IP Availability",
        "Counts of used and available IP addresses",
    ),
    "network_availability_zone": ("Network Availability Zone", "Availability zones for networks"),
    "pagination": ("Pagination support", "Pagination of list results"),
    "port-mac-address-regenerate": (
        "Neutron Port MAC address regenerate",
        "Regenerate the MAC address of a port",
    ),
    "port-security": ("Port Security", "Enable or disable port security"),
    "project-id": ("project_id field enabled", "The project_id attribute identifies the owner"),
    "provider": ("Provider Network", "Provider attributes of networks"),
    "quota-check-limit": (
        "Quota engine limit check",
        "Optionally reject a quota limit below current usage",
    ),
    "quota_details": ("Quota details management support", "Quota limits with current usage"),
    "quotas": ("Quota management support", "Per-project quota limits"),
    "revision-if-match": ("If-Match constraints based on revision_number", "Conditional changes"),
    "router": ("Neutron L3 Router", "Routers and floating IPs"),
    "router_availability_zone": ("Router Availability Zone", "Availability zones for routers"),
    "security-group": ("security-group", "Security groups and rules"),
    "security-groups-normalized-cidr": ("Normalized CIDR field", "Prefixes without host bits"),
    "security-groups-remote-address-group": (
        "Remote address group id field",
        "Security group rules can reference address groups",
    ),
    "security-groups-rules-belongs-to-default-sg": (
        "Security group rule belongs to the project's default security group",
        "Rules show whether they belong to the default security group",
    ),
    "service-type": ("Neutron Service Type Management", "List service providers"),
    "sorting": ("Sorting support", "Sorting of list results"),
    "standard-attr-description": ("standard-attr-description", "Descriptions for all resources"),
    "standard-attr-revisions": ("Resource revision numbers", "Revision numbers for all resources"),
    "standard-attr-tag": ("Tag support for resources with standard attribute", "Tags"),
    "standard-attr-timestamp": ("Resource timestamps", "Creation and update timestamps"),
    "stateful-security-group": ("Stateful security group", "Stateless groups"),
    "subnet-external-network": (
        "Subnet belongs to an external network",
        "Subnets show whether their network is external",
    ),
    "subnet-service-types": ("Subnet service types", "Restrict subnets to specific port types"),
    "subnet_allocation": ("Subnet Allocation", "Subnet pools"),
    "subnetpool-prefix-ops": (
        "Subnet Pool Prefix Operations",
        "Add and remove individual subnet pool prefixes",
    ),
    "tag-creation": ("Tag creation extension", "Set tags when creating a resource"),
    "tag-ports-during-bulk-creation": (
        "Tag Ports During Bulk Creation",
        "Set tags when creating ports in bulk",
    ),
}


def extension_view(alias: str) -> JsonObject:
    """Return the API representation of an extension."""
    name, description = EXTENSIONS[alias]
    return {
        "alias": alias,
        "name": name,
        "description": description,
        "updated": UPDATED,
        "links": [],
    }

"""Heat resource types that Ringstack does not implement. Pure.

They cannot be created. Validation treats them as Heat does in a cloud that has the same services as
Ringstack.
"""

from __future__ import annotations

from collections.abc import Callable

from ringstack.services.orchestration.fault import TemplateFault

UNAVAILABLE, ERROR_CODE = "ResourceTypeUnavailable", "99001"
# Keyed by the service, or service extension, whose presence Heat checks first.
_TYPES_BY_SERVICE = {
    "Barbican": "GenericContainer Order RSAContainer",
    "Blazar": "Host Lease",
    "Designate": "RecordSet Zone",
    "Ironic": "Port",
    "Magnum": "BayModel Cluster ClusterTemplate",
    "Manila": "SecurityService Share ShareNetwork ShareType",
    "Mistral": "CronTrigger ExternalResource Workflow",
    "Neutron": (
        "AddressScope Firewall FirewallPolicy FirewallRule IKEPolicy IPsecPolicy "
        "IPsecSiteConnection L2Gateway L2GatewayConnection PortChain PortPairGroup "
        "QoSBandwidthLimitRule QoSDscpMarkingRule QoSMinimumBandwidthRule "
        "QoSMinimumPacketRateRule QoSPolicy RBACPolicy Segment TaaS::TapFlow TaaS::TapService "
        "Trunk VPNService"
    ),
    "Octavia": "AvailabilityZone AvailabilityZoneProfile Flavor FlavorProfile",
    "Trove": "Cluster",
    "Zun": "Container",
}
# Types that need no other service in Heat. Most are retired and create nothing there.
_STANDALONE_TYPES = {
    "AWS::ElasticLoadBalancing": "LoadBalancer",
    "AWS::RDS": "DBInstance",
    "OS::Aodh": "Alarm CombinationAlarm LBMemberHealthAlarm",
    "OS::Ceilometer": "Alarm CombinationAlarm",
    "OS::Cinder": "QoSAssociation QoSSpecs",
    "OS::Designate": "Domain Record",
    "OS::Glance": "Image WebImage",
    "OS::Heat": "AccessPolicy DeployedServer HARestarter",
    "OS::Magnum": "Bay",
    "OS::Metering": "Alarm",
    "OS::Monasca": "AlarmDefinition Notification",
    "OS::Neutron": (
        "FlowClassifier HealthMonitor LoadBalancer MeteringLabel MeteringRule NetworkGateway Pool "
        "PoolMember PortPair"
    ),
    "OS::Sahara": (
        "Cluster ClusterTemplate DataSource ImageRegistry Job JobBinary NodeGroupTemplate"
    ),
    "OS::Senlin": "Cluster Node Policy Profile Receiver",
    "OS::Vitrage": "Template",
    "OS::Zaqar": "MistralTrigger",
}
SERVICES = {
    f"OS::{service}::{noun}": service.lower()
    for service, nouns in _TYPES_BY_SERVICE.items()
    for noun in nouns.split()
}
STANDALONE_TYPES = frozenset(
    f"{first}::{noun}" for first, nouns in _STANDALONE_TYPES.items() for noun in nouns.split()
)
# Type name prefix -> (service, API prefix) for implemented types whose service can be disabled.
_OPTIONAL_SERVICES = {
    "OS::Barbican::": ("barbican", "/key-manager"),
    "OS::Trove::": ("trove", "/database"),
    **dict.fromkeys(
        ("OS::Octavia::", "OS::Neutron::LBaaS::", "AWS::ElasticLoadBalancingV2::"),
        ("octavia", "/load-balancer"),
    ),
}


def disabled_service(name: str, has_api: Callable[[str], bool]) -> str | None:
    """Return the service that resource type `name` needs, if `has_api` reports it as disabled."""
    for prefix, (service, api_prefix) in _OPTIONAL_SERVICES.items():
        if name.startswith(prefix) and not has_api(api_prefix):
            return service
    return None


def check_enabled(name: str, location: str, has_api: Callable[[str], bool]) -> None:
    """Raise TemplateFault if the service that resource type `name` needs is disabled."""
    if service := disabled_service(name, has_api):
        raise _unavailable(service, name, "the service is disabled", location)


def _unavailable(service: str, name: str, reason: str, location: str) -> TemplateFault:
    text = f"HEAT-E{ERROR_CODE} Service {service} is not available for resource type {name}"
    return TemplateFault(f"{text}, reason: {reason}", location, kind=UNAVAILABLE)


def check(name: str, location: str) -> None:
    """Raise TemplateFault if `name` is an unimplemented Heat resource type."""
    if name in SERVICES:
        raise _unavailable(SERVICES[name], name, "the service is not supported", location)
    if name in STANDALONE_TYPES:
        raise TemplateFault(
            f"The Resource Type ({name}) is not supported.", location, kind="NotSupported"
        )

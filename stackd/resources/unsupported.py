"""Heat resource types that Ringstack does not implement. Pure.

They cannot be created. Validation treats them as Heat does in a cloud that has the same services as
Ringstack.
"""

from __future__ import annotations

from stackd.fault import TemplateFault

UNAVAILABLE, ERROR_CODE = "ResourceTypeUnavailable", "99001"
# Keyed by the service, or service extension, whose presence Heat checks first.
_TYPES_BY_SERVICE = {
    "Barbican": "CertificateContainer GenericContainer Order RSAContainer Secret",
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
    "Octavia": (
        "AvailabilityZone AvailabilityZoneProfile Flavor FlavorProfile HealthMonitor L7Policy "
        "L7Rule Listener LoadBalancer Pool PoolMember Quota"
    ),
    "Trove": "Cluster Instance",
    "Zun": "Container",
}
# Types that need no other service in Heat. Most are retired and create nothing there.
_STANDALONE_TYPES = {
    "AWS::CloudWatch": "Alarm",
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
    "OS::Neutron::LBaaS": "HealthMonitor L7Policy L7Rule Listener LoadBalancer Pool PoolMember",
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


def check(name: str, location: str) -> None:
    """Raise TemplateFault if `name` is an unimplemented Heat resource type."""
    if name in SERVICES:
        text = (
            f"HEAT-E{ERROR_CODE} Service {SERVICES[name]} is not available for resource type "
            f"{name}, reason: the service is not supported"
        )
        raise TemplateFault(text, location, kind=UNAVAILABLE)
    if name in STANDALONE_TYPES:
        raise TemplateFault(
            f"The Resource Type ({name}) is not supported.", location, kind="NotSupported"
        )

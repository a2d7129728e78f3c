"""Types that Heat has and we have not. Nothing is made of them; a validation judges them as Heat's does in a cloud with our services. Pure."""

from __future__ import annotations

from stackd.fault import TemplateFault

UNAVAILABLE, ERROR_CODE = "ResourceTypeUnavailable", "99001"
_NEEDING = {  # by the service that Heat asks for, or for an extension of it, before anything else
    "Barbican": "CertificateContainer GenericContainer Order RSAContainer Secret",
    "Blazar": "Host Lease",
    "Designate": "RecordSet Zone",
    "Ironic": "Port",
    "Magnum": "BayModel Cluster ClusterTemplate",
    "Manila": "SecurityService Share ShareNetwork ShareType",
    "Mistral": "CronTrigger ExternalResource Workflow",
    "Neutron": "AddressScope Firewall FirewallPolicy FirewallRule IKEPolicy IPsecPolicy"
    " IPsecSiteConnection L2Gateway L2GatewayConnection PortChain PortPairGroup"
    " QoSBandwidthLimitRule QoSDscpMarkingRule QoSMinimumBandwidthRule QoSMinimumPacketRateRule"
    " QoSPolicy RBACPolicy Segment TaaS::TapFlow TaaS::TapService Trunk VPNService",
    "Octavia": "AvailabilityZone AvailabilityZoneProfile Flavor FlavorProfile HealthMonitor"
    " L7Policy L7Rule Listener LoadBalancer Pool PoolMember Quota",
    "Trove": "Cluster Instance",
    "Zaqar": "MistralTrigger Queue SignedQueueURL Subscription",
    "Zun": "Container",
}
_OTHERS = {  # of which Heat makes something without another service; of most, being retired, nothing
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
    "OS::Neutron": "FlowClassifier HealthMonitor LoadBalancer MeteringLabel MeteringRule"
    " NetworkGateway Pool PoolMember PortPair",
    "OS::Neutron::LBaaS": "HealthMonitor L7Policy L7Rule Listener LoadBalancer Pool PoolMember",
    "OS::Sahara": "Cluster ClusterTemplate DataSource ImageRegistry Job JobBinary NodeGroupTemplate",
    "OS::Senlin": "Cluster Node Policy Profile Receiver",
    "OS::Vitrage": "Template",
}
SERVICES = {
    f"OS::{service}::{noun}": service.lower()
    for service, nouns in _NEEDING.items()
    for noun in nouns.split()
}
OTHERS = frozenset(f"{first}::{noun}" for first, nouns in _OTHERS.items() for noun in nouns.split())


def check(name: str, place: str) -> None:
    """Raise TemplateFault for one of them."""
    if name in SERVICES:
        text = f"HEAT-E{ERROR_CODE} Service {SERVICES[name]} is not available for resource type {name}, reason: it is not built"
        raise TemplateFault(text, place, kind=UNAVAILABLE)
    if name in OTHERS:
        raise TemplateFault(f"The Resource Type ({name}) is not built.", place, kind="NotSupported")

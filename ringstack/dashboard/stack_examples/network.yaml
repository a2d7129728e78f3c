heat_template_version: 2018-08-31
description: A private network with a subnet, and a router to an external network.

parameters:
  cidr:
    type: string
    label: CIDR
    description: The address range of the subnet.
    default: 10.30.0.0/24
    constraints:
      - custom_constraint: net_cidr
        description: Enter an address range such as 10.30.0.0/24.
  external_network:
    type: string
    label: External network
    description: The gateway of the router.
    default: public
    constraints:
      - custom_constraint: neutron.network

resources:
  network:
    type: OS::Neutron::Net
    properties:
      name: {get_param: OS::stack_name}
  subnet:
    type: OS::Neutron::Subnet
    properties:
      network: {get_resource: network}
      cidr: {get_param: cidr}
  router:
    type: OS::Neutron::Router
    properties:
      name: {get_param: OS::stack_name}
      external_gateway_info:
        network: {get_param: external_network}
  router_interface:
    type: OS::Neutron::RouterInterface
    properties:
      router: {get_resource: router}
      subnet: {get_resource: subnet}

outputs:
  network_id:
    description: ID of the network
    value: {get_resource: network}

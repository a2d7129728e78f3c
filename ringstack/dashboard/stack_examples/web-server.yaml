heat_template_version: 2018-08-31
description: A web server with its own network and a floating IP. Port 80 is open to all addresses.

parameter_groups:
  - label: Server
    parameters: [image, flavor, key_name]
  - label: Network
    parameters: [external_network, cidr]

parameters:
  image:
    type: string
    label: Image
    description: The image must run user data scripts, and contain BusyBox or Python 3.
    default: guest
    constraints:
      - custom_constraint: glance.image
  flavor:
    type: string
    label: Flavor
    default: tiny
    constraints:
      - custom_constraint: nova.flavor
  key_name:
    type: string
    label: Key pair
    description: With a key pair, the SSH port is also open to all addresses.
    default: ""
    constraints:
      - custom_constraint: nova.keypair
  external_network:
    type: string
    label: External network
    description: The floating IP is allocated from this network.
    default: public
    constraints:
      - custom_constraint: neutron.network
  cidr:
    type: string
    label: CIDR
    description: The addresses of the new private network. An update cannot change them.
    default: 10.40.0.0/24
    immutable: true
    constraints:
      - custom_constraint: net_cidr
        description: Enter an address range such as 10.40.0.0/24.

conditions:
  has_key: {not: {equals: [{get_param: key_name}, ""]}}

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
  security_group:
    type: OS::Neutron::SecurityGroup
    properties:
      rules:
        - {protocol: tcp, port_range_min: 80, port_range_max: 80}
  ssh_rule:
    type: OS::Neutron::SecurityGroupRule
    condition: has_key
    properties:
      security_group: {get_resource: security_group}
      protocol: tcp
      port_range_min: 22
      port_range_max: 22
  port:
    type: OS::Neutron::Port
    depends_on: subnet
    properties:
      network: {get_resource: network}
      security_groups: [{get_resource: security_group}]
  floating_ip:
    type: OS::Neutron::FloatingIP
    depends_on: router_interface
    properties:
      floating_network: {get_param: external_network}
      port_id: {get_resource: port}
  ready_handle:
    type: OS::Heat::WaitConditionHandle
  server:
    type: OS::Nova::Server
    properties:
      name: {get_param: OS::stack_name}
      image: {get_param: image}
      flavor: {get_param: flavor}
      key_name: {if: [has_key, {get_param: key_name}, null]}
      networks:
        - port: {get_resource: port}
      user_data_format: RAW
      user_data:
        str_replace:
          params:
            READY_URL: {get_attr: [ready_handle, endpoint]}
          template: |
            #!/bin/sh
            mkdir -p /www
            echo "Hello from $(hostname)" > /www/index.html
            busybox httpd -h /www || setsid -f python3 -m http.server -d /www 80 > /dev/null 2>&1
            signal='{"status": "SUCCESS"}'
            wget -q -O - --post-data "$signal" READY_URL || curl -fsS -d "$signal" READY_URL
  # The stack is complete when the server has run its user data.
  ready:
    type: OS::Heat::WaitCondition
    depends_on: server
    properties:
      handle: {get_resource: ready_handle}
      timeout: 600

outputs:
  url:
    description: Address of the web page
    value:
      str_replace:
        template: http://ADDRESS/
        params:
          ADDRESS: {get_attr: [floating_ip, floating_ip_address]}

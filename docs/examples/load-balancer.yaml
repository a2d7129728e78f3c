heat_template_version: 2018-08-31
description: An autoscaling group of web servers behind a load balancer with a floating IP

parameters:
  image: {type: string, default: guest}
  flavor: {type: string, default: tiny}
  external_network: {type: string, default: public}
  size: {type: number, default: 2, description: Initial number of servers}
  connection_limit: {type: number, default: -1, description: -1 means unlimited}

resources:
  network: {type: OS::Neutron::Net}
  subnet:
    type: OS::Neutron::Subnet
    properties: {network: {get_resource: network}, cidr: 10.30.0.0/24}
  router:
    type: OS::Neutron::Router
    properties: {external_gateway_info: {network: {get_param: external_network}}}
  interface:
    type: OS::Neutron::RouterInterface
    properties: {router: {get_resource: router}, subnet: {get_resource: subnet}}
  web:
    type: OS::Neutron::SecurityGroup
    properties:
      rules:
        - {protocol: tcp, port_range_min: 80, port_range_max: 80, remote_ip_prefix: 10.30.0.0/24}

  balancer:
    type: OS::Octavia::LoadBalancer
    properties: {vip_subnet: {get_resource: subnet}}
  listener:
    type: OS::Octavia::Listener
    properties:
      loadbalancer: {get_resource: balancer}
      protocol: HTTP
      protocol_port: 80
      connection_limit: {get_param: connection_limit}
  pool:
    type: OS::Octavia::Pool
    properties: {listener: {get_resource: listener}, protocol: HTTP, lb_algorithm: ROUND_ROBIN}
  monitor:
    type: OS::Octavia::HealthMonitor
    properties: {pool: {get_resource: pool}, type: HTTP, delay: 2, timeout: 1, max_retries: 2}
  address:
    type: OS::Neutron::FloatingIP
    properties:
      floating_network: {get_param: external_network}
      port_id: {get_attr: [balancer, vip_port_id]}

  group:
    type: OS::Heat::AutoScalingGroup
    depends_on: interface
    properties:
      min_size: 1
      max_size: 5
      desired_capacity: {get_param: size}
      resource:
        type: load-balancer-member.yaml
        properties:
          image: {get_param: image}
          flavor: {get_param: flavor}
          network: {get_resource: network}
          subnet: {get_resource: subnet}
          security_group: {get_resource: web}
          pool: {get_resource: pool}
  scale_out:
    type: OS::Heat::ScalingPolicy
    properties:
      auto_scaling_group_id: {get_resource: group}
      adjustment_type: change_in_capacity
      scaling_adjustment: 1
  scale_in:
    type: OS::Heat::ScalingPolicy
    properties:
      auto_scaling_group_id: {get_resource: group}
      adjustment_type: change_in_capacity
      scaling_adjustment: -1

outputs:
  url:
    description: The URL of the load balancer
    value:
      str_replace:
        template: http://ADDRESS/
        params: {ADDRESS: {get_attr: [address, floating_ip_address]}}
  servers:
    description: The IDs of the servers
    value: {get_attr: [group, outputs_list, server]}

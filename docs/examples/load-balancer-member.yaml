heat_template_version: 2018-08-31
description: A web server of load-balancer.yaml, which joins the pool once it serves requests

parameters:
  image: {type: string}
  flavor: {type: string}
  network: {type: string}
  subnet: {type: string}
  security_group: {type: string}
  pool: {type: string}

resources:
  handle: {type: OS::Heat::WaitConditionHandle}
  server:
    type: OS::Nova::Server
    properties:
      image: {get_param: image}
      flavor: {get_param: flavor}
      networks: [{network: {get_param: network}}]
      security_groups: [{get_param: security_group}]
      user_data_format: RAW
      user_data:
        str_replace:
          template: |
            #!/bin/sh
            mkdir -p /www && echo "hello from $(hostname)" > /www/index.html
            busybox httpd -h /www
            wget -q -O - --post-data '{"status": "SUCCESS"}' SIGNAL_URL
          params: {SIGNAL_URL: {get_attr: [handle, endpoint]}}
  ready:
    type: OS::Heat::WaitCondition
    depends_on: server
    properties: {handle: {get_resource: handle}, timeout: 300}
  member:
    type: OS::Octavia::PoolMember
    depends_on: ready
    properties:
      pool: {get_param: pool}
      subnet: {get_param: subnet}
      address: {get_attr: [server, networks, {get_param: network}, 0]}
      protocol_port: 80

outputs:
  server:
    value: {get_resource: server}

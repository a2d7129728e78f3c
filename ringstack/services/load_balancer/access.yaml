resources:
  balancer:
    service: load-balancer
    path: /v2/lbaas/loadbalancers
    body: {loadbalancer: {vip_subnet_id: <subnet>}}
  balancer_listener:
    service: load-balancer
    path: /v2/lbaas/listeners
    body: {listener: {loadbalancer_id: <balancer>, protocol: HTTP, protocol_port: 80}}
  balancer_pool:
    service: load-balancer
    path: /v2/lbaas/pools
    body: {pool: {listener_id: <balancer_listener>, protocol: HTTP, lb_algorithm: ROUND_ROBIN}}
  balancer_member:
    service: load-balancer
    path: /v2/lbaas/pools/<balancer_pool>/members
    body: {member: {address: 192.0.2.1, protocol_port: 80}}
  balancer_monitor:
    service: load-balancer
    path: /v2/lbaas/healthmonitors
    body: &monitor
      healthmonitor: {pool_id: <balancer_pool>, type: TCP, delay: 5, timeout: 1, max_retries: 1}
  l7policy:
    service: load-balancer
    path: /v2/lbaas/l7policies
    body: &policy {l7policy: {listener_id: <balancer_listener>, action: REJECT}}
  l7rule:
    service: load-balancer
    path: /v2/lbaas/l7policies/<l7policy>/rules
    body: &rule {rule: {type: PATH, compare_type: EQUAL_TO, value: /x}}
rows:
  load-balancer:
    - POST /host/node: {}
    - POST /v2/lbaas/loadbalancers: {loadbalancer: {vip_subnet_id: <subnet>, project_id: <project>}}
    - PUT /v2/lbaas/loadbalancers/<balancer>: {loadbalancer: {name: x}}
    - PUT /v2/lbaas/loadbalancers/<balancer>/failover:
    - DELETE /v2/lbaas/loadbalancers/<balancer>:
    - POST /v2/lbaas/listeners:
        listener: {loadbalancer_id: <balancer>, protocol: TCP, protocol_port: 81}
    - PUT /v2/lbaas/listeners/<balancer_listener>: {listener: {name: x}}
    - DELETE /v2/lbaas/listeners/<balancer_listener>:
    - POST /v2/lbaas/pools:
        pool: {loadbalancer_id: <balancer>, protocol: TCP, lb_algorithm: ROUND_ROBIN}
    - PUT /v2/lbaas/pools/<balancer_pool>: {pool: {name: x}}
    - DELETE /v2/lbaas/pools/<balancer_pool>:
    - POST /v2/lbaas/pools/<balancer_pool>/members: {member: {address: 192.0.2.2, protocol_port: 80}}
    - PUT /v2/lbaas/pools/<balancer_pool>/members: {members: []}
    - PUT /v2/lbaas/pools/<balancer_pool>/members/<balancer_member>: {member: {name: x}}
    - DELETE /v2/lbaas/pools/<balancer_pool>/members/<balancer_member>:
    - POST /v2/lbaas/healthmonitors: *monitor
    - PUT /v2/lbaas/healthmonitors/<balancer_monitor>: {healthmonitor: {name: x}}
    - DELETE /v2/lbaas/healthmonitors/<balancer_monitor>:
    - POST /v2/lbaas/l7policies: *policy
    - PUT /v2/lbaas/l7policies/<l7policy>: {l7policy: {name: x}}
    - DELETE /v2/lbaas/l7policies/<l7policy>:
    - POST /v2/lbaas/l7policies/<l7policy>/rules: *rule
    - PUT /v2/lbaas/l7policies/<l7policy>/rules/<l7rule>: *rule
    - DELETE /v2/lbaas/l7policies/<l7policy>/rules/<l7rule>:
    - PUT /v2/lbaas/quotas/<project>: {quota: {listener: 0}}
    - DELETE /v2/lbaas/quotas/<project>:

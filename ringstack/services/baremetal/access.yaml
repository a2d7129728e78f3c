resources:
  chassis: {service: baremetal, path: /v1/chassis, body: {}, by_admin: true, name: uuid}
  metal_node:
    service: baremetal
    path: /v1/nodes
    body: {driver: fake-hardware, owner: <project>}
    by_admin: true
    name: uuid
  metal_port:
    service: baremetal
    path: /v1/ports
    body: {node_uuid: <metal_node>, address: "52:54:00:00:00:01"}
    by_admin: true
    name: uuid
  metal_connector:
    service: baremetal
    path: /v1/volume/connectors
    body: &connector {node_uuid: <metal_node>, type: iqn, connector_id: x}
    by_admin: true
    name: uuid
  metal_target:
    service: baremetal
    path: /v1/volume/targets
    body: &target {node_uuid: <metal_node>, volume_type: iscsi, volume_id: x, boot_index: 1}
    by_admin: true
    name: uuid
  metal_allocation: {service: baremetal, path: /v1/allocations, body: {resource_class: x}, name: uuid}
rows:
  baremetal-boot:
    - POST /ports/<port>/task: {}
    - POST /ports/<port>/heartbeat: {}
    - POST /ports/<port>/result: {}
  baremetal:
    - POST /v1/chassis: {}
    - PATCH /v1/chassis/<chassis>: &patch [{op: add, path: /extra/x, value: x}]
    - DELETE /v1/chassis/<chassis>:
    - POST /v1/nodes: {driver: fake-hardware}
    - PATCH /v1/nodes/<metal_node>: *patch
    - DELETE /v1/nodes/<metal_node>:
    - PUT /v1/nodes/<metal_node>/states/power: {target: power on}
    - PUT /v1/nodes/<metal_node>/states/provision: {target: manage}
    - PUT /v1/nodes/<metal_node>/maintenance: {}
    - DELETE /v1/nodes/<metal_node>/maintenance:
    - PUT /v1/nodes/<metal_node>/management/boot_device: {boot_device: pxe}
    - PUT /v1/nodes/<metal_node>/management/inject_nmi: {}
    - POST /v1/nodes/<metal_node>/vifs: {id: x}
    - DELETE /v1/nodes/<metal_node>/vifs:
    - DELETE /v1/nodes/<metal_node>/vifs/x:
    - PUT /v1/nodes/<metal_node>/traits: {traits: [CUSTOM_X]}
    - PUT /v1/nodes/<metal_node>/traits/CUSTOM_X:
    - DELETE /v1/nodes/<metal_node>/traits:
    - DELETE /v1/nodes/<metal_node>/traits/CUSTOM_X:
    - POST /v1/nodes/<metal_node>/vmedia: {device_type: cdrom, image_url: "http://x.test/"}
    - DELETE /v1/nodes/<metal_node>/vmedia:
    - DELETE /v1/nodes/<metal_node>/vmedia/cdrom:
    - DELETE /v1/nodes/<metal_node>/allocation:
    - POST /v1/ports: {node_uuid: <metal_node>, address: "52:54:00:00:00:02"}
    - PATCH /v1/ports/<metal_port>: *patch
    - DELETE /v1/ports/<metal_port>:
    - POST /v1/volume/connectors: *connector
    - PATCH /v1/volume/connectors/<metal_connector>: *patch
    - DELETE /v1/volume/connectors/<metal_connector>:
    - POST /v1/volume/targets: *target
    - PATCH /v1/volume/targets/<metal_target>: *patch
    - DELETE /v1/volume/targets/<metal_target>:
    - POST /v1/allocations: {resource_class: x, owner: <project>}
    - PATCH /v1/allocations/<metal_allocation>: *patch
    - DELETE /v1/allocations/<metal_allocation>:
    # The remaining operations return 501 to a caller that passes their policy rule.
    - POST /v1/portgroups: {}
    - PATCH /v1/portgroups/x: *patch
    - DELETE /v1/portgroups/x:
    - PUT /v1/nodes/<metal_node>/states/raid: {}
    - PUT /v1/nodes/<metal_node>/states/console: {}
    - PUT /v1/nodes/<metal_node>/states/boot_mode: {}
    - PUT /v1/nodes/<metal_node>/states/secure_boot: {}
    - PUT /v1/nodes/<metal_node>/management/indicators/x: {}
    - POST /v1/deploy_templates: {}
    - PATCH /v1/deploy_templates/x: *patch
    - DELETE /v1/deploy_templates/x:
    - POST /v1/nodes/<metal_node>/vendor_passthru: {}
    - PUT /v1/nodes/<metal_node>/vendor_passthru: {}
    - PATCH /v1/nodes/<metal_node>/vendor_passthru: {}
    - DELETE /v1/nodes/<metal_node>/vendor_passthru:
    - POST /v1/drivers/ipmi/vendor_passthru: {}
    - PUT /v1/drivers/ipmi/vendor_passthru: {}
    - PATCH /v1/drivers/ipmi/vendor_passthru: {}
    - DELETE /v1/drivers/ipmi/vendor_passthru:
    - POST /v1/heartbeat/x: {}

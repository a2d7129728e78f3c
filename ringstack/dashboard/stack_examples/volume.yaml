heat_template_version: 2018-08-31
description: A block storage volume that can be attached to a server.

parameters:
  size_gb:
    type: number
    label: Size in GB
    description: An update can extend the volume, but cannot shrink it.
    default: 1
    constraints:
      - range: {min: 1}

resources:
  volume:
    type: OS::Cinder::Volume
    properties:
      name: {get_param: OS::stack_name}
      size: {get_param: size_gb}

outputs:
  volume_id:
    description: ID of the volume
    value: {get_resource: volume}

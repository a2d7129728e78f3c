# A stack with a parameter of each type, as test_stack_programs.py makes, changes, imports and removes it.
terraform {
  required_providers {
    openstack = { source = "terraform-provider-openstack/openstack" }
  }
}

variable "size" {}

resource "openstack_orchestration_stack_v1" "one" {
  name    = "terraformed"
  timeout = 30
  tags    = ["shop", "size-${var.size}"]
  parameters = {
    size   = var.size
    word   = "näme & <more>"
    names  = "a,b"
    labels = "{\"size\": \"${var.size}\", \"team\": \"shop\"}"
    ports  = "[\"80\", \"443\"]"
    wanted = "True"
  }
  environment_opts = { Bin = "resource_registry: {My::Disk: OS::Cinder::Volume}\n" }
  template_opts = {
    Bin = <<-END
      heat_template_version: 2018-08-31
      parameters:
        size: {type: number}
        word: {type: string}
        names: {type: comma_delimited_list}
        labels: {type: json}
        ports: {type: json}
        wanted: {type: boolean}
      resources:
        network: {type: OS::Neutron::Net, properties: {name: {get_param: word}}}
        disk: {type: My::Disk, properties: {size: {get_param: size}, metadata: {get_param: labels}}}
      outputs:
        disk: {value: {get_resource: disk}}
    END
  }
}

output "id" { value = openstack_orchestration_stack_v1.one.id }

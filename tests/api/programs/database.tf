# All four database resources of the provider, for test_trove.py.
terraform {
  required_providers {
    openstack = { source = "terraform-provider-openstack/openstack" }
  }
}

variable "engine_version" {}
variable "network_id" {}

resource "openstack_db_configuration_v1" "tuned" {
  name        = "tuned"
  description = "Latin-1 with more connections"
  datastore {
    type    = "mariadb"
    version = var.engine_version
  }
  configuration {
    name  = "collation_server"
    value = "latin1_swedish_ci"
  }
  configuration {
    name  = "max_connections"
    value = 200
  }
}

resource "openstack_db_instance_v1" "main" {
  name             = "terraformed"
  flavor_id        = "d3"
  size             = 1
  volume_type      = "lvmdriver-1"
  configuration_id = openstack_db_configuration_v1.tuned.id
  datastore {
    type    = "mariadb"
    version = var.engine_version
  }
  network {
    uuid = var.network_id
  }
  database {
    name    = "shop"
    charset = "utf8"
    collate = "utf8_general_ci"
  }
  user {
    name      = "app"
    password  = "secret"
    host      = "%"
    databases = ["shop"]
  }
}

resource "openstack_db_database_v1" "logs" {
  name        = "logs"
  instance_id = openstack_db_instance_v1.main.id
}

resource "openstack_db_user_v1" "reporter" {
  name        = "reporter"
  password    = "secret"
  databases   = [openstack_db_database_v1.logs.name]
  instance_id = openstack_db_instance_v1.main.id
}

output "id" {
  value = openstack_db_instance_v1.main.id
}

output "address" {
  value = openstack_db_instance_v1.main.addresses[0]
}

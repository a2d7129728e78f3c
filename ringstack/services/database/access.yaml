# An instance needs an engine's image, which the cloud of the access matrix lacks. The rows therefore
# name a missing resource, `victim`. tests/unit/ringstack/services/database/test_trove_api.py sends them again with a
# real instance, backup and configuration group in its place.
rows:
  database:
    - POST /v1.0/instances: {instance: {name: x, flavorRef: "1", volume: {size: 1}}}
    - PUT /v1.0/instances/victim: {instance: {name: x}}
    - PATCH /v1.0/instances/victim: {instance: {name: x}}
    - DELETE /v1.0/instances/victim:
    - POST /v1.0/instances/victim/action: {restart: {}}
    - POST /v1.0/instances/victim/action: {resize: {volume: {size: 2}}}
    - POST /v1.0/instances/victim/action: {promote_to_replica_source: {}}
    - POST /v1.0/instances/victim/action: {eject_replica_source: {}}
    - POST /v1.0/instances/victim/action: {reset_status: {}}
    - POST /v1.0/instances/victim/databases: &databases {databases: [{name: shop}]}
    - DELETE /v1.0/instances/victim/databases/shop:
    - POST /v1.0/instances/victim/users: &users {users: [{name: app, password: x}]}
    - PUT /v1.0/instances/victim/users: *users
    - PUT /v1.0/instances/victim/users/app: {user: {password: x}}
    - DELETE /v1.0/instances/victim/users/app:
    - PUT /v1.0/instances/victim/users/app/databases: *databases
    - DELETE /v1.0/instances/victim/users/app/databases/shop:
    - POST /v1.0/instances/victim/root: {}
    - DELETE /v1.0/instances/victim/root:
    - POST /v1.0/backups: {backup: {name: x, instance: victim}}
    - DELETE /v1.0/backups/victim:
    - POST /v1.0/configurations: &group {configuration: {name: x, values: {}}}
    - PUT /v1.0/configurations/victim: *group
    - PATCH /v1.0/configurations/victim: *group
    - DELETE /v1.0/configurations/victim:
    - POST /v1.0/mgmt/instances/victim/action: {reboot: {}}
    - POST /v1.0/mgmt/instances/victim/action: {rebuild: {image_id: x}}
    - PUT /v1.0/mgmt/quotas/<project>: {quotas: {instances: 0}}
allowed:
  # These callers create the resource in their own project.
  database POST /v1.0/instances: other, manager
  database POST /v1.0/configurations: other, manager

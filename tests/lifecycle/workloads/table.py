"""The workload of each service, by its name in `ringstack/apid/services.py`."""

from __future__ import annotations

from tests.lifecycle.tenant import Workload
from tests.lifecycle.workloads import (
    access,
    automation,
    baremetal,
    managed_guests,
    messaging,
    networking,
    servers,
    storage,
)

# The list of services omits these two, because neither is a control-plane API.
UNLISTED_SERVICES = ("object-store", "console")
# Each workload follows those whose resources it uses. The slowest ones come first.
WORKLOADS = {
    "network": Workload(networking.create_network, networking.verify_network),
    "managed-guests": Workload(managed_guests.create_engine_image, managed_guests.verify_agent),
    "compute-api": Workload(servers.create_server, servers.verify_server),
    "block-storage": Workload(storage.create_volume, storage.verify_volume),
    "baremetal": Workload(baremetal.create_node, baremetal.verify_node),
    "key-manager": Workload(access.create_certificate, access.verify_certificate),
    "database": Workload(managed_guests.create_database, managed_guests.verify_database),
    "ec2": Workload(servers.create_instance, servers.verify_instance),
    "identity": Workload(access.create_identity, access.verify_identity),
    "iam": Workload(access.create_iam, access.verify_iam),
    "console": Workload(access.create_in_console, access.verify_console),
    "object-store": Workload(storage.create_objects, storage.verify_objects),
    "messaging": Workload(messaging.create_queues, messaging.verify_queues),
    "image": Workload(storage.create_image, storage.verify_image),
    "load-balancer": Workload(networking.create_balancer, networking.verify_balancer),
    "data-processing": Workload(
        managed_guests.create_application, managed_guests.verify_application
    ),
    "orchestration": Workload(automation.create_stacks, automation.verify_stacks),
    "telemetry": Workload(automation.create_alarm, automation.verify_alarm),
    "operate": Workload(automation.create_traced_object, automation.verify_operator_api),
}

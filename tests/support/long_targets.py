"""The table that assigns each test marked `long` to one target, `make long-NAME`.

The Makefile runs this module without the virtual environment, to list the targets.
"""

from __future__ import annotations

import re
from typing import NamedTuple


class Target(NamedTuple):
    """A group of long tests that takes at most 25 minutes on two cores.

    `patterns` holds whitespace-separated test files or directories below `tests/`. A file may be
    followed by `::` and the start of a test's name, in which `*` matches any text. Only tests that
    start no daemons use more than one of the `workers`, because two clouds would compete for the
    cores.
    """

    summary: str
    patterns: str
    workers: int = 1

    def files(self) -> list[str]:
        """Return the target's test files, relative to the repository root."""
        paths = (f"tests/{pattern.partition('::')[0]}" for pattern in self.patterns.split())
        return list(dict.fromkeys(paths))

    def contains(self, node_id: str) -> bool:
        """Return True if a pattern matches a pytest node ID."""
        return any(
            re.match(re.escape(f"tests/{pattern}").replace(r"\*", ".*"), node_id)
            for pattern in self.patterns.split()
        )


TARGETS = {
    "models": Target(
        "Models, and crashes at every step of in-process services",
        """model/test_change_counters.py model/test_torn_log.py property/test_ring.py
        unit/computed/test_crash.py unit/computed/test_volume_backed.py
        unit/computed/test_live_migration.py
        unit/sparkd/test_job_runs.py security/test_grants.py
        unit/networkd/test_changes.py unit/proxy_store/test_version_histories.py
        unit/stackd/test_crash.py unit/stackd/test_data_retention.py unit/stackd/test_preview.py""",
        workers=2,
    ),
    "sim-storage": Target(
        "Storage simulation: faults and versioning",
        """sim/test_seeds.py::test_no_object_version sim/test_seeds.py::test_invariants_hold
        sim/test_seeds.py::test_previously_failing""",
        workers=2,
    ),
    "sim-moves": Target(
        "Storage simulation: shard splits and merges, and policy changes",
        "sim/test_seeds.py::test_moving_objects sim/test_seeds.py::test_splits model/test_split.py",
        workers=2,
    ),
    "sim-features": Target(
        "Storage simulation: cached reads, compaction, version pages, changes, mutants",
        """sim/test_version_pages.py sim/test_cached_reads.py sim/test_compaction.py
        sim/test_changes.py sim/test_seeds.py::test_mutant""",
        workers=2,
    ),
    "sim-queues": Target("Queue simulation: faults and mutants", "sim/test_queues.py", workers=2),
    "sim-plane-one": Target(
        "Control plane simulation with one API process",
        """sim/test_plane.py::*-1] sim/test_plane.py::test_live_migration
        sim/test_plane.py::test_servers_are_evacuated""",
        workers=2,
    ),
    "sim-plane-two": Target(
        "Control plane simulation with two API processes", "sim/test_plane.py::*-2]", workers=2
    ),
    "faults-storage": Target(
        "Killed processes and failed disks under objects, images and volumes",
        """system/test_disk_faults.py system/test_image_kill.py system/test_kill.py
        system/test_volume_device.py system/test_volume_kill.py""",
    ),
    "shards": Target(
        "A bucket through which 200,000 keys pass, and splits and merges under kills",
        "system/test_shard_merge.py",
    ),
    "faults-cluster": Target(
        "Several nodes, ring changes, restarts and outages",
        """system/test_commands.py system/test_durable.py system/test_identity_kill.py
        system/test_nodes.py system/test_rebalance.py system/test_start_and_stop.py""",
    ),
    "faults-sqlite": Target(
        "`ringstack check plane` on SQLite",
        "system/test_plane.py::test_acknowledged system/test_plane.py::test_long_run",
    ),
    "faults-postgresql": Target(
        "`ringstack check plane` on PostgreSQL", "system/test_plane.py::test_two_api_processes"
    ),
    "database-outages": Target(
        "A PostgreSQL server that is away, silent or without a standby",
        "operations/test_database_faults.py operations/test_database_outage.py",
    ),
    "guests-recovery": Target(
        "Real guests: server actions, killed daemons, a power cut",
        "security/test_guest_logs.py system/test_power_cut.py system/test_servers.py",
    ),
    "guests-hosts": Target(
        "Real guests: evacuation, joining nodes, metering, containment",
        """system/test_growth.py system/test_hosts.py system/test_metering.py
        security/test_guest_containment.py""",
    ),
    "guests-evacuation": Target(
        "Real guests: automatic evacuation, stale hosts, `node drain`", "system/test_evacuation.py"
    ),
    "guests-migration": Target(
        "Real guests: live migration, with killed daemons and lost hosts",
        "contract/test_migrator.py system/test_live_migration.py",
    ),
    "guests-balancers": Target(
        "Real guests and HAProxy: traffic, reloads, throughput, a lost host",
        "system/test_load_balancers.py system/test_load_balancer_stack.py",
    ),
    "guests-ec2": Target(
        "Real guests: the EC2 API and CloudFormation",
        "api/test_ec2_clients.py api/test_stack_web_service.py",
    ),
    "guests-profile": Target(
        "Real guests: an SDK in Debian reaches S3 through an instance profile",
        "system/test_instance_profile.py",
    ),
    "spark": Target(
        "Real Spark in namespaces: workers, failures, cancelling and `spark submit`",
        "system/test_spark.py::TestNamespaces",
    ),
    "guests-spark": Target(
        "Real guests: a Spark job", "system/test_spark.py::test_job_completes_in_a_real_guest"
    ),
    "guests-images": Target(
        "Real guests: the images of the engines, and the namespace host",
        "system/test_engine_images.py",
    ),
    "guests-managed": Target(
        "Real guests: the gateway of managed guests on two hosts, and a hostile guest",
        "system/test_managed_guest.py",
    ),
    "guests-debian": Target(
        "Real guests: Debian with cloud-init and the metadata service",
        "system/test_cloud_image.py::*[metadata-service]",
    ),
    "guests-drive": Target(
        "Real guests: Debian on a volume, with a config drive",
        "system/test_cloud_image.py::*[config-drive]",
    ),
    "database-lifecycle": Target(
        "Database instances in virtual time: each operation, crashes and random promotions",
        """unit/databased/test_lifecycle.py unit/databased/test_lifecycle_faults.py
        unit/stackd/test_databases.py""",
        workers=2,
    ),
    "baremetal-lab": Target(
        "Deployments by Redfish, IPMI and UEFI on emulated machines",
        "system/test_baremetal_lab.py system/test_baremetal_drivers.py",
    ),
    "guide-baremetal": Target(
        "The bare-metal guide, and a machine on a bridged physical network",
        "api/test_baremetal_guide.py system/test_baremetal_bridge.py",
    ),
    "baremetal-faults": Target(
        "Emulated machines: a killed API, a power cut, stale tokens and bad input",
        "system/test_baremetal_faults.py",
    ),
    "baremetal-diskless": Target(
        "A diskless machine: a killed block daemon, and fencing",
        "system/test_baremetal_diskless.py",
    ),
    "baremetal-ramdisk": Target(
        "The deploy ramdisk's agent, and Debian on a SATA disk and an e1000e card",
        "system/test_deploy_ramdisk.py system/test_baremetal_debian.py",
    ),
    "baremetal-conductor": Target(
        "Bare-metal provisioning in virtual time: each operation, bad input and crashes",
        "unit/metald/test_conductor.py unit/metald/test_boot_server.py unit/metald/test_servers.py",
    ),
    "database-acceptance": Target(
        "Branches, restores and a promotion under pgbench, in namespaces",
        "system/test_database_acceptance.py::*[namespaces]",
    ),
    "guests-branches": Target(
        "Real guests: database branches and restores to a time under pgbench",
        """system/test_database_acceptance.py::test_branch*[qemu]
        system/test_database_acceptance.py::test_time*[qemu]""",
    ),
    "guests-promotion": Target(
        "Real guests: a database promotion and backups under pgbench",
        """system/test_database_acceptance.py::test_promotion*[qemu]
        system/test_database_acceptance.py::test_incremental*[qemu]""",
    ),
    "database-engines": Target(
        "The agent's engines with real PostgreSQL and MariaDB, in namespaces",
        "system/test_database_engines.py",
    ),
    "database-service": Target(
        "Frozen engines, full volumes, the history quota and an upgrade, in namespaces",
        "system/test_database_service.py",
    ),
    "tempest-api": Target(
        "Tempest's API suites",
        """api/test_tempest.py api/test_tempest_compute.py api/test_tempest_image.py
        api/test_tempest_network.py api/test_tempest_object.py api/test_tempest_volume.py""",
    ),
    "tempest-networks": Target(
        "Tempest's network scenarios", "api/test_tempest_scenario.py::*[networks]"
    ),
    "tempest-servers": Target(
        "Tempest's other scenarios", "api/test_tempest_scenario.py::*[servers]"
    ),
    "heat": Target("Heat's functional suite", "api/test_heat_functional.py"),
    "telemetry": Target(
        "The suites of Aodh and Gnocchi", "api/test_aodh.py api/test_metric_suites.py"
    ),
    "autoscaling": Target("OpenStack's autoscaling scenarios", "api/test_scaling.py"),
    "clients-s3": Target(
        "S3 and Swift clients, SDKs and reverse proxies",
        """api/test_bucket_events.py api/test_bucket_programs.py api/test_clients.py
        api/test_bucket_access_changes.py api/test_reverse_proxies.py api/test_s3_responses.py""",
    ),
    "clients-openstack": Target(
        "OpenStack clients, Ansible and the commands in the guides",
        """api/test_ansible.py api/test_block_backup_target.py api/test_block_openstack.py
        api/test_compute_openstack.py api/test_doc_pages.py api/test_image_clients.py
        api/test_identity_openstack.py api/test_network_openstack.py""",
    ),
    "clients-stacks": Target(
        "Heat's API suite and orchestration clients",
        "api/test_orchestration.py api/test_stack_programs.py api/test_stack_queues.py",
    ),
    "balancers": Target("Octavia's API suite and its client", "api/test_octavia.py"),
    "ironic": Target("Ironic's API suite, its client and the SDK", "api/test_ironic.py"),
    "trove-postgresql": Target(
        "Trove's Tempest plugin with PostgreSQL", "api/test_trove.py::*[postgresql]"
    ),
    "trove-mariadb": Target("Trove's Tempest plugin with MariaDB", "api/test_trove.py::*[mariadb]"),
    "trove-clients": Target(
        "`openstack database` and the database resources of Terraform's provider",
        "api/test_trove.py::test_openstack api/test_trove.py::test_terraform",
    ),
    "guide-balancers": Target(
        "The commands of the load balancer guide, with real guests",
        "api/test_load_balancer_guide.py",
    ),
    "guide-databases": Target(
        "The commands of the database guide, with real guests", "api/test_database_guide.py"
    ),
    "console-browser": Target(
        "The console in Chromium: uploads, keyboard, accessibility",
        "dashboard/test_browser.py dashboard/test_other_browsers.py",
    ),
    "console-flows": Target(
        "Each console form compared with its displayed command",
        "dashboard/test_flows.py dashboard/test_pages.py::test_displayed_bucket",
    ),
    "console-tasks": Target(
        "Daily tasks in Chromium, and the effect of every form field",
        "dashboard/tasks/ dashboard/test_every_field.py dashboard/test_data_pages.py",
    ),
    "console-guests": Target(
        "The console with real guests, and markup injection",
        "dashboard/test_guests.py dashboard/test_markup_injection.py",
    ),
    "ha-checks": Target(
        "High availability: a lost primary node, a cold start, shared policies",
        "ha/test_checks.py ha/test_lab.py",
    ),
    "ha-faults-nodes": Target(
        "High availability: each node is killed, frozen and cut off under load",
        "ha/test_faults.py::*[nodes]",
    ),
    "ha-faults-roles": Target(
        "The same faults on the PostgreSQL primary and the primary node",
        "ha/test_faults.py::*[roles]",
    ),
    "ha-guests": Target(
        "High availability: faults with a real guest and a rebalance, and the guide",
        "ha/test_guest.py ha/test_guide.py",
    ),
    "ha-restore": Target(
        "Restore of a highly available cloud, and its health checks", "ha/test_restore.py"
    ),
    "ha-roles": Target(
        "The lease of the primary node, and cluster commands on every node",
        "ha/test_primary_role.py model/test_cluster_state.py unit/noded/test_cluster_state.py",
    ),
    "ha-settings": Target(
        "Policies, shared settings, activity and login links across nodes",
        "system/test_node_differences.py system/test_shared_settings.py",
    ),
    "ha-clients": Target(
        "High availability: the catalog, the virtual IP and floating IPs",
        "ha/test_clients.py ha/test_floating_ips.py",
    ),
    "ha-database": Target(
        "High availability: `ha enable` and `ha replace`, killed at each step",
        "ha/test_database_cluster.py",
    ),
    "optional-services": Target(
        "The example service, and disabled services on a joining node",
        "system/test_example_service.py system/test_optional_services.py",
    ),
    "fairness": Target(
        "Another project's latency during the largest requests of each API",
        "security/test_largest_requests.py",
    ),
    "backup": Target("Backup and restore of real clouds", "operations/test_backup.py"),
    "upgrade": Target("Upgrades and rollbacks of real clouds", "operations/test_upgrade.py"),
    "monitoring": Target(
        "Prometheus with the alert rules and the dashboard queries", "operations/test_monitoring.py"
    ),
    "logs": Target("Access lines, rotation and planted secrets", "operations/test_logs.py"),
    "packages": Target(
        "The Debian package and the OCI image, in a chroot",
        """operations/test_packages.py::test_package_installs
        operations/test_packages.py::test_image
        operations/test_packages.py::test_package_has_no_trace""",
    ),
    "packages-guests": Target(
        "The Debian package with real guests, and under systemd in a guest",
        """operations/test_packages.py::test_server_runs
        operations/test_packages.py::test_package_runs""",
    ),
    "benchmarks": Target(
        "The benchmark programs at a tiny scale, and the queue performance targets",
        "unit/bench/test_commands.py unit/bench/test_object.py system/test_queue_performance.py",
    ),
    "queues": Target(
        "Queues: upstream test suites and real clients",
        "api/test_sns.py api/test_sqs_clients.py api/test_zaqar.py",
    ),
    "queues-faults": Target(
        "Queues: restarts, hang-ups and lost nodes",
        "system/test_queue_daemon.py system/test_queue_nodes.py",
    ),
}


def targets_of(node_id: str) -> list[str]:
    """Return the names of the targets that match a pytest node ID."""
    return [name for name, target in TARGETS.items() if target.contains(node_id)]


if __name__ == "__main__":
    for name, target in TARGETS.items():
        print(f"  make long-{name:<18} {target.summary}")

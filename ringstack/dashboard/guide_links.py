"""The section of the documentation that explains each console page. Pure."""

from __future__ import annotations

from fnmatch import fnmatchcase

DEFAULT_SECTION = "guides/console.md"
# Each key is a prefix of page paths, in which `*` matches any text. The first match applies.
SECTIONS = {
    "/docs": "index.md",
    "/overview/metrics": "guides/console.md#reading-a-chart",
    "/overview": "guides/console.md#overview",
    "/search": "guides/console.md#navigation-and-search",
    "/account": "guides/console.md#sessions-and-permissions",
    "/bucket/*/measurements": "guides/telemetry.md#bucket-metrics",
    "/bucket/*/version": "guides/versions.md",
    "/bucket/*/access": "guides/bucket-access.md",
    "/bucket/*/lifecycle": "guides/lifecycle.md",
    "/bucket/*/protection": "guides/versions.md#object-lock",
    "/bucket/*/replication": "guides/replication.md",
    "/bucket/*/website": "guides/websites.md",
    "/bucket/*/share": "guides/console.md#sharing-a-link",
    "/bucket/*/move": "guides/console.md#renaming-and-moving",
    "/bucket": "guides/console.md#buckets-and-objects",
    "/keys": "guides/console.md#access-keys",
    "/credentials": "guides/identity.md#application-credentials",
    "/volume/*/measurements": "guides/telemetry.md#other-resources",
    "/volume": "guides/console.md#volumes",
    "/backup": "guides/block-storage.md#backup-and-restore",
    "/server/*/measurements": "guides/telemetry.md#server-metrics",
    "/server/*/serial": "guides/console.md#serial-console",
    "/server/*/security-groups": "guides/networks.md#security-groups",
    "/server/*/floating-ip": "guides/networks.md#floating-ips-and-port-forwarding",
    "/server/*/migration": "operations/host-maintenance.md",
    "/server": "guides/console.md#servers",
    "/key-pair": "guides/console.md#servers",
    "/flavor": "guides/console.md#servers",
    "/image": "guides/images.md",
    "/stack": "guides/console.md#stacks",
    "/network": "guides/networks.md",
    "/router": "guides/networks.md#external-networks-and-routers",
    "/address": "guides/networks.md#floating-ips-and-port-forwarding",
    "/security-group": "guides/networks.md#security-groups",
    "/load-balancer": "guides/load-balancers.md#console",
    "/listener": "guides/load-balancers.md#l7-policies",
    "/pool": "guides/load-balancers.md#health-monitors",
    "/certificates": "guides/load-balancers.md#https",
    "/databases/backups": "guides/databases.md#backups",
    "/database/*/backups": "guides/databases.md#backups",
    "/database/*/users": "guides/databases.md#databases-and-users",
    "/database/*/copies": "guides/databases.md#branches",
    "/database": "guides/databases.md#console",
    "/spark-job": "guides/console.md#spark-jobs",
    "/queue/*/measurements": "guides/queues.md#metrics-and-alarms",
    "/queue": "guides/queues.md#console",
    "/topics": "guides/queues.md#topics",
    "/alarm": "guides/console.md#alarms",
    "/usage": "guides/telemetry.md#usage-reports-and-billing",
    "/provider": "guides/identity.md#federation-with-openid-connect",
    "/mapping": "guides/identity.md#federation-with-openid-connect",
    "/people": "guides/console.md#users-quotas-and-usage",
    "/user": "guides/console.md#users-quotas-and-usage",
    "/group": "guides/console.md#users-quotas-and-usage",
    "/project": "guides/console.md#users-quotas-and-usage",
    "/limits": "guides/console.md#users-quotas-and-usage",
    "/ring": "operations/rebalance.md",
    "/nodes": "operations/nodes.md",
    "/machine": "guides/console.md#bare-metal",
    "/activity": "operations/logs.md#the-audit-log",
    "/cloud-backups": "operations/backup.md",
    "/request": "guides/console.md#administration",
    "/why": "guides/console.md#administration",
}


def section_for(path: str) -> str:
    """Return the document and anchor, relative to docs/, for a path below the console prefix."""
    matches = (section for start, section in SECTIONS.items() if fnmatchcase(path, f"{start}*"))
    return next(matches, DEFAULT_SECTION)

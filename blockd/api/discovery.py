"""Version discovery at `/` and `/v3`, and the legacy v2 extension list."""

from __future__ import annotations

from blockd.version import MICROVERSIONS
from core.api.call import ApiRequest, ApiResponse
from core.api.microversion import version_text
from core.api.route import OWN, PUBLIC, Route
from core.json_types import JsonObject

UPDATED = "2023-08-31T00:00:00Z"  # Date of the highest microversion.


def version(call: ApiRequest) -> JsonObject:
    """Return the version document for v3, the only API version."""
    return {
        "id": "v3.0",
        "status": "CURRENT",
        "version": version_text(MICROVERSIONS.highest),
        "min_version": version_text(MICROVERSIONS.lowest),
        "updated": UPDATED,
        "links": [
            {"rel": "describedby", "type": "text/html", "href": "https://docs.openstack.org/"},
            {"rel": "self", "href": call.url("v3", "")},
        ],
        "media-types": [
            {"base": "application/json", "type": "application/vnd.openstack.volume+json;version=3"}
        ],
    }


class Discovery:
    """Handlers for version discovery and the extension list."""

    def routes(self) -> list[Route]:
        """Return the discovery routes, which match with or without a trailing slash."""
        return [
            Route("GET", "/", PUBLIC, self.list_versions, 300),
            Route("GET", "/v3", PUBLIC, self.show_version),
            Route("GET", "/v3/extensions", OWN, self.extensions),
            Route("GET", "/v3/{project_id}/extensions", OWN, self.extensions),
        ]

    async def list_versions(self, call: ApiRequest) -> JsonObject:
        """List all API versions."""
        return {"versions": [version(call)]}

    async def show_version(self, call: ApiRequest) -> JsonObject:
        """Show API version 3."""
        return {"versions": [version(call)]}

    async def extensions(self, call: ApiRequest) -> ApiResponse:
        """List the v2 extensions, all of which are built into v3."""
        del call
        extension_bodies = [
            {
                "alias": alias,
                "name": name,
                "description": f"{name} support.",
                "updated": "2013-06-27T00:00:00+00:00",
                "links": [],
            }
            for alias, name in EXTENSIONS.items()
        ]
        return ApiResponse({"extensions": extension_bodies})


EXTENSIONS = {
    "OS-SCH-HNT": "SchedulerHints",
    "backups": "Backups",
    "capabilities": "Capabilities",
    "encryption": "VolumeEncryptionMetadata",
    "os-admin-actions": "AdminActions",
    "os-availability-zone": "AvailabilityZones",
    "os-extended-services": "ExtendedServices",
    "os-extended-snapshot-attributes": "ExtendedSnapshotAttributes",
    "os-hosts": "Hosts",
    "os-quota-class-sets": "QuotaClasses",
    "os-quota-sets": "Quotas",
    "os-services": "Services",
    "os-snapshot-actions": "SnapshotActions",
    "os-snapshot-manage": "SnapshotManage",
    "os-snapshot-unmanage": "SnapshotUnmanage",
    "os-types-extra-specs": "TypesExtraSpecs",
    "os-types-manage": "TypesManage",
    "os-used-limits": "UsedLimits",
    "os-vol-host-attr": "VolumeHostAttribute",
    "os-vol-image-meta": "VolumeImageMetadata",
    "os-vol-mig-status-attr": "VolumeMigStatusAttribute",
    "os-vol-tenant-attr": "VolumeTenantAttribute",
    "os-volume-actions": "VolumeActions",
    "os-volume-encryption-metadata": "VolumeEncryptionMetadata",
    "os-volume-manage": "VolumeManage",
    "os-volume-transfer": "VolumeTransfer",
    "os-volume-type-access": "VolumeTypeAccess",
    "os-volume-unmanage": "VolumeUnmanage",
    "qos-specs": "Qos_specs_manage",
    "scheduler-stats": "Scheduler_stats",
}

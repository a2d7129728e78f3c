"""The tables and queries that other packages may read. Only this service changes the rows."""

from blockd.db.attachments import Export
from blockd.db.volume_types import default_for as default_volume_type
from blockd.db.volume_types import find as volume_type_named
from blockd.db.volume_types import has_access as may_use_volume_type
from blockd.tables.attachment import attachment
from blockd.tables.backup import BackupRow, backup
from blockd.tables.snapshot import SnapshotRow, snapshot
from blockd.tables.volume import VolumeRow, volume
from blockd.tables.volume_type import VolumeTypeRow, volume_type

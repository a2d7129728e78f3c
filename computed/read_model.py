"""The tables and queries that other packages may read. Only this service changes the rows."""

from computed.db.flavors import may_use as may_use_flavor
from computed.db.flavors import visible_to as flavors_visible_to
from computed.db.hosts import zones as list_zones
from computed.db.servers import get_disks, get_nics, host_of, volume_id_of
from computed.db.servers import list_on_host as servers_on_host
from computed.tables.flavor import FlavorRow, flavor
from computed.tables.server import DiskRow, ServerRow, disk, server

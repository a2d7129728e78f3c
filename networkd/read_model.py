"""The tables and queries that other packages may read. Only this service changes the rows."""

from networkd.db.networks import get as get_network
from networkd.tables.network import network, subnet
from networkd.tables.port import port
from networkd.tables.router import FloatingipRow, floatingip, router
from networkd.tables.security_group import security_group

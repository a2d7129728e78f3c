"""The tables and queries that other packages may read. Only this service changes the rows."""

from authd.tables.account import MemberRow, PolicyRow, PolicyVersionRow, membership
from authd.tables.group import group
from authd.tables.project import project
from authd.tables.role import role
from authd.tables.user import user

"""The tables and queries that other packages may read. Only this service changes the rows."""

from ringstack.services.telemetry.tables.alarm import alarm
from ringstack.services.telemetry.tables.usage import usage

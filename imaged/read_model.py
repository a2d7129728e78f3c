"""The tables and queries that other packages may read. Only this service changes the rows."""

from imaged.tables.image import ImageRow, image

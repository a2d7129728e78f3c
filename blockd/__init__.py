"""Block storage: OpenStack's Block Storage API v3, and the daemon that serves volumes over NBD.

Terms used throughout this package:

- The *volume engine* is the `volume` package, which stores volume data in the object store.
- An *engine volume* holds the data of a Cinder volume. Its ID is the `engine_id` column.
- A *pin* is a snapshot in the volume engine. It backs a Cinder snapshot (`engine_snapshot_id`),
  or is internal to a copy, upload, backup or restore.
- The *owner* of an engine volume is the name under which it was last attached. Its *writer*
  identifies that attachment, and is used for fencing.
"""

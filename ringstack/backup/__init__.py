"""The restore of a cloud from an archive that `ringstack.noded.backup` has created."""

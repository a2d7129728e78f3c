"""The base class of the stores that add behaviour to another store."""

from store.contract import Store


class StoreLayer:
    """A layer that passes on every operation that neither handles a body nor replaces an object.

    The methods are bound once, so a layer adds no call to them, and mypy checks their types.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.policies = store.policies
        self.get_account = store.get_account
        self.account_attributes = store.account_attributes
        self.update_account = store.update_account
        self.list_containers = store.list_containers
        self.list_container_records = store.list_container_records
        self.part_bytes = store.part_bytes
        self.create_container = store.create_container
        self.update_container = store.update_container
        self.get_container = store.get_container
        self.count_container = store.count_container
        self.container_attributes = store.container_attributes
        self.delete_container = store.delete_container
        self.list_objects = store.list_objects
        self.list_versions = store.list_versions
        self.new_request = store.new_request
        self.cancel_request = store.cancel_request
        self.own_blobs = store.own_blobs
        self.move_object = store.move_object
        self.discard_objects = store.discard_objects
        self.delete_version = store.delete_version
        self.delete_versions = store.delete_versions
        self.prune_versions = store.prune_versions

"""The composition of the store that the S3 and Swift APIs use."""

from core.env import Env
from proxy.archiving_store import ArchivingStore
from proxy.encryption.bucket_default import BucketEncryption
from proxy.encryption.store import EncryptedStore
from store.contract import Store
from store.master_keys import MasterKeys, StoredKeys


def compose(
    store: Store, env: Env, masters: MasterKeys, default: BucketEncryption | None = None
) -> EncryptedStore:
    """Return a store that encrypts, then archives replaced objects, and then calls `store`."""
    archiving, named_keys = ArchivingStore(store, env, lambda: top), StoredKeys(store, env, masters)
    top: EncryptedStore = EncryptedStore(archiving, env, masters, named_keys, default=default)
    return top

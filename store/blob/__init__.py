"""Blobs on the ring: quorum writes, hedged and local reads, and erasure coding."""

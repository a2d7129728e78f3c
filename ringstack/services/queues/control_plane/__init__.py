"""The queue service in the API process: relays to the queue daemon, and the quota API."""

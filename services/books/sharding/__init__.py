"""Changes the banks of a shard, and fetches the blocks that the change needs."""

"""Proofs of accounts as they were long ago: the blocks that the books keep are executed again, up to the block that is asked for."""

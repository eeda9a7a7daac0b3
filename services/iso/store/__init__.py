"""The gateway's tables in the bank's store, and the operations on them."""

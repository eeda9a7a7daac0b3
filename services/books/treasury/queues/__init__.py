"""A bank's payment queues, the actions on them, and the liquidity that they need."""

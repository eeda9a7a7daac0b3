"""Treasury: a bank's positions, payment queues and liquidity."""

"""From certified blocks to rows of one generation, in one transaction with the height. Start at `block_writer`."""

"""The blocks that the books have received, kept as they came: for rebuilds, and for receipts of any age."""

"""The block store: certified blocks as received, kept for rebuilds and for receipts of any age."""

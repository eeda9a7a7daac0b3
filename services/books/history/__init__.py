"""Payment history: lists of payments and accounts, search, receipts and downloads."""

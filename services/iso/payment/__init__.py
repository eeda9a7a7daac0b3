"""Routes, signs and submits stored payment messages, and reads their statuses from the ledger."""

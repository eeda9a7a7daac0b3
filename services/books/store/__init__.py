"""What people have added to the books and no ledger can give back: references, notes, webhooks. `rebuild` leaves it alone."""

"""What follows when the books database goes back in time."""

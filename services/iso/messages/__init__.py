"""What every stage derives from a message: its keys, dates, parties and status codes. No I/O."""

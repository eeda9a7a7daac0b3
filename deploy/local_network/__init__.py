"""Creates and runs a test network that keeps every party's keys in one folder."""

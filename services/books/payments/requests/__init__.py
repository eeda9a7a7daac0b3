"""Payment requests: creating them, paying them and querying their status."""

"""A bank's ISO 20022 messages: taken, paid and answered."""

"""Routine work that a party does at its own site: certificates, token keys and addresses."""

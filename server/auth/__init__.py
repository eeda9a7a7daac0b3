"""Authentication and authorisation: bearer tokens, client certificates and identity providers."""

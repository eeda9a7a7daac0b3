"""Creates and reads a party's access tokens, token issuer key and validator keys."""

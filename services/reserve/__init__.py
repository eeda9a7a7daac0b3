"""The reserve service, which issues and redeems an asset against an account in an RTGS."""

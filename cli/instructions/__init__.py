"""The commands for split payments, authorizations and redemptions."""

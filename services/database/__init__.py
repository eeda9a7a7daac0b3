"""The bank's database, which all of its services share: tables, migrations and queries."""

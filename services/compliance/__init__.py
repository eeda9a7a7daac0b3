"""A bank's compliance rules and records: alerts, screening hits, cases, decisions and freezes."""

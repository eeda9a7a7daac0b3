"""Compliance: cases, alerts, screening hits, held payments, restrictions and limits."""

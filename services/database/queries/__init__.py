"""Queries of the bank's database, shared by all services.

Each query is a plain function whose first argument is a read snapshot (`ReadSnapshot`).
"""

"""Queries of the books service, shared by the HTTP API, the event streams and the web pages.

Each query is a plain function whose first argument is a read snapshot (`ReadSnapshot`).
"""

"""The query cache of the books service: in-process, with an optional Redis shared between
servers.
"""

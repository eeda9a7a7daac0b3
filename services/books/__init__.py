"""The books service: an indexer that builds history, statements, streams and web pages from blocks.

It runs as a separate process and can read certified blocks from any node.
"""

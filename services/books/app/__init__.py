"""Entry points of the books service, and the assembly of its servers from the features' routes and
pages.
"""

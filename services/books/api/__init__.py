"""HTTPS API of the books service: routes, exports and event streams. It uses the same server
framework as the node API.
"""

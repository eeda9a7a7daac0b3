"""A bank's node. This package exports nothing.

`core` contains the logic, `storage` and `runtime` perform I/O, and `api` and `observer` serve
clients. `config` defines the settings, `composition` assembles the components and `cli` starts
them.
"""

"""A bank's node. This package exports nothing.

`core` contains the logic, `storage` and `runtime` perform I/O, and `api` and `audit` serve clients.
`config` defines the settings, `compose` assembles the components and `cli` starts them.
"""

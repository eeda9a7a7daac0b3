"""On-disk storage for a node: the database (`leveldb`, or `memory` in tests), encryption at rest
(`sealed_store`) and the double-sign guard file (`guard_file`).

`overlay` serves writes that are not yet durable, and `folder_lock` locks out other processes. The
core defines what the key-value pairs mean.
"""

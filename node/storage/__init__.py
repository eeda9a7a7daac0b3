"""On-disk storage for a node: the database (`leveldb`, or `memory_store` in tests), encryption at
rest (`encrypted_store`) and the double-sign guard file (`guard_file`).

`write_overlay` serves writes that are not yet durable, and `folder_lock` locks out other processes.
The core defines what the key-value pairs mean.
"""

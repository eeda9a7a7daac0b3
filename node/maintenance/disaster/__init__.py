"""Disaster recovery: resumes a network after too many validators have lost their disks.

Survivors `freeze` and publish a signed `report`. The reports determine a `plan`, which every
validator must `apply`. All steps work on the storage and guard ports, and do no other I/O.
"""

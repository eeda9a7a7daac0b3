"""The books database: connections, tables, read snapshots, the query cache, migrations and
visibility rules.
"""

"""Backup and restore of the books database and of the key database, which holds the encryption keys
for personal data.
"""

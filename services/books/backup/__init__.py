"""Backup and restore of the store together with its key database."""

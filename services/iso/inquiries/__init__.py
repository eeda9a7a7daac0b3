"""Answers status requests, recalls and queries."""

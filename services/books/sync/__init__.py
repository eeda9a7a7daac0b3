"""Fetches blocks from nodes, verifies them against quorum certificates and stores them
permanently.
"""

"""Governance procedures of several steps: protocol upgrades and the governor's handover."""

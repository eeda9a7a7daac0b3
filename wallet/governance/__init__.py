"""Governance procedures: approvals, protocol upgrades, the governor's handover and checks."""

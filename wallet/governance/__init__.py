"""Governance procedures: protocol upgrades, the governor's handover and checks of changes."""

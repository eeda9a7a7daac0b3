"""Founds networks, sets up banks, and runs, installs and checks their servers. See DESIGN.md."""

"""Defines and installs the systemd unit and the system user of each server."""

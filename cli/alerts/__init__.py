"""The `tallystick network alarms` command: alert definitions, and generators for the Prometheus and
Alertmanager configuration files.
"""

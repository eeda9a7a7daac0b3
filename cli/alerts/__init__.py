"""Alert definitions, and generators for the Prometheus and Alertmanager configuration files."""

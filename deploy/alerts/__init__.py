"""Alert rules, and generators for the Prometheus, Alertmanager and Grafana files."""

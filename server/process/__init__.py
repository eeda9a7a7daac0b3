"""Process lifecycle: start-up and shutdown, logging, metrics and systemd integration."""

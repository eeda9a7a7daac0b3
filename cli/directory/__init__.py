"""The commands for the participant directory."""

"""A whole network on one machine, with staff, sample data and a simulated second bank."""

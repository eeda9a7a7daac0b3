"""`tallystick sandbox`: a whole network on one machine, with staff, data and a simulated bank."""

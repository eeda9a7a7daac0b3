"""The protocol between gateways: envelopes, descriptors, keys, limits and message validation."""

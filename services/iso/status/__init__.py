"""The rules that decide the status and the next step of an outgoing payment, without I/O."""

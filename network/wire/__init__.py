"""Types and encodings for everything that is signed, hashed or sent between processes.

The package contains only data and pure functions, and any other package may import it.
`docs/reference/wire-formats.md` specifies the byte formats, and `DESIGN.md` gives the rationale and
a reading order.
"""

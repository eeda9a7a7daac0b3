"""ISO 20022 messages: read, checked, and given as values with one canonical form. Bytes in, values out. docs/reference/iso20022.md is their page.

`messages.read` is where it begins. A file goes through `encodings` (bytes to text), `xml_parser` (harmless XML), `documents` (headers and
documents in whatever wrapper), `structure_notation` (which elements, in which order), `business_rules` (what schemas cannot say) and `values`.
"""

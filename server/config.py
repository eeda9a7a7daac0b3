"""Reads the TOML settings files of all servers."""


def describe_toml_error(error: ValueError) -> str:
    """Return the message of a TOML parse error, with clearer wording for a duplicate setting."""
    said = str(error)
    if said.startswith("Cannot overwrite a value"):
        return said.replace("Cannot overwrite a value", "a setting is defined twice", 1)
    return said

"""The `tallystick node reload` command."""

from tallystick.cli.operator_support.options import Config, Json, load_node_settings
from tallystick.cli.operator_support.output import fail, print_result
from tallystick.node.storage.control_requests import send_control_request


def reload(config: Config, as_json: Json = False) -> None:
    """Make a running node reload node.toml, and print the changes.

    This has the same effect as SIGHUP, and works from any container that mounts the data folder.
    """
    settings = load_node_settings(config, files=False)
    result = send_control_request(settings.data, "reload")
    if result is None:
        fail(f"no node is running on {settings.data}; it will read {config} when it starts")
    labels = {
        "taken_over": "applied",
        "needs_a_restart": "needs a restart",
        "misconfigured": "error",
    }
    lines = [f"  {label}: {item}" for key, label in labels.items() for item in result[key]]
    print_result(as_json, result, f"{settings.name} has reloaded its configuration.", *lines)

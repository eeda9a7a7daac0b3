"""What the wallet commands share: options, opening a wallet, submission, output and exit codes."""

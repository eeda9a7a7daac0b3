"""The steps, prompts and output of `tallystick pay --file`. See also `wallet.payment_files`."""

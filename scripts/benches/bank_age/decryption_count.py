"""Runs a `tallystick` command, and then prints how many payment messages it has decrypted."""

import runpy
from collections import Counter
from collections.abc import Iterable
from unittest.mock import patch

from tallystick.services.iso.store import interbank_store, stored_messages
from tallystick.services.personal_data.vault import EncryptionInput, Vault

PURPOSES = stored_messages.PURPOSE, stored_messages.ANSWER_PURPOSE, interbank_store.PURPOSE


def main() -> None:
    counts, decrypt = Counter[str](), Vault.decrypt_many

    def count_and_decrypt(vault: Vault, records: Iterable[EncryptionInput]) -> list[bytes | None]:
        records = list(records)
        counts.update(purpose for _, _, purpose in records if purpose in PURPOSES)
        return decrypt(vault, records)

    try:
        with patch.object(Vault, "decrypt_many", count_and_decrypt):
            runpy.run_module("tallystick", run_name="__main__")
    finally:
        print(f"decrypted messages: {counts.total()}")


if __name__ == "__main__":
    main()

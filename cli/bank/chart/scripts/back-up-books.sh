#!/bin/sh
# Usage: back-up-books.sh DAYS
set -eu
delete_older() {
    find "$1" -maxdepth 1 \( -name 'people-keys-*' -o -name '*books-*' \) -mtime "+$(($2 - 1))" \
        -exec rm -r {} +
}
delete_older /mnt/keys 29  # even if backups fail, because keys can decrypt data that was erased
tallystick books backup --config /etc/tallystick/database/books.toml --to /mnt/backup/books \
    --keys-to /mnt/keys
delete_older /mnt/keys "$1"
delete_older /mnt/backup/books "$1"

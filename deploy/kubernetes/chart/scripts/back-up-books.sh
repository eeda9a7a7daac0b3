#!/bin/sh
# Usage: back-up-books.sh DAYS BANK
set -eu
days=$1 bank=$2
# The first bank on a volume uses the folder itself, and any other bank uses a subfolder.
choose_folder() {
    mkdir -p "$1"
    [ -s "$1/.bank" ] || echo "$bank" > "$1/.bank"
    if [ "$(cat "$1/.bank")" = "$bank" ]; then echo "$1"; else echo "$1/banks/$bank"; fi
}
list_older() {
    find "$1" -mindepth 1 -maxdepth 1 \( -name 'people-keys-*' -o -name '*books-*' \) \
        -mtime "+$(($2 - 1))"
}
delete() { xargs -r -d '\n' rm -rf; }

keys=$(choose_folder /mnt/keys)
books=$(choose_folder /mnt/backup/books)
mkdir -p "$keys" "$books"
# Old keys can decrypt erased data, so they go even if backups fail. The latest stay until they have
# a successor, because no backup restores without them, and the clock may be wrong.
latest=$(find "$keys" -maxdepth 1 -name 'people-keys-*' -printf '%T@ %p\n' | sort -n | tail -n 1)
list_older "$keys" 29 | grep -vxF "${latest#* }" | delete
# Listed first, so that the new backup stays even if the file server's clock is wrong.
outdated=$(list_older "$keys" "$days"; list_older "$books" "$days")
tallystick books backup --config /etc/tallystick/database/books.toml --to "$books" --keys-to "$keys"
printf %s "$outdated" | delete

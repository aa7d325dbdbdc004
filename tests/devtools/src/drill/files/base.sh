# Runs in a Debian system, and prints a stand-in for debian:bookworm-slim with just what the shop loads. Its apt has nothing left to do.
# shellcheck disable=SC2086 # The variables are lists of paths.
root=$(mktemp -d)
modules=$(python3 -c 'import contextlib, decimal, encodings.ascii, encodings.idna, encodings.latin_1, traceback, hmac, http.server, pathlib, psycopg2, sys
print(*(getattr(it, file, None) or "" for it in list(sys.modules.values()) for file in ["__file__", "__cached__"]))' | xargs ls -d 2>/dev/null || true)
libraries=$(ldd /usr/bin/python3 $modules 2>/dev/null | grep -o '/[^ ]* (' | tr -d ' (' | sort -u)
cp -pL --parents /usr/bin/python3 /bin/busybox /etc/passwd $modules $libraries "$root"
chroot "$root" /bin/busybox --install -s /bin
echo '#!/bin/sh' >"$root/bin/apt-get"
chmod 755 "$root" "$root/bin/apt-get"
tar -C "$root" -c .

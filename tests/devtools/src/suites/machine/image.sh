# The machine reaches no registry, so this puts its PostgreSQL and BusyBox into /root/image.tar. Its own server stays off.
# shellcheck disable=SC2086 # The variables are lists of paths.
systemctl --quiet mask postgresql.service postgresql@.service
bin=/usr/lib/postgresql/15/bin
root=$(mktemp -d)
programs="$bin/postgres $bin/psql"
libraries=$(ldd $programs | grep -o '/[^ ]* (' | tr -d ' (' | sort -u)
cp -rL --parents $programs $libraries /usr/share/postgresql/15/timezonesets /usr/share/zoneinfo/Etc/UTC /bin/busybox /etc/passwd /etc/group "$root"
chroot "$root" /bin/busybox --install -s /bin
install -d -o postgres -g postgres -m 700 "$root/data" "$root/run/postgresql"
install -d -m 1777 "$root/tmp"
mkdir -p "$root/usr/lib/postgresql/15/lib" "$root/var" "$root/www/cgi-bin"
ln -s /run "$root/var/run"
chmod 755 "$root"
# A new volume starts with these files. They are few, because under emulation each takes long to write.
runuser -u postgres -- env -C / LC_ALL=C $bin/initdb --auth trust --no-sync --wal-segsize 1 "$root/data" >/dev/null
echo 'host all all all trust' >>"$root/data/pg_hba.conf"
runuser -u postgres -- env -C / $bin/postgres --single -D "$root/data" -c log_checkpoints=off postgres >/dev/null <<END
CREATE TABLE notes (text text)
UPDATE pg_database SET datistemplate = false
DROP DATABASE template0
DROP DATABASE template1
END
tar -C "$root" -cf /root/image.tar .
rm -r "$root"

# Prepares the laptop, once. Arguments: the checkout of Gantry, word2vec, a Debian system with PostgreSQL, the port of the bucket, and
# the program of a registry.
set -e
# It is outside the private network.
ip address flush dev hub
sed -i 's/10\.99\.0\./198.51.100./' .ssh/config
sysctl -qw net.ipv4.conf.public.route_localnet=1
iptables -t nat -A PREROUTING -d 198.51.100.1 -p tcp --dport 9000 -j DNAT --to "127.0.0.1:$4"

mkdir debian word2vec
tar --numeric-owner -xf "$3" -C debian
chroot debian sh -ec "$(cat "$1/tests/devtools/src/suites/machine/image.sh")"
docker import -c 'ENV PATH=/bin:/usr/lib/postgresql/15/bin' debian/root/image.tar postgres-and-busybox
docker build -q -t postgres:15 postgres
docker save -o postgres.tar postgres:15
chroot debian sh -ec "$(cat base.sh)" | docker import -c 'ENV PATH=/bin:/usr/bin' - debian:bookworm-slim
cp -r "$1/examples/shop/app" "$1/examples/shop/compose.yaml" shop
cp shop/app/shop.py .
rm -r debian

strip "$2" -o word2vec/word2vec
cp "$1/examples/word2vec/Dockerfile" word2vec
docker build -q -t gantry/word2vec word2vec
word2vec/word2vec corpus >text8
# All machines share the host's processors, so the training mostly pauses.
for role in scheduler server worker; do
    jq '.cpus = 0.1 | .env.PAUSE = "10"' "$1/examples/word2vec/sw2v$role.json" >sw2v$role.json
done

# The team's private registry. `rent` lets machines trust the certificate.
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=registry -addext subjectAltName=IP:198.51.100.1 -keyout registry.key -out registry.crt 2>/dev/null
# shellcheck disable=SC2016 # This is bcrypt's hash of "open sesame".
echo 'ann:$2b$04$y2jKlDrAN1h/64AaDTNvcO6shwZp/38D0twOeElqixh34Mo9fMDqS' >htpasswd
cat >registry.yml <<END
version: 0.1
storage: {filesystem: {rootdirectory: $PWD/registry}}
http: {addr: ":5443", tls: {certificate: $PWD/registry.crt, key: $PWD/registry.key}}
auth: {htpasswd: {realm: drill, path: $PWD/htpasswd}}
END
setsid -f "$5" serve registry.yml >registry.log 2>&1
timeout 60 sh -c 'until echo open sesame | docker login --username ann --password-stdin 127.0.0.1:5443 2>&1; do sleep 0.5; done'
docker tag debian:bookworm-slim 127.0.0.1:5443/tools
docker push -q 127.0.0.1:5443/tools

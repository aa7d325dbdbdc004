# Installs Docker and nftables from the distribution, where they are missing.
need() { command -v "$1" >/dev/null || echo "$2"; }
# A package manager that writes to a cut connection would die halfway.
quietly() { output=$("$@" 2>&1) || { echo "$output" >&2; exit 1; }; }
# shellcheck disable=SC2046 # `need` prints one word or none.
if command -v apt-get >/dev/null; then
    export DEBIAN_FRONTEND=noninteractive
    quietly apt-get update
    quietly apt-get install -y -o DPkg::Lock::Timeout=300 $(need docker docker.io) $(need nft nftables)
elif command -v dnf >/dev/null; then
    # On Red Hat systems the package `docker` is Podman.
    quietly dnf install -y $(need docker moby-engine) $(need nft nftables)
else
    echo "it has neither apt-get nor dnf: install Docker and nftables yourself" >&2
    exit 1
fi
timeout 60 docker version >/dev/null 2>&1 || quietly systemctl enable --now docker

# Installs Docker and nftables from the distribution, where they are missing. $1 is what dnf calls Docker there.
need() { command -v "$1" >/dev/null || echo "$2"; }
# A package manager that writes to a cut connection would die halfway.
quietly() { output=$("$@" 2>&1) || { echo "$output" >&2; exit 1; }; }
# shellcheck disable=SC2046 # `need` prints words or none.
if command -v apt-get >/dev/null; then
    export DEBIAN_FRONTEND=noninteractive
    # A new machine may be updating its lists itself, and apt has no timeout for their lock.
    tries=60
    until output=$(LC_ALL=C apt-get update 2>&1); do
        case $((tries -= 1)):$output in [1-9]*:*"Could not get lock"*) sleep 5 ;; *) echo "$output" >&2; exit 1 ;; esac
    done
    # Debian 13 only recommends these, and earlier releases have the command in docker.io.
    docker="ca-certificates apparmor docker.io"
    ! apt-cache show docker-cli 2>/dev/null | grep -q '^Source: docker.io' || docker="docker-cli $docker"
    quietly apt-get install -y -o DPkg::Lock::Timeout=300 $(need docker "$docker") $(need nft nftables)
else
    quietly dnf install -y $(need docker "$1") $(need nft nftables)
fi
timeout 60 docker version >/dev/null 2>&1 || quietly systemctl enable --now docker

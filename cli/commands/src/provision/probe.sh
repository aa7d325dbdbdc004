# Prints those triples of protocol, address and port that can't be reached. Over TCP, a refusal shows that packets get there and back.
# Over UDP it asks a name server for an operation that it lacks, which is answered at once.
command -v bash >/dev/null || exit 0
# shellcheck disable=SC2016 # bash expands these.
tcp() { error=$(LC_ALL=C timeout 10 bash -c ': </dev/tcp/$0/$1' "$1" "$2" 2>&1) || echo "$error" | grep -q refused; }
# shellcheck disable=SC2016
udp() {
    bash -c 'exec 3<>"/dev/udp/$0/$1"; for _ in 1 2 3 4 5; do
        printf "GG\x20\0\0\x01\0\0\0\0\0\0\0\0\x01\0\x01" >&3; read -r -t 2 -n 1 <&3 && exit; done; exit 1' "$1" "$2" 2>/dev/null
}
while [ $# -gt 0 ]; do
    ("$1" "$2" "$3" || echo "$1 $2 $3") &
    shift 3
done
wait

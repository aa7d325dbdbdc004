#!/bin/sh
# Installs clusterctl from a release: the full program on Linux, the client on macOS.
#
#   GANTRY_RELEASES     address of the releases; for a GitHub repository, its URL followed by /releases. A published copy has its own
#   GANTRY_VERSION      for example 0.5.0 (default: the latest)
#   GANTRY_INSTALL_DIR  default: /usr/local/bin if it is writable, or else ~/.local/bin
#   GANTRY_PLATFORM     for example linux-aarch64 (default: this machine's)
set -eu

fail() {
  echo "error: $*" >&2
  exit 1
}

# Called on the last line, so that a download that was cut short does nothing.
main() {
  # A release writes its own address in here.
  : "${GANTRY_RELEASES:=}"
  [ -n "$GANTRY_RELEASES" ] || fail "set GANTRY_RELEASES to the address of the releases"
  command -v curl > /dev/null || fail "curl is not installed"
  platform=${GANTRY_PLATFORM:-$(uname -sm | tr 'A-Z ' 'a-z-' | sed s/arm64/aarch64/)}
  archive=clusterctl-$platform.tar.gz
  release=${GANTRY_RELEASES%/}/latest/download
  [ -z "${GANTRY_VERSION:-}" ] || release=${GANTRY_RELEASES%/}/download/v${GANTRY_VERSION#v}
  dir=/usr/local/bin
  [ -w "$dir" ] || dir=$HOME/.local/bin
  dir=${GANTRY_INSTALL_DIR:-$dir}

  # On the target's file system, so that the program appears with one rename.
  mkdir -p "$dir"
  scratch=$(mktemp -d "$dir/.clusterctl.XXXXXX")
  trap 'rm -rf "$scratch"' EXIT
  trap 'exit 130' HUP INT TERM
  curl -fsSL -o "$scratch/sums" --url "$release/SHA256SUMS" || fail "there is no release at $release"
  expected=$(awk -v name="$archive" '$2 == name { print $1 }' "$scratch/sums")
  [ -n "$expected" ] || fail "the release has no program for $platform; on Windows, use WSL"
  curl -fsSL -o "$scratch/archive" --url "$release/$archive" || fail "cannot download $release/$archive"
  found=$({ sha256sum 2> /dev/null || shasum -a 256; } < "$scratch/archive")
  [ "${found%% *}" = "$expected" ] || fail "$archive has a wrong checksum, so nothing was installed"
  tar -xzof "$scratch/archive" -C "$scratch" clusterctl
  chmod 755 "$scratch/clusterctl"
  mv -f "$scratch/clusterctl" "$dir/clusterctl"

  echo "installed $dir/clusterctl"
  case :$PATH: in
    *:"$dir":*) ;;
    *) echo "add $dir to your PATH" ;;
  esac
}

main

#!/bin/sh
# Usage: base.sh SYSTEM_TAR WHEELS_DIR
# Imports a stand-in for debian:trixie-slim on which the examples' Dockerfiles build offline: apt finds their packages
# installed, and pip finds its wheels in the image.
set -eu

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
tar -xf "$1" -C "$root" --numeric-owner --exclude='./dev/*' --exclude='libLLVM*' --exclude='libz3*'
cp -r "$2" "$root/wheels"
chmod 755 "$root"
cd "$root"

rm -rf etc/apt/sources.list etc/apt/sources.list.d/* etc/apt/apt.conf.d/99mmdebstrap
# The image is pushed to every machine, so drop what the examples never load.
rm -rf usr/lib/postgresql/*/lib/bitcode usr/lib/postgresql/*/lib/llvmjit* usr/share/postgresql/*/man \
  usr/lib/*/perl usr/lib/*/libperl* usr/share/perl usr/lib/*/gconv usr/bin/etcdutl \
  usr/share/man usr/share/info var/lib/postgresql/* var/cache/debconf/* var/cache/apt/*.bin

tar -c --numeric-owner . | docker import \
  --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' \
  --change 'ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels' - debian:trixie-slim

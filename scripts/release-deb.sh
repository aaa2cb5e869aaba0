#!/usr/bin/env bash
# Builds lockgate_VERSION_ARCHITECTURE.deb (binary, systemd unit, manual, examples) and its SHA-256 checksum.
#
# Usage: scripts/release-deb.sh [OUTPUT_DIRECTORY]     (default: dist/ in Cargo's target directory)
# LOCKGATE_BINARY packages an existing binary, for x86-64 or arm64, instead of building one for this machine.
set -euo pipefail
if (($# > 1)) || [[ ${1:-} == -* ]]; then
    echo "usage: $0 [OUTPUT_DIRECTORY]" >&2
    exit 2
fi
output=${1:+$(realpath -m "$1")}
binary=${LOCKGATE_BINARY:+$(realpath -e "$LOCKGATE_BINARY")}
cd "$(dirname "$0")/.."
source scripts/release-lib.sh

require_programs dpkg-deb:dpkg readelf:binutils >&2
output=${output:-$(target_directory)/dist}
binary=${binary:-$(scripts/build-dist)}
architecture=$(architecture_of "$binary")
architecture=${DEBIAN_NAMES[$architecture]}
version=$(version_of "$binary")
glibc=$(readelf --version-info "$binary" | grep -oP 'GLIBC_\K[0-9.]+' | sort --version-sort | tail -n 1)

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
mkdir -p "$output" "$root"/{DEBIAN,etc/lockgate,lib/systemd/system,usr/share/lockgate}
install -D -m 755 "$binary" "$root/usr/bin/lockgate"
install -D -m 644 LICENSE "$root/usr/share/doc/lockgate/copyright"
cp deploy/debian/lockgate.toml "$root/etc/lockgate"
sed 's|/usr/local/bin/|/usr/bin/|' deploy/systemd/lockgate.service >"$root/lib/systemd/system/lockgate.service"
# Minimal systems do not install /usr/share/doc, and the main job reads these files.
cp -R README.md CHANGELOG.md SECURITY.md deploy docs examples "$root/usr/share/lockgate"
cp deploy/debian/{postinst,prerm,postrm} "$root/DEBIAN"
echo /etc/lockgate/lockgate.toml >"$root/DEBIAN/conffiles"
cat >"$root/DEBIAN/control" <<CONTROL
Package: lockgate
Version: ${version/-/\~}
Architecture: $architecture
Maintainer: The Lockgate maintainers
Installed-Size: $(du --summarize --apparent-size --block-size=1K "$root" | cut -f 1)
Depends: libc6 (>= $glibc), libgcc-s1, passwd
Recommends: ca-certificates
Section: net
Priority: optional
Description: message broker with streams, work queues and caches
 Lockgate serves Kafka, RabbitMQ and Redis clients through one address.
CONTROL
chmod -R u=rwX,go=rX "$root"

package=$output/lockgate_${version}_$architecture.deb
SOURCE_DATE_EPOCH=$(release_time) dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$package" >&2
add_checksum "$package"

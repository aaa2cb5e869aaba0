# shellcheck shell=bash
# Installs Apicurio Registry. Source this file from the repository root, after tests/lib.sh.

source tests/shared/reference/install.sh

APICURIO_VERSION=3.3.3

# Exports LOCKGATE_APICURIO, the directory of its distribution.
require_apicurio() {
    require_java
    require_programs flock:util-linux
    export LOCKGATE_APICURIO=${cache:?}/apicurio-$APICURIO_VERSION
    (
        flock --wait "$(bound 600)" 9
        [[ -e $LOCKGATE_APICURIO/complete ]] && exit
        rm -rf "$LOCKGATE_APICURIO"
        fetch_from_maven copy -Dartifact="io.apicurio:apicurio-registry-app:$APICURIO_VERSION:tar.gz:all" \
            -DoutputDirectory="$LOCKGATE_APICURIO"
        cd "$LOCKGATE_APICURIO" || exit
        tar -xzf ./*.tar.gz
        rm ./*.tar.gz
        touch complete
    ) 9>"$LOCKGATE_APICURIO.lock"
}

# shellcheck shell=bash
# Installs Apicurio Registry. Source this file from the repository root, after tests/lib.sh.

APICURIO_VERSION=3.3.3

# Exports LOCKGATE_APICURIO, the directory of its distribution, and puts Java 21 or later on PATH.
require_apicurio() {
    require_programs mvn:maven flock:util-linux
    export LOCKGATE_APICURIO=${cache:?}/apicurio-$APICURIO_VERSION
    (
        flock --wait "$(bound 600)" 9
        [[ -e $LOCKGATE_APICURIO/complete ]] && exit
        rm -rf "$LOCKGATE_APICURIO"
        mvn --batch-mode --quiet --strict-checksums org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy \
            -Dartifact="io.apicurio:apicurio-registry-app:$APICURIO_VERSION:tar.gz:all" \
            -DoutputDirectory="$LOCKGATE_APICURIO" >&2
        cd "$LOCKGATE_APICURIO" || exit
        tar -xzf ./*.tar.gz
        rm ./*.tar.gz
        touch complete
    ) 9>"$LOCKGATE_APICURIO.lock"
    [[ $(java --version) =~ ^[a-z]+\ ([0-9]+) && ${BASH_REMATCH[1]} -ge 21 ]] || require_conda java-21 openjdk=21
}

# shellcheck shell=bash
# Installs, lints and builds the applications. Source this file from the repository root, after tests/lib.sh.

source tests/shared/reference/install.sh

# Links the jars of each tested Kafka version into a directory, and compiles the Java client against them.
build_java_client() {
    local version versions=("$KAFKA_VERSION" "$KAFKA_3_VERSION")
    [[ -z ${KAFKA_HOME:-} ]] || versions=(home)
    rm -f "$1"/java-*
    for version in "${versions[@]}"; do
        require_kafka "$version"
        ln -s "$LOCKGATE_KAFKA_JARS" "$1/java-$version"
    done
    compile_java all,-path "$1/java-${versions[0]}/*" "$1/classes" tests/kafka/apps/programs/Sharer.java
    # The oldest version is the last. Some of its jars name files in their manifests that Maven does not ship.
    compile_java all,-path "$LOCKGATE_KAFKA_JARS/*" "$1/classes" tests/kafka/apps/programs/Client.java
}

# Links the jars of a framework into a directory, and compiles its program. Usage: build_java_job DIRECTORY NAME
build_java_job() {
    local jars sources=tests/kafka/apps/programs/$2
    require_jars "$2" "$sources/pom.xml" "$KAFKA_VERSION"
    ln -sfn "$jars" "$1/$2-jars"
    # Flink's classes refer to annotations that its jars do not ship.
    compile_java all,-path,-classfile "$jars/*" "$1/$2-classes" "$sources"/*.java
}

# Usage: build_go_program OUTPUT PACKAGE
build_go_program() (
    require_version Go 1.27 go version
    cd tests/kafka/apps/programs || exit
    export CGO_ENABLED=0
    go vet "$2"
    go build -buildvcs=false -o "$1" "$2"
)

build_sarama_client() {
    build_go_program "$1/sarama" .
}

# Fills a directory with what launch.py expects. The subshell preserves the caller's `venv`.
require_applications() (
    local directory=$1
    require_venv kafka-frameworks tests/kafka/apps/requirements.txt
    mkdir -p "$directory"
    exec 9<"$directory"
    flock --wait "$(bound 600)" 9
    ln -sfn "${venv:?}" "$directory/venv"
    build_java_client "$directory"
    build_sarama_client "$directory"
    build_go_program "$directory/franz" ./franz
    build_go_program "$directory/franz-reader" ./franz-reader
    build_java_job "$directory" streams
    build_java_job "$directory" flink
)

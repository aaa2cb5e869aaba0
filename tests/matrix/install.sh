# shellcheck shell=bash
# Installs, lints and builds the clients' programs. Source this file from the repository root, after tests/lib.sh.

source tests/shared/reference/install.sh

# Usage: build_java_program DIRECTORY JARS CLASS
build_java_program() {
    local sources=tests/matrix/programs/java
    mkdir "$1"
    ln -s "$2" "$1/jars"
    # The jars refer to files and annotations that they do not ship.
    compile_java all,-path,-classfile "$2/*" "$1/classes" \
        tests/operations/programs/Events.java $sources/Flow.java "$sources/$3.java"
}

# Fills an empty directory with what clients.py expects.
require_matrix_programs() (
    local directory=$1 suite version
    require_programs haproxy:haproxy ip:iproute2 kcat:kcat nft:nftables redis-cli:redis-tools
    for suite in amqp kafka redis redis/apps; do
        require_node_modules tests/$suite
    done
    for version in "$KAFKA_3_VERSION" "$KAFKA_VERSION"; do
        KAFKA_HOME='' require_kafka "$version"
        build_java_program "$directory/java-${version%%.*}" "$LOCKGATE_KAFKA_JARS" WithKafka
    done
    require_jars spring tests/amqp/apps/spring/pom.xml amqp
    build_java_program "$directory/spring-amqp" "${jars:?}" WithSpring
    require_jars spring-session tests/redis/apps/spring/pom.xml redis
    build_java_program "$directory/lettuce" "$jars" WithLettuce
    require_jars redisson tests/matrix/programs/java/pom.xml redis
    build_java_program "$directory/redisson" "$jars" WithRedisson

    require_version Go 1.27 go version
    cd tests/matrix/programs/go || exit
    export CGO_ENABLED=0
    go vet .
    go build -buildvcs=false -o "$directory/go-clients" .
)

# shellcheck shell=bash
# Installs the reference servers. Source this file from the repository root, after tests/lib.sh.

KAFKA_VERSION=4.3.0
# The old client and migration source. On Java 25, SASL fails in 3.9.0.
# shellcheck disable=SC2034 # The suites read it.
KAFKA_3_VERSION=3.9.2
RABBITMQ_VERSION=4.2.5
# For migrations, with LOCKGATE_RABBITMQ_3=1.
RABBITMQ_3_VERSION=3.13.7

JAVA_VERSION=25
MAVEN_DEPENDENCY_PLUGIN=org.apache.maven.plugins:maven-dependency-plugin:3.11.0

require_java() {
    require_version Java $JAVA_VERSION java --version
}

# Runs a goal of Maven's dependency plugin. Usage: fetch_from_maven GOAL [OPTION...]
fetch_from_maven() {
    require_version Maven 3.10 mvn --batch-mode --version || return
    MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS:-}" mvn --batch-mode --quiet --strict-checksums \
        "$MAVEN_DEPENDENCY_PLUGIN:$1" "${@:2}" >&2
}

# Compiles Java sources, with warnings as errors. Usage: compile_java LINTS CLASS_PATH OUTPUT SOURCE...
compile_java() {
    javac -J-XX:TieredStopAtLevel=1 --release $JAVA_VERSION -Xlint:"$1" -Werror -cp "$2" -d "$3" "${@:4}"
}

# Copies a POM's dependencies into a cached directory, and sets `jars` to it. Usage: require_jars NAME POM KAFKA_VERSION
require_jars() {
    require_java
    require_programs flock:util-linux
    jars=${cache:?}/$1-$3-$(sha256sum <"$2" | cut -c1-16)
    mkdir -p "$cache"
    (
        flock --wait "$(bound 600)" 9
        [[ -e $jars/complete ]] && exit
        rm -rf "$jars"
        # Kafka 3 brings a second SLF4J binding.
        fetch_from_maven copy-dependencies --file "$2" -Dkafka.version="$3" -DoutputDirectory="$jars" \
            -DexcludeArtifactIds=slf4j-reload4j
        touch "$jars/complete"
    ) 9>"$jars.lock"
}

# Exports LOCKGATE_KAFKA_JARS, a directory with the broker, the clients, the tools and Connect. KAFKA_HOME overrides the
# version. Usage: require_kafka VERSION
require_kafka() {
    local jars
    if [[ -n ${KAFKA_HOME:-} ]]; then
        require_java
        export LOCKGATE_KAFKA_JARS=$KAFKA_HOME/libs
        return
    fi
    require_jars kafka tests/shared/reference/pom.xml "$1"
    export LOCKGATE_KAFKA_JARS=$jars
}

# Debian 12 has only RabbitMQ 3, and its package starts a service.
require_rabbitmq() {
    if [[ -n ${LOCKGATE_RABBITMQ_3:-} ]]; then
        require_conda rabbitmq-3 "rabbitmq-server=$RABBITMQ_3_VERSION" || return
    else
        require_conda rabbitmq "rabbitmq-server=$RABBITMQ_VERSION" || return
    fi
    command -v rabbitmq-server >/dev/null && return
    echo "rabbitmq-server not found: install micromamba, or put RabbitMQ 4 on PATH" >&2
    return 1
}

# redis-tools contains the server's executable. The redis-server package would only add a link to it and start a service.
require_redis() {
    require_programs redis-check-rdb:redis-tools
}

require_reference_servers() {
    require_kafka "$KAFKA_VERSION"
    require_rabbitmq
    require_redis
}

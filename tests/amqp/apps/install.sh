# shellcheck shell=bash
# Installs and builds the applications. Source this file from the repository root, after tests/lib.sh.

source tests/shared/reference/install.sh

# Fills a directory with what test_applications.py expects. The subshell preserves the caller's `venv`.
require_amqp_applications() (
    local directory=$1 sources=tests/amqp/apps
    require_venv amqp-celery $sources/requirements.txt
    require_jars spring $sources/spring/pom.xml amqp
    mkdir -p "$directory"
    exec 9<"$directory"
    flock --wait "$(bound 600)" 9
    ln -sfn "${venv:?}" "$directory/venv"
    ln -sfn "${jars:?}" "$directory/spring-jars"
    # Spring's classes refer to annotations that its jars do not ship.
    compile_java all,-path,-classfile "$jars/*" "$directory/spring-classes" $sources/spring/Tour.java

    require_version Go 1.27 go version
    cd $sources/go || exit
    export CGO_ENABLED=0
    go vet .
    go build -buildvcs=false -o "$directory/go-tour" .
    go build -C ../exporter -buildvcs=false -o "$directory/" tool
)

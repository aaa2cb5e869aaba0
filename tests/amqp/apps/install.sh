# shellcheck shell=bash
# Installs and builds the applications. Source this file from the repository root, after tests/lib.sh.

source tests/shared/reference/install.sh

# Fills a directory with what test_applications.py expects. The subshell preserves the caller's `venv`.
require_amqp_applications() (
    local directory=$1 sources=tests/amqp/apps
    require_programs javac:default-jdk-headless
    require_venv amqp-celery $sources/requirements.txt
    require_jars spring $sources/spring/pom.xml amqp
    mkdir -p "$directory"
    exec 9<"$directory"
    flock --wait "$(bound 600)" 9
    ln -sfn "${venv:?}" "$directory/venv"
    ln -sfn "${jars:?}" "$directory/spring-jars"
    # Spring's classes refer to annotations that its jars do not ship.
    javac -J-XX:TieredStopAtLevel=1 -Xlint:all,-path,-classfile -Werror -proc:none -cp "$jars/*" \
        -d "$directory/spring-classes" $sources/spring/Tour.java

    # From 1.21 on, Go downloads the toolchain that go.mod requires. Debian 12 has 1.19.
    [[ -n $(go env GOTOOLCHAIN 2>/dev/null) ]] || require_conda go 'go>=1.21'
    require_programs go:golang-go
    cd $sources/go || exit
    export CGO_ENABLED=0
    go vet .
    go build -buildvcs=false -o "$directory/go-tour" .
    go build -C ../exporter -buildvcs=false -o "$directory/" tool
)

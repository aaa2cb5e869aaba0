# shellcheck shell=bash
# Installs and builds the applications. Source this file from the repository root, after tests/lib.sh.

source tests/shared/reference/install.sh

# Fills a directory with what applications.py expects.
require_redis_applications() (
    local directory=$1 sources=tests/redis/apps
    require_node_modules $sources
    require_programs sidekiq:ruby-sidekiq
    # These packages have no program of their own.
    php $sources/messenger.php --check >/dev/null 2>&1 ||
        require_programs symfony-messenger:php-cli,php-redis,php-symfony-redis-messenger,php-symfony-event-dispatcher
    require_jars spring-session $sources/spring/pom.xml redis
    mkdir -p "$directory"
    exec 9<"$directory"
    flock --wait "$(bound 600)" 9
    ln -sfn "${jars:?}" "$directory/spring-jars"
    # Spring's classes refer to annotations that its jars do not ship.
    compile_java all,-path,-classfile "$jars/*" "$directory/spring-classes" $sources/spring/Sessions.java

    require_version Go 1.27 go version
    cd $sources/go || exit
    CGO_ENABLED=0 go build -buildvcs=false -o "$directory/rueidis" .
    CGO_ENABLED=0 go build -C ../exporter -buildvcs=false -o "$directory/" tool
)

#!/usr/bin/env bash
# Builds the applications for grpc-java, Spring for GraphQL and Spring MVC. Each gets a file of
# arguments for `java`, as ONCEGATE_TOOLS/rpc-java/NAME/arguments.
#
# usage: scripts/programs/rpc-java.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
export MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"

for name in grpc_java spring_graphql spring_async; do
    app=tests/programs/$name target=$ONCEGATE_TOOLS/rpc-java/$name
    wanted=$(cksum scripts/programs/rpc-java.sh "$app"/*)
    [[ ! -f $target/installed || $(<"$target/installed") != "$wanted" ]] || continue
    mkdir -p "$target/classes"
    mvn --batch-mode --quiet --file "$app" -Dmaven.repo.local="$ONCEGATE_TOOLS/java/repository" \
        -Dmdep.outputFile="$target/libraries" \
        org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath
    path=$target/classes:$(<"$target/libraries")
    checkstyle -c sdk/java/checkstyle.xml "$app"
    javac -Xlint:all -Werror -cp "$path" -d "$target/classes" "$app"/*.java
    echo "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp \"$path\"" >"$target/arguments"
    echo "$wanted" >"$target/installed"
done

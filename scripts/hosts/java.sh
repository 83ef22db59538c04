#!/usr/bin/env bash
# Compiles the Java applications of scripts/hosts.sh, and installs a JDK with virtual threads.
#
# usage: scripts/hosts/java.sh BUILD_DIRECTORY
set -euo pipefail
work=${1:?usage: $0 BUILD_DIRECTORY}
jdk=$ONCEGATE_TOOLS/java-21
[[ -x $jdk/bin/java ]] || micromamba create --quiet -y -p "$jdk" -c conda-forge openjdk=21
all=$(tr '\n' : <"$ONCEGATE_TOOLS/java/boot3"):$work/java/oncegate.jar

# Without these libraries, Boot configures neither a database nor a login.
unused='security|jpa|jdbc|hibernate|Hikari|spring-(data|orm)'
path=$(grep -Ev "/[^/]*($unused)[^/]*$" "$ONCEGATE_TOOLS/java/boot3" | tr '\n' :)$work/java/oncegate.jar
javac -Xlint:all,-path,-classfile -Werror -parameters -cp "$all" -d "$work/java/hosted-classes" \
    "$work"/sdk/tests/java/hosted/*.java
echo "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp \"$path:$work/java/hosted-classes\" hosted.Hosted" \
    >"$work/java/arguments-hosted"
echo "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp \"$all:$work/java/hosted-classes\" hosted.Credits" \
    >"$work/java/arguments-credits"

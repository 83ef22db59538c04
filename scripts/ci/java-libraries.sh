#!/usr/bin/env bash
# Downloads the libraries of the Java tests, and writes a class path for each major version of
# Spring Boot to java/boot3 and java/boot4, one jar on each line.
#
# usage: scripts/ci/java-libraries.sh
# Environment: ONCEGATE_TOOLS is the installation directory [.oncegate/tools].
set -euo pipefail
cd "$(dirname "$0")/../.."
target=${ONCEGATE_TOOLS:-$PWD/.oncegate/tools}/java
export MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"

wanted=$(cksum scripts/ci/java-libraries.sh sdk/tests/java/pom.xml)
[[ ! -f $target/installed || $(<"$target/installed") != "$wanted" ]] || exit 0
for version in 3.5.16 4.2.0; do
    path=$target/boot${version%%.*}
    mvn --batch-mode --quiet --non-recursive --file sdk/tests/java -Dmaven.repo.local="$target/repository" \
        -Dboot.version=$version -Dmdep.outputFile="$path" \
        org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath
    sed -i 's/:/\n/g' "$path"
done
echo "$wanted" >"$target/installed"

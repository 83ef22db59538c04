#!/usr/bin/env bash
# Downloads Tomcat's libraries to ONCEGATE_TOOLS/tomcat, and compiles its application there.
#
# usage: scripts/programs/tomcat.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
export MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
app=tests/programs/servers/apps/tomcat target=$ONCEGATE_TOOLS/tomcat
wanted=$(cksum scripts/programs/tomcat.sh "$app"/*)
[[ ! -f $target/installed || $(<"$target/installed") != "$wanted" ]] || exit 0

for library in tomcat.embed:tomcat-embed-core tomcat:tomcat-annotations-api; do
    mvn --batch-mode --quiet -Dmaven.repo.local="$ONCEGATE_TOOLS/java/repository" \
        -Dartifact="org.apache.$library:11.0.22" -DoutputDirectory="$target" \
        -Dmdep.stripVersion -Dmdep.overWriteReleases \
        org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy
done
checkstyle -c sdk/java/checkstyle.xml "$app"
javac -Xlint:all,-classfile -Werror -cp "$target/*" -d "$target" "$app/App.java"
echo "$wanted" >"$target/installed"

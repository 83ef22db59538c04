#!/usr/bin/env bash
# Gives the Java artifacts the group and project URL under which they go to Maven Central, which
# accepts only a group that the publisher has verified. The Java package keeps its name.
#
# usage: packaging/maven.sh GROUP URL
set -euo pipefail
[[ $# == 2 && $1 =~ ^[a-z0-9]+(\.[A-Za-z0-9_-]+)+$ && $2 =~ ^https://[A-Za-z0-9._/-]+$ ]] ||
    { echo "usage: $0 GROUP URL, such as com.example https://git.example.com/you/oncegate" >&2 && exit 2; }
sed -i -e "s|^  <groupId>.*|  <groupId>$1</groupId>|" -e "s|https://git.example.com/you/oncegate|$2|" \
    "$(dirname "$0")"/../sdk/java/{,spring-boot-starter/}pom.xml

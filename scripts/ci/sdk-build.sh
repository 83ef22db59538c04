#!/usr/bin/env bash
# Builds each client package, installs it with its test driver in DIRECTORY, and lints and
# type-checks it. scripts/sdk.sh describes the programs and the environment that it needs.
#
# usage: scripts/ci/sdk-build.sh DIRECTORY     (empty, and outside the checkout)
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
work=$(realpath -e "${1:?usage: $0 DIRECTORY}")
export ONCEGATE_TOOLS=${ONCEGATE_TOOLS:-$root/.oncegate/tools}
tools=$ONCEGATE_TOOLS/sdk
trap wait EXIT
cd "$root"
git ls-files -z --cached --others --exclude-standard sdk examples docs |
    xargs -0 cp --parents -t "$work"
export PYTHONPATH=$work/site-packages

is_selected() { [[ " ${LANGUAGES:-$1} " == *" $1 "* ]]; }

# The tests of every client import this package.
python_package() (
    scripts/ci/test-tools.sh sdk
    cd "$work/sdk"
    "$tools/bin/python" -m build --quiet --no-isolation --outdir "$work" python
    "$tools/bin/pip" install --quiet --disable-pip-version-check --no-deps --target "$PYTHONPATH" "$work"/*.whl
    "$tools/bin/ruff" check --quiet --config ruff.toml . ../examples
    "$tools/bin/ruff" format --check --quiet --config ruff.toml . ../examples
    is_selected python || return 0
    "$tools/bin/mypy" --strict python/src examples tests/driver.py
    "$tools/bin/mypy" --strict ../examples/{payments,express,counter.py} tests/databases.py
)

typescript_package() (
    export npm_config_loglevel=error npm_config_audit=false npm_config_fund=false
    local orms=$ONCEGATE_TOOLS/orms/node_modules
    scripts/ci/test-tools.sh orms callers node-hosts
    cd "$work/sdk/typescript"
    npm ci --ignore-scripts
    npm pack --pack-destination "$work"
    npm run lint
    # The application has the packed client, and finds Express and the types one level up.
    mv node_modules "$work"
    mkdir "$work/app"
    cp test/* examples/* "$work"/examples/express/*.ts "$work/app"
    cd "$work/app"
    echo '{"type": "module"}' >package.json
    npm install --legacy-peer-deps "$work"/*.tgz
    ln -st node_modules "$tools"/node_modules/{bullmq,jest} \
        "$ONCEGATE_TOOLS"/callers/node_modules/{@grpc,@opentelemetry,axios,ky,playwright-core} \
        "$ONCEGATE_TOOLS"/node-hosts/node_modules/{@codegenie,connect-timeout,esbuild,serverless-http} \
        "$orms"/{@nestjs,@prisma,drizzle-orm,effect,knex,mysql2,postgres,postgres3,rxjs,stripe,typeorm}
    sed s/postgresql/mysql/ postgresql.prisma >mysql.prisma
    # Generating needs no migration engine, so none is downloaded.
    for schema in *.prisma; do
        CHECKPOINT_DISABLE=1 PRISMA_SCHEMA_ENGINE_BINARY=/bin/false "$orms/.bin/prisma" generate --no-hints --schema "$schema"
    done
    "$work/node_modules/.bin/tsc" --strict --skipLibCheck --experimentalDecorators --module nodenext ./*.ts
)

# Outside the workspace, the crate gets none of the features that the server enables.
rust_package() (
    export CARGO_TARGET_DIR=$tools-target CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0
    rm -rf "$CARGO_TARGET_DIR/package"
    cargo package --quiet --package oncegate-client --locked --no-verify --allow-dirty
    mkdir "$work/crate"
    tar -xmf "$CARGO_TARGET_DIR"/package/*.crate --strip-components 1 -C "$work/crate"
    cargo install --quiet --locked --debug --path "$work/crate" --example driver --root "$work"
)

# Most of the time goes to compiling dependencies, so nothing is optimised and gin gets no MessagePack.
# Everything is built from the tests' module, which has one version of each dependency.
go_package() (
    export PATH=${tools%/*}/go-1.26/bin:$PATH GOTOOLCHAIN=local CGO_ENABLED=0
    export GOFLAGS="'-gcflags=all=-N -l -dwarf=false' -trimpath -tags=nomsgpack -buildvcs=false"
    cd "$work/sdk/tests/go"
    gofmt -d . ../../go | diff /dev/null -
    [[ $(go list -C ../../go -m all | wc -l) == 1 ]] # The core has no dependencies.
    # This also rejects a symbol of the standard library that is newer than a module's Go version.
    go vet ./... ../../go ../../go/{internal/,once}*/
    python3 ../foreign_skips.py go test -v -vet=off ../../go ../../go/internal/*/
    go build -o "$work/go-driver"
    go build -o "$work/go-shop" ./shop
    go build -o "$work/go-hosted" ./hosted
    go test -vet=off -c -o "$work/go-driver.test"
)

# The driver gets only the jars. The starter is built with Spring Boot 3, and also runs with 4.
java_package() (
    local libraries=$ONCEGATE_TOOLS/java quick=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC) path spring
    local plain='jackson-(annotations|core|databind)|jakarta.annotation|postgresql|tomcat-embed-core|HikariCP|mariadb|slf4j-api'
    local jdbc='spring-(beans|core|jcl|jdbc|tx)|mysql|junit|opentest4j|open-test|apiguardian'
    jars() { grep -E "/($2)[^/]*$" "$libraries/boot$1" | tr '\n' :; }
    scripts/ci/java-libraries.sh
    cd "$work/sdk/java"
    MAVEN_OPTS=${quick[*]} mvn --batch-mode --quiet --file ../tests/java -Dmaven.repo.local="$libraries/repository" \
        -DargLine="${quick[*]}" -Dmaven.compiler.failOnWarning package
    checkstyle -c checkstyle.xml src spring-boot-starter/src ../tests/java
    mkdir "$work/java"
    cp target/*.jar "$work/java/oncegate.jar"
    cp spring-boot-starter/target/*.jar "$work/java/starter.jar"
    javac "${quick[@]/#/-J}" -Xlint:all,-path,-classfile -Werror -parameters -cp "$(jars 3 .)$work/java/*" \
        -d "$work/java" ../tests/java/{,shop/}*.java
    path=$(jars 3 "$plain")$work/java/oncegate.jar
    spring=$(jars 3 "$jdbc")$path
    echo "${quick[*]} -cp \"$path:$work/java\" Driver" >"$work/java/arguments"
    echo "${quick[*]} -cp \"$spring:$work/java\"" >"$work/java/arguments-spring"
    for boot in 3 4; do
        echo "${quick[*]} -cp \"$(jars $boot .)$work/java/oncegate.jar:$work/java/starter.jar:$work/java\"" \
            >"$work/java/arguments-boot$boot"
    done
)

for language in rust go java; do
    if is_selected $language; then ${language}_package; fi
done &
python_package
if is_selected typescript; then typescript_package; fi
wait $!

#!/usr/bin/env bash
# Fault tests: real processes break under load, and checkers judge what was written down. See docs/internals/testing.md.
#
# usage: scripts/jepsen.sh --ci|--scenarios|--nightly|--members|--swarm|--release|--bugs [--dir DIR] [--minutes M] [--first SEED]
#   --ci       the scenarios, five plans of w6 and six runs over different faults, about five minutes; EXHAUSTIVE=1 runs more
#   --scenarios  only the scripted fault sequences, about four minutes; --nightly and --release run them too
#   --nightly  500 seeds and every planted bug in the simulation, then every fault with several workloads; about an hour
#   --members  44 runs of 60 s in which nodes, shards and the policy change, about an hour; broken off, it goes on where it was
#   --swarm    200 runs of workload w6, three at a time; broken off, it goes on where it was
#   --release  1,200 runs of 60 s; broken off, it goes on where it was
#   --bugs     runs of 15 s with a bug in every node, until it is found; at most 50 for each bug
#   --dir DIR      results, and the files of runs that did not pass   [.oncegate/faults]
#   --minutes M    begin no run after so many minutes of runs, those before it was broken off included
#   --first SEED   the first seed [1; nightly: the day's number, so that every night draws others]
# Environment: ONCEGATE_BIN names the binary; otherwise one is built.
#              ONCEGATE_OLD_BIN names the previous release, from which some runs of --swarm upgrade.
#              ALLOWED_SKIPS names a list such as .ci/allowed-skips; any other skip then fails.
set -euo pipefail

usage() { sed -n '2,17p' "$0" | cut -c3- >&2 && exit 2; }

here=$(cd "$(dirname "$0")/.." && pwd)
dir=$here/.oncegate/faults amount='' first='' minutes=''
while (($#)); do
    case $1 in
    --ci | --scenarios | --nightly | --members | --swarm | --release | --bugs) amount=$1 && shift ;;
    --dir) dir=$2 && shift 2 ;;
    --minutes) minutes=$2 && shift 2 ;;
    --first) first=$2 && shift 2 ;;
    *) usage ;;
    esac
done
[[ -n $amount ]] || usage

cd "$here"
profile=() built=debug
[[ $amount == --ci || $amount == --scenarios || $amount == --bugs ]] || profile=(--release) built=release
# The short runs come after the tests, and need not have anything compiled twice: their nodes are the tests' build, with
# its optimisation and with the feature `cluster/testing`. Only such a build can have bugs.
[[ $built == release ]] || profile=(--tests --bins)
target=${CARGO_TARGET_DIR:-$(cargo metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')}
wanted=(--workspace)
[[ -z ${ONCEGATE_BIN:-} || $built == debug ]] || wanted=(--package jepsen)
cargo build --quiet "${wanted[@]}" "${profile[@]}"
ONCEGATE_BIN=${ONCEGATE_BIN:-$target/$built/oncegate}

harness() { "$target/$built/jepsen" "$@" --binary "$ONCEGATE_BIN" ${ALLOWED_SKIPS:+--allowed-skips "$ALLOWED_SKIPS"}; }
jepsen() { harness matrix --first "${first:-1}" "$@"; }
swarm() { harness swarm --dir "$dir" --jobs 3 "$@"; }

if [[ $amount == --swarm ]]; then
    swarm --first "${first:-1}" --runs 200 ${ONCEGATE_OLD_BIN:+--old-binary "$ONCEGATE_OLD_BIN"}
    exit
fi

# For each bug the workloads and the faults under which it does harm.
bugs() {
    cat <<'END'
AppendNotSynced w2,w1 power-all
StaleRead w3,w1 isolate,pause-one
FenceIgnored w3 nothing,pause-leader
IndeterminateRunsAgain w3,w2 nothing,kill-one
LocalClock w4,w2 clock-ahead,clock-behind
FingerprintIgnored w4,w2 nothing,kill-leader
AnswersOutOfOrder w1,w4 nothing,kill-leader
EntriesOutOfOrder w1,w4 nothing,delay-40
TenantLeftOut w4 nothing,kill-leader
ReleasedAfterSent w2,w3 nothing,kill-leader
CompleteOverwrites w3 nothing,pause-one
FirstRunForgotten w3 nothing,pause-one
AttemptForgotten w1,w2 flapping,isolate-leader
SnapshotWithoutRecords w5 nothing
NewestNamingSkipped w5 mix,nothing
DrainingSetSkipped w5 mix,nothing
END
}

# Prints what became of a bug, and fails unless a checker has proved a violation. An undecided run, a skipped one and a failure
# of the harness prove nothing.
hunt() { # BUG COMMAND...
    local bug=$1 log=$dir.$1.log violation
    # A saved result would leave no line in this log.
    rm -f "$dir/$bug/results.ndjson"
    "${@:2}" --bug "$bug" --dir "$dir/$bug" >"$log" 2>&1 </dev/null || true
    runs() { grep -cE "^($1) .* seed " "$log" || true; }

    if violation=$(grep -m 1 -E '^[a-z -]+: violated: ' "$log"); then
        echo "$bug: run $(runs '[a-zA-Z]+'), ${violation:0:200}"
    else
        echo "$bug: NOT FOUND; $(runs passed) runs passed, $(runs UNDECIDED) were undecided and $(runs 'skipped|HARNESS') did not run; see $log"
        return 1
    fi
}

if [[ $amount == --bugs ]]; then
    mkdir -p "$dir"
    escaped=0
    while read -r bug workloads faults; do
        hunt "$bug" jepsen --workloads "$workloads" --faults "$faults" --runs 50 --seconds 15 --until-found || escaped=$((escaped + 1))
    done < <(bugs)
    hunt LookupErrorIsNotFound harness scenario reconciler || escaped=$((escaped + 1))
    ((escaped == 0))
    exit
fi

# These scenarios count the clients that are served in time, so they get the machine alone.
held=(broken-link flapping-links slow-links narrow-link lossy-links full-links)

ci_scenarios() {
    harness scenario --seed "${first:-1}" --dir "$dir/scenarios" "${held[@]/#/--without=}"
}

ci_swarm() {
    local dir=$dir/swarm seeds=37,41 callers
    [[ ${EXHAUSTIVE-} != 1 ]] || seeds=37,41,46
    swarm --seeds $seeds --without disk --shrink 0
    swarm --seeds 1 --shrink 0 --features api-key,middleware,worker,journal,path,crash,fail,path-check,shortcut,stored \
        --steps send:1,old-code:2,mixed-fleet:3,failover:4,retry:5
    for callers in rotating,expire forward-auth; do
        swarm --seeds 2 --shrink 0 --features "passthrough,path,host,crash,reject,shared-keys,$callers" \
            --steps send:1,kill:2,api-down:3,retry:4
    done
}

ci_matrix() {
    local seconds=12
    [[ ${EXHAUSTIVE-} != 1 ]] || seconds=20
    jepsen --dir "$dir" --runs 1 --seconds 20 --workloads w5 --faults mix
    first=${first:-2} jepsen --dir "$dir" --runs 5 --seconds "$seconds" --workloads w2,w3,w4,w1 \
        --faults packets-isolate,clock-jumps,power-all,disk-full,mix
}

if [[ $amount == --ci ]]; then
    # The scenarios mostly wait for elections and leases, so the other runs use that time.
    ci_scenarios &
    scenarios=$!
    trap wait EXIT
    ci_swarm
    ci_matrix
    wait "$scenarios"

    [[ ${EXHAUSTIVE-} == 1 ]] || held=(broken-link full-links)
    harness scenario --seed "${first:-1}" --dir "$dir" "${held[@]}"
    exit
fi

[[ $amount == --members ]] || harness scenario --seed "${first:-1}" --dir "$dir"
[[ $amount != --scenarios ]] || exit 0

passed=yes
case $amount in
--nightly) arguments=(--runs 116 --seconds 20) minutes=${minutes:-55} first=${first:-$((10#$(date +%j) * 1000))} ;;
--members) arguments=(--runs 44 --seconds 60 --workloads w5) ;;
--release) arguments=(--runs 1200 --seconds 60) ;;
esac
echo "first seed: ${first:-1}"
simulated=yes
if [[ $amount == --nightly ]]; then
    SIM_SEEDS=500 SIM_FIRST=$first cargo test --quiet --workspace --test sim -- --include-ignored --nocapture || simulated=
fi
[[ -z $minutes ]] || arguments+=(--minutes "$minutes")
jepsen --dir "$dir" "${arguments[@]}" || passed=
cat "$dir/results.md"
[[ -n $passed && -n $simulated ]]

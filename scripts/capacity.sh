#!/usr/bin/env bash
# How many nodes a cluster needs, by the formula and the measured costs of docs/operations/sizing.md.
#
# usage: scripts/capacity.sh [--keys N] [--rate N] [--response BYTES] [--processors N] [--disk GB] [--spare SHARE]
#   --keys N            keys that are kept at the same time           [1000000000]
#   --rate N            protected requests a second, at the peak      [100000]
#   --response BYTES    of an average response, after compression     [500]
#   --processors N      cores of a node                               [1]
#   --disk GB           of a node, for its data_dir                   [1000]
#   --spare SHARE       of cores, disks and links that stays free     [0.5]
set -euo pipefail

keys=1000000000 rate=100000 response=500 processors=1 disk=1000 spare=0.5
while (($#)); do
    case $1 in
    --keys | --rate | --response | --disk) valid='^[0-9]*\.?[0-9]+([eE][0-9]{1,2})?$' wanted="a number without a unit" ;;
    --processors) valid='^([1-9][0-9]*(\.[0-9]+)?|0?\.0*[1-9][0-9]*)$' wanted="a positive number of cores" ;;
    --spare) valid='^(0|0?\.[0-9]+)$' wanted="a share below 1, such as 0.5" ;;
    *) sed -n '2,10p' "$0" | cut -c3- >&2 && exit 2 ;;
    esac
    [[ ${2-} =~ $valid ]] || { echo "$1 needs $wanted" >&2 && exit 2; }
    printf -v "${1#--}" %s "$2"
    shift 2
done

awk -v keys="$keys" -v rate="$rate" -v response="$response" -v processors="$processors" -v disk="$disk" -v spare="$spare" '
function up(x) { return x == int(x) ? x : int(x) + 1 }
function least(a, b) { return a < b ? a : b }
function most(a, b) { return a > b ? a : b }
# CPU seconds per claim over all nodes, interpolated between the measurements with 3, 5 and 9 nodes.
function claim(n) { return (n <= 5 ? 264 + (n - 3) * (496 - 264) / 2 : n <= 9 ? 496 + (n - 5) * (714 - 496) / 4 : 714) / 1e6 }
# The same with s shards, interpolated between the measurements with 3 and 16 shards on three nodes.
function cost(n, s) { return claim(n) * (1 + (475 / 264 - 1) * (least(16, most(3, 3 * s / n)) - 3) / 13) }
BEGIN {
    replicas = 3
    record = 360       # bytes on disk for a key, without its response
    request = 0.00076  # CPU seconds for a request on three nodes, with a gateway, encryption and a backup
    shard = 18000      # commands a second that one shard was seen to take
    merging = 2        # disk per byte of live data, with its garbage
    size = 8 * 2 ^ 30  # bytes of records in a shard
    other = 1          # GB of a node for the Raft log
    packets = 1.05     # bytes on a link per byte of a response
    messages = 1100    # bytes on a link for a key, without its response
    idle = 4000        # bytes a second on a link without requests
    rebuilt = 39000    # keys a second that a new replica receives
    restored = 9900    # keys a second in a restore
    timed = 900        # bytes of a stored response in those two measurements

    commands = 2 * rate
    bytes = keys * (record + response)
    reserve = 2 * merging * (bytes / 3 < size ? bytes / 3 : size) / 1e9
    if (disk <= other + reserve) { printf "a disk must be larger than %.0f GB\n", other + reserve > "/dev/stderr"; exit 2 }
    for_disk = up(replicas * bytes * merging / 1e9 / ((disk - other - reserve) * (1 - spare)))
    engines = most(1, int(processors / 2))
    usable = engines / 0.4 < processors ? engines / 0.4 : processors  # engine threads do 40% of the work
    demand = rate * request / claim(3) / (usable * (1 - spare))
    shards = most(up(bytes / size), up(2 * commands / shard))
    for_processors = 3
    while (for_processors < 100 && for_processors < demand * cost(for_processors, shards)) for_processors++
    for_processors = most(for_processors, up(demand * cost(for_processors, shards)))
    nodes = most(3, most(for_disk, for_processors))
    shards = most(nodes, shards)
    printf "records on disk, all replicas   %.0f GB\n", replicas * keys * (record + response) / 1e9
    printf "nodes for their disks           %d\n", for_disk
    printf "nodes for their processors      %d\n", for_processors
    printf "nodes                           %d\n", nodes
    printf "shards                          %d\n", shards
    printf "records of a shard              %.1f million\n", keys / shards / 1e6
    work = keys * most(1, (record + response) / (record + timed))
    printf "rebuild of a node               %d min\n", up(replicas * work / nodes / rebuilt / 60)
    printf "restore of the cluster          %d min\n", up(work / restored / 60)
    link = (rate * (packets * response + messages) + idle) * 8 / 1e6
    printf "traffic between two regions     %.2f Mbit/s\n", link
    printf "each link, in each direction    %.0f Mbit/s\n", up(link / (1 - spare))
    if (nodes > 100) print "this exceeds the limit of 100 nodes: split the load across clusters"
    else if (nodes > 9) print "this assumes the cost per claim of nine nodes; larger clusters have not been measured"
}'

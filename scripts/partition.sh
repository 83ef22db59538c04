#!/usr/bin/env bash
# Drops packets between two groups of nodes, and lets them through again when the time is over or this script ends.
#
# usage: scripts/partition.sh NODES NODES SECONDS [--one-way] [--loss PERCENT] [--mtu BYTES] [--dir DIR]
#   NODES      numbers with commas between them: scripts/partition.sh 1 2,3 10 cuts node 1 off for ten seconds
#   --one-way  only what the first say is not heard by the second
#   --loss     drops only this share of the packets, at random: scripts/partition.sh 1 2 60 --loss 3
#   --mtu      drops only larger packets, and tells no sender: scripts/partition.sh 1 2,3 60 --mtu 1400
# Needs root, and a cluster that was started with scripts/cluster-up.sh --netns. scripts/heal.sh undoes what is left behind.
set -euo pipefail

arguments=() dir=.oncegate/cluster one_way='' only=() share='' size=''
while (($#)); do
    case $1 in
    --dir) dir=$2 && shift 2 ;;
    --one-way) one_way=yes && shift ;;
    --loss)
        percent=${2-} && percent=${percent%\%}
        [[ $percent =~ ^[0-9]{1,2}(\.[0-9]+)?$ && $percent == *[1-9]* ]] ||
            { echo "--loss takes a percentage above 0 and below 100, such as 0.1" >&2 && exit 2; }
        only+=(-m statistic --mode random --probability "${percent}e-2")
        share="$percent% of " && shift 2
        ;;
    --mtu)
        [[ ${2-} =~ ^[1-9][0-9]{1,3}$ && $2 -ge 68 && $2 -lt 1500 ]] ||
            { echo "--mtu takes a packet size from 68 to 1499" >&2 && exit 2; }
        only+=(-m length ! --length "0:$2")
        size=" over $2 bytes" && shift 2
        ;;
    *) arguments+=("$1") && shift ;;
    esac
done
((${#arguments[@]} == 3)) || { sed -n '2,9p' "$0" | cut -c3- >&2 && exit 2; }
((UID == 0)) || { echo "packets can be dropped by root only" >&2 && exit 1; }
[[ -e $dir/netns ]] || { echo "the nodes of $dir share one network: start them with --netns" >&2 && exit 1; }

# Adds (-A) or removes (-D) the rules that drop what the nodes of $2 say to those of $3.
rules() {
    local from to
    for from in ${2//,/ }; do
        for to in ${3//,/ }; do
            # The second address is the node's stand-in, behind a link between regions.
            ip netns exec "oncegate-$to" iptables -w "$1" INPUT -s "10.77.0.$from,10.77.0.$((8 + from))" "${only[@]}" -j DROP
        done
    done
}
heal() {
    rules -D "${arguments[0]}" "${arguments[1]}" 2>/dev/null || true
    [[ -n $one_way ]] || rules -D "${arguments[1]}" "${arguments[0]}" 2>/dev/null || true
}
trap heal EXIT
rules -A "${arguments[0]}" "${arguments[1]}"
[[ -n $one_way ]] || rules -A "${arguments[1]}" "${arguments[0]}"
if ((${#only[@]})); then
    echo "dropping ${share}the packets$size between ${arguments[0]} and ${arguments[1]} for ${arguments[2]} s"
else
    echo "cut ${arguments[0]} from ${arguments[1]} for ${arguments[2]} s"
fi
sleep "${arguments[2]}" &
wait $!

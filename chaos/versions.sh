#!/usr/bin/env bash
# Plays every fault of the suite on every version of the servers that this machine can have, and prints a table of faults by versions:
# the longest time without an acknowledgement, ms.
#
#   chaos/versions.sh [ENGINE…]       ONLY='server killed' chaos/versions.sh mysql
#
# Logs and reports: target/versions/, or OUT. Fails if a version failed, after all were played.
set -uo pipefail
cd "$(dirname "$0")/.."
[ $# -gt 0 ] || set -- mysql mariadb postgres
out=${OUT:-target/versions} reports=() failed=()
mkdir -p "$out"
for engine; do
  while read -r version; do
    name=$engine-$version
    printf '\n==> %s %s\n' "$engine" "$version"
    rm -f "$out/$name.json"
    REGENT_VERSIONS=$engine=$version "${CHAOS:-$(chaos/cargo.sh --built)/regent-chaos}" suite --engine "$engine" --seed "${SEED:-1}" ${ONLY:+--only "$ONLY"} \
      --report "$out/$name.json" </dev/null 2>&1 | tee "$out/$name.log" || failed+=("$name")
    [ ! -e "$out/$name.json" ] || reports+=("$out/$name.json")
  done < <(chaos/rootfs/versions.sh --list | awk -v engine="$engine" '$1 == engine { print $2 }')
done
printf '\n'
[ "${#reports[@]}" = 0 ] || jq -rn -f chaos/versions.jq "${reports[@]}"
[ "${#failed[@]}" = 0 ] || { echo "FAILED: ${failed[*]}"; exit 1; }

#!/usr/bin/env bash
# `make test-all`: runs every check, and then every row of scenarios.yaml. Arguments go to `regent-chaos scenario`.
# A second run on the same source omits what has passed. Delete target/test-all to start over.
set -euo pipefail
cd "$(dirname "$0")/.."
. chaos/harness.sh

SEED=${SEED:-$(.ci/seed)}
export SEED
read -ra engines <<<"${ENGINES:-mysql mariadb postgres}"
read -ra without <<<"${WITHOUT:-}"
source_hash=$({ git rev-parse 'HEAD^{tree}'; git diff HEAD; git ls-files -zo --exclude-standard | xargs -0r cat; } | sha256sum)
progress=${CARGO_TARGET_DIR:-target}/test-all/${source_hash:0:12}
mkdir -p "$(dirname "$progress")"
touch "$progress"
echo "seed $SEED; $(wc -l <"$progress") steps have passed already ($progress)"

# WITHOUT also takes the released names of the targets that ran scenarios.
omitted=()
for name in "${without[@]}"; do
  case $name in
    nothing | check | test | test-engines | test-kube | test-charts | test-semver) ;;
    test-scenes) mapfile -t -O "${#omitted[@]}" omitted < <(chaos/scenario.sh --list --without={faults,nodes} | cut -d' ' -f1) ;;
    *) omitted+=("${name#test-}") ;;
  esac
done
selection=(--all "${engines[@]/#/--engine=}" "${omitted[@]/#/--without=}" "$@")
# Reports a misspelt name or option before the checks take an hour.
chaos/scenario.sh --list "${selection[@]}" >/dev/null

for target in check test test-engines test-kube test-charts test-semver; do
  step="make $target on ${engines[*]}"
  if [[ " ${without[*]} " == *" $target "* ]] || grep -qxF "$step" "$progress"; then continue; fi
  make --no-print-directory "$target" ARGS=
  echo "$step" >>"$progress"
done

chaos/scenario.sh --keep-going --progress "$progress" "${selection[@]}"

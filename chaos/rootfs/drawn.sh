# Sourced before a test: its servers have the versions that REGENT_VERSIONS names, or those whose turn it is by SEED or by the day.
# Without root the servers on PATH are used, whatever their version.
if [ "$(id -u)" = 0 ]; then
  export REGENT_VERSIONS=${REGENT_VERSIONS:-$(chaos/rootfs/versions.sh --draw "${SEED:-$(date +%j | sed 's/^0*//')}")}
  printf 'servers: %s\n' "$REGENT_VERSIONS"
fi

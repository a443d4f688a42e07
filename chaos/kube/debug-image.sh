# Makes demo.sh use the binaries under test, instead of a release build. Source this file.
# shellcheck shell=bash

# use_debug_image CHECKOUT
use_debug_image() {
  "$1/agent/console/build.sh" --if-possible >&2
  # shellcheck source=/dev/null
  REGENT_CHAOS_BIN=$(cd "$1" && . chaos/harness.sh && ALSO_BUILD=regent-controller build_harness)
  REGENT_IMAGE_ARCHIVE=$("$1/chaos/kube/image.sh" --programs "$("$1/chaos/cargo.sh" --programs)")
  export REGENT_IMAGE_ARCHIVE REGENT_CHAOS_BIN
}

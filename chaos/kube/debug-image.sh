# Makes demo.sh use debug binaries. Source this file.
# shellcheck shell=bash

# use_debug_image CHECKOUT
use_debug_image() {
  local binaries=${CARGO_TARGET_DIR:-$1/target}/debug
  "$1/agent/console/build.sh" --if-possible >&2
  # A test target brings the binaries of its package. `cargo build` would compile them a second time.
  (cd "$1" && cargo test --quiet --locked --workspace --no-run --test cli --test regentctl --test api --test checks)
  REGENT_IMAGE_ARCHIVE=$("$1/chaos/kube/image.sh" --programs "$binaries")
  export REGENT_IMAGE_ARCHIVE REGENT_CHAOS_BIN=$binaries/regent-chaos
}

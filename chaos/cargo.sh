#!/usr/bin/env bash
# Runs Cargo for the target of the packages, so that tests see the C library that users get.
#
#   chaos/cargo.sh build|test|clippy [ARGUMENT…]
#   chaos/cargo.sh --built       prints the directory that it builds into
#   chaos/cargo.sh --programs    prints the directory of the binaries under test: that of REGENT_BIN, or else the above
#
# BUILD is the Cargo profile: fast (the default), dev, demo or release. CARGO_BUILD_TARGET selects another target.
set -euo pipefail
checkout=$(cd "$(dirname "$0")/.." && pwd)
target=${CARGO_BUILD_TARGET:-$(uname -m)-unknown-linux-musl}
profile=${BUILD:-fast}
built=$(realpath -m "${CARGO_TARGET_DIR:-$checkout/target}/$target/${profile/#dev/debug}")

case ${1:?usage: cargo.sh build|test|clippy|--built|--programs} in
  --built) echo "$built"; exit ;;
  --programs) dirname "$(realpath -m "${REGENT_BIN:-$built/regent}")"; exit ;;
esac
if [ ! -d "$(rustc --print sysroot)/lib/rustlib/$target" ]; then
  command -v rustup >/dev/null || { echo "cargo.sh: install Rust's library for $target, or rustup, which adds it" >&2; exit 1; }
  rustup target add "$target" >&2
fi
exec cargo "$1" --locked --target "$target" --profile "$profile" "${@:2}"

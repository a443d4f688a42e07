#!/usr/bin/env bash
# rustdoc with the output that cargo-semver-checks reads. RUSTC_BOOTSTRAP in Cargo's own environment would rebuild all dependencies.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format=json --document-private-items --document-hidden-items \
  --cap-lints=allow

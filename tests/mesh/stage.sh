#!/usr/bin/env bash
# Sourced by the demonstrations. Sets `binary` and `scratch`.
# shellcheck disable=SC2034

target=${CARGO_TARGET_DIR:-target}

fail() { echo "demonstrate: $*" >&2; exit 1; }
need() { for tool in "$@"; do command -v "$tool" >/dev/null || fail "needs $tool on the PATH"; done; }

need python3 cargo
if [ -z "${BRUIT_BIN:-}" ]; then
  cargo build --release --locked --package bruit
  BRUIT_BIN=$(cd "$target" && pwd)/release/bruit
fi
[ -x "$BRUIT_BIN" ] || fail "$BRUIT_BIN is no program"
# bruit takes variables of this prefix for settings.
binary=$BRUIT_BIN
unset BRUIT_BIN
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

clean() {
  for end in $ends wire; do
    # Whatever still runs in there holds the namespace.
    ip netns pids "$prefix-$end" 2>/dev/null | xargs -r kill -9 2>/dev/null || true
    ip netns del "$prefix-$end" 2>/dev/null || true
  done
  rm -rf "$scratch"
}

# Makes a network namespace $prefix-N for each number N given, and installs the libraries in $clients.
make_hosts() {
  need ip
  [ "$(id -u)" = 0 ] || fail "needs root to make network namespaces; --figures does not"
  tests/clients/install "$target/clients"
  clients=$(cd "$target/clients" && pwd)
  need node

  prefix=bruit-demo-$$
  ends=$*
  trap clean EXIT

  ip netns add "$prefix-wire"
  for end in $ends; do
    ip netns add "$prefix-$end"
    ip -n "$prefix-wire" link add "w$end" type veth peer name "e$end"
    for side in w e; do ip netns exec "$prefix-wire" python3 tests/mesh/cable.py plain "$side$end"; done
    ip -n "$prefix-wire" link set "e$end" netns "$prefix-$end"
    ip -n "$prefix-wire" link set "w$end" up
    ip -n "$prefix-$end" link set lo up
    ip -n "$prefix-$end" addr add "10.77.0.$end/24" dev "e$end"
    ip -n "$prefix-$end" link set "e$end" up
  done
}

#!/usr/bin/env bash
# Sourced by tests/run: commands that use the cores which the build and the tests leave idle.

scratch=$(mktemp -d)
# The title of each job, by process id.
titles=()
failures=()

stop_jobs() {
  for job in "${!titles[@]}"; do kill -- "-$job" 2>/dev/null || true; done
  rm -rf "$scratch"
}
trap stop_jobs EXIT

say() { printf '\n=== %s (%d s)\n' "$*" "$SECONDS"; }

# Usage: start_job TITLE COMMAND...
start_job() {
  # In a process group of its own, so that it can be stopped with its children.
  set -m
  (exec >"$scratch/$BASHPID" 2>&1 </dev/null; "${@:2}") &
  set +m
  titles[$!]=$1
}

# Waits for all jobs, prints the output of each in one piece, and adds those that failed to `failures`.
finish_jobs() {
  for job in "${!titles[@]}"; do
    wait "$job" || failures+=("${titles[job]}")
    say "${titles[job]}"
    cat "$scratch/$job"
    unset 'titles[job]'
  done
}

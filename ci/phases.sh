#!/usr/bin/env bash
# What ci/test and ci/demo share: phases with their times, one of them in the background, and the log target/ci-NAME.log.
log=target/ci-${0##*/}.log
mkdir -p target
# Ctrl-C must not end tee, or whatever cleans up would die at its next line of output.
exec > >(tee --ignore-interrupts "$log") 2>&1
PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin
# What is compiled once needs no cache for the next time.
export CARGO_INCREMENTAL=0
passed=0

phase() {
    local name=$1 start=$SECONDS
    shift
    echo "== $name"
    if ! "$@"; then
        echo "== $name FAILED after $((SECONDS - start)) s; the log is $log"
        echo "$passed passed, 1 failed"
        exit 1
    fi
    passed=$((passed + 1))
    echo "== $name: $((SECONDS - start)) s"
}

# Starts a command beside the next phases.
begin() {
    setsid "$@" >"$log.beside" 2>&1 &
    beside=$!
    trap 'kill -- "-$beside" 2>/dev/null || true' EXIT
}

# Waits for that command, and shows what it said.
finish() {
    local code=0
    wait "$beside" || code=$?
    # Its number may be another process's from now on.
    trap - EXIT
    cat "$log.beside"
    return "$code"
}

#!/usr/bin/env bash
# What ci/test, ci/jobs, ci/quick and ci/demo share: timed phases, some in the background, and the log target/ci-NAME.log.
log=target/ci-${0##*/}.log
mkdir -p target
# Ctrl-C must not end tee, or whatever cleans up would die at its next line of output.
exec > >(tee --ignore-interrupts "$log") 2>&1
PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin

phase() {
    local name=$1 start=$SECONDS
    shift
    echo "== $name"
    if ! "$@"; then
        echo "== $name FAILED after $((SECONDS - start)) s; the log is $log"
        print_totals 1
        exit 1
    fi
    echo "== $name: $((SECONDS - start)) s"
}

# The process groups that `begin` has started, and `finish` has not yet waited for.
background=()
trap 'kill -- "${background[@]/#/-}" 2>/dev/null || true' EXIT

# Starts a command beside the next phases.
begin() {
    setsid "$@" >"$log.${#background[@]}" 2>&1 &
    background+=("$!")
}

# Waits for the latest of those commands, and shows its output.
finish() {
    local code=0
    wait "${background[-1]}" || code=$?
    unset 'background[-1]'
    cat "$log.${#background[@]}"
    return "$code"
}

# Adds up the tests and jobs in the log, with at least $1 failed. The marker shows that tee has written all before it.
print_totals() {
    echo "== totals"
    timeout 10 sh -c "until grep -qx '== totals' $log; do sleep 0.1; done"
    awk -v least="$1" -f ci/totals.awk "$log"
}

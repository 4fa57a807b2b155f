# shellcheck shell=bash
# The stage runner and the helpers that .ci/run and .ci/long share.
#
# A script declares each stage with `stage NAME DESCRIPTION [LANE]`, defines it as the function stage_NAME with `_`
# for `-`, and ends with `run_stages "$@"`. A stage installs and builds what it needs, so it can run alone.
#
# Stages that are named on the command line run one at a time. In a run of all stages, lanes run concurrently. Each
# starts when the run reaches its first stage:
#
#   main     the default
#   spare    at the lowest priority, on the CPU time that the other lanes leave. Its stages start no server
#   compile  like spare, but ahead of it, for stages that use cargo's release directory. Cargo locks that during a build
#   side     for stages that mostly wait. They start their servers through `isolated`, so that no ports collide
#   alone    waits until the other lanes have finished
set -euo pipefail
exec </dev/null
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1 PYTHONDONTWRITEBYTECODE=1 REQUIRE_DASHBOARD=1
# These could lead the servers and clients of a stage to a real cluster or bucket.
unset PORT "${!MMAPD_@}" "${!ETCD_@}" "${!ETCDCTL_@}" "${!AWS_@}" "${!AZURE_@}" "${!GOOGLE_@}"

root=$PWD
out=$root/target/ci
venv=$out/venv/bin
profile=${PROFILE:-release}
mmapd=$root/target/$profile/mmapd
stages=()
declare -A descriptions lanes
# The process group of each running lane.
declare -A lane_pids=()
current=
server=

fail() {
    echo "ci: $*" >&2
    exit 1
}

stage() {
    stages+=("$1")
    descriptions[$1]=$2
    lanes[$1]=${3:-main}
}

# skip PREREQUISITE REASON: the current stage cannot run. This fails unless ALLOW_SKIP lists the prerequisite.
# tests/processes/harness/skip.rs has the same rule for single tests.
skip() {
    local allowed=",${ALLOW_SKIP:-},"
    [[ ${allowed// /} == *",$1,"* ]] || fail "$current cannot run here: $2. To skip it, add \`$1\` to ALLOW_SKIP"
    echo "$current ($1: $2)" >>"$SKIP_LOG"
    result=skipped
}

run_stages() {
    local name
    if [ "${1:-}" = --list ]; then
        for name in "${stages[@]}"; do printf '%-16s %s\n' "$name" "${descriptions[$name]}"; done
        return
    fi
    for name in "$@"; do
        [[ -v descriptions[$name] ]] || fail "there is no stage '$name'. Usage: $0 [--list | STAGE...]"
    done
    [[ $profile == @(release|quick) ]] || fail "PROFILE must be release or quick, not '$profile'"

    mkdir -p "$out"
    work=$(mktemp -d)
    export SKIP_LOG=$work/skipped
    trap finish EXIT
    local tree
    tree=$(git status --porcelain)
    [ $# -gt 0 ] || run_lanes
    for name in "$@"; do run_stage "$name"; done
    # A contributor may edit files while the stages run.
    if [ -n "${CI:-}" ] && [ "$(git status --porcelain)" != "$tree" ]; then
        git status --short
        fail "the checks changed the working tree"
    fi

    echo
    printf '%7s %7s\n' elapsed CPU
    cat "$work/summary"
    if [ -s "$SKIP_LOG" ]; then
        sed 's/^/skipped: /' "$SKIP_LOG"
        echo "no stage failed in ${SECONDS}s; $(wc -l <"$SKIP_LOG") checks were skipped, as ALLOW_SKIP allows"
    else
        echo "all stages passed in ${SECONDS}s; nothing was skipped"
    fi
}

run_stage() {
    current=$1
    printf '\n=== %s\n' "$current"
    # In a subshell, so that the CPU time of a lane that ends meanwhile does not count.
    (
        local start=$SECONDS result=ok cpu
        trap kill_server EXIT
        "stage_${current//-/_}"
        # The second line has the children that the stage has waited for. In a pipeline, it would be empty.
        times >"$work/$current.times"
        cpu=$(awk -F '[ms ]+' 'NR == 2 { print int(60 * ($1 + $3) + $2 + $4) }' "$work/$current.times")
        printf '=== %s: %s in %ss, with %ss of CPU time\n' "$current" "$result" "$((SECONDS - start))" "$cpu"
        printf '%6ss %6ss  %-8s %s\n' "$((SECONDS - start))" "$cpu" "$result" "$current" >>"$work/summary"
    )
    current=
}

run_lanes() {
    local name
    for name in "${stages[@]}"; do
        case ${lanes[$name]} in
        main)
            collect_lanes finished
            run_stage "$name"
            ;;
        alone)
            collect_lanes all
            run_stage "$name"
            ;;
        *) [ -e "$work/${lanes[$name]}.lane" ] || start_lane "${lanes[$name]}" ;;
        esac
    done
    collect_lanes all
}

# Runs the stages of a lane in a new process group. The file LANE.lane names the stage that is running.
start_lane() {
    local name
    touch "$work/$1.lane"
    set -m
    (
        set +m
        case $1 in
        spare) renice -n 19 -p "$BASHPID" >/dev/null ;;
        compile) renice -n 14 -p "$BASHPID" >/dev/null ;;
        esac
        for name in "${stages[@]}"; do
            [ "${lanes[$name]}" = "$1" ] || continue
            echo "$name" >"$work/$1.lane"
            run_stage "$name"
        done
    ) >"$out/$1-lane.log" 2>&1 &
    lane_pids[$1]=$!
    set +m
}

# collect_lanes finished|all: prints the output of those lanes, and ends the run if one has failed.
collect_lanes() {
    local lane code
    for lane in "${!lane_pids[@]}"; do
        if [ "$1" = finished ] && kill -0 "${lane_pids[$lane]}" 2>/dev/null; then continue; fi
        code=0
        wait "${lane_pids[$lane]}" || code=$?
        cat "$out/$lane-lane.log"
        [ "$code" -eq 0 ] || { current=$(cat "$work/$lane.lane"); exit 1; }
        unset "lane_pids[$lane]"
    done
}

# isolated COMMAND...: runs it in a network namespace that has only loopback, if this user can create one.
isolated() {
    if unshare --net true 2>/dev/null; then
        need ip=iproute2
        # shellcheck disable=SC2016
        unshare --net sh -c 'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$@"' - "$@"
    else
        "$@"
    fi
}

# lock NAME: waits for a lock between the lanes, and holds it until the calling subshell ends.
lock() {
    exec 9>"$work/$1.lock"
    flock 9
}

# Also runs after a signal. The cause of a failure comes last, because CI often shows only the last lines.
finish() {
    local lane
    for lane in "${!lane_pids[@]}"; do
        # An interrupted apt-get would fail the next run.
        if (lock apt && kill -- "-${lane_pids[$lane]}" 2>/dev/null); then
            echo "stopped the stage $(cat "$work/$lane.lane"); its log is target/ci/$lane-lane.log"
        fi
    done
    rm -rf "$work"
    [ -z "$current" ] || { echo "FAILED in stage: $current (${SECONDS}s since the start)"; exit 1; }
}

# need COMMAND[=PACKAGE]...: installs the Debian package of each command that is missing.
need() (
    local one missing=()
    # A command can exist before another lane has finished installing its libraries.
    lock need
    for one in "$@"; do
        PATH=$PATH:/usr/sbin:/sbin command -v "${one%=*}" >/dev/null || missing+=("${one#*=}")
    done
    [ ${#missing[@]} -eq 0 ] || apt_install "${missing[@]}"
)

apt_install() (
    lock apt
    # A service that a package starts must not inherit the lock.
    {
        { [ -e "$work/apt-updated" ] || apt-get update -qq; } && touch "$work/apt-updated" &&
            DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"
    } >"$out/apt.log" 2>&1 9>&- || { tail -n 20 "$out/apt.log"; fail "could not install $*"; }
)

# download COMMAND...: retries a command that fetches packages.
download() {
    local attempt
    for attempt in 1 2 3; do
        if "$@"; then return; fi
        echo "ci: attempt $attempt of 3 failed: $*" >&2
    done
    return 1
}

# npm_download ARGUMENTS...: `npm ci` or `npm install`. `--silent` would hide the cause of a failure.
npm_download() {
    download npm "$@" --loglevel=error --no-audit --no-fund --ignore-scripts
}

# Installs .ci/requirements.txt into $venv, unless an earlier run did.
need_venv() (
    lock venv
    cmp -s .ci/requirements.txt "$out/venv/installed" && return
    python3 -c 'import venv, ensurepip' 2>/dev/null || apt_install python3-venv
    python3 -m venv --clear "$out/venv"
    download "$venv/pip" install -q --disable-pip-version-check -r .ci/requirements.txt
    cp .ci/requirements.txt "$out/venv/installed"
)

NPM_TOOLS=(playwright-core@1.64.1)
modules=$out/npm/node_modules

need_npm_tools() {
    need npm
    [ ! -d "$modules" ] || [ "$(cat "$out/npm/installed" 2>/dev/null)" != "${NPM_TOOLS[*]}" ] || return 0
    npm_download install --prefix "$out/npm" "${NPM_TOOLS[@]}"
    echo "${NPM_TOOLS[*]}" >"$out/npm/installed"
}

# Installs Go into $out/go/bin, which the caller adds to PATH, if Go is missing and micromamba is not.
need_go() {
    if command -v go >/dev/null || ! command -v micromamba >/dev/null; then return; fi
    download micromamba create -q -y -p "$out/go" --override-channels -c conda-forge go-nocgo
}

need_binaries() {
    # A second call would wait for any other lane that compiles.
    [ ! -e "$work/binaries" ] || return 0
    need npm
    cargo build --quiet --profile "$profile" --locked
    touch "$work/binaries"
}

# Builds the wheel and the npm package, and installs them with their tests in $clients, outside of the checkout.
need_clients() {
    need npm
    need_venv
    clients=$work/clients
    install_clients
}

install_clients() (
    lock clients
    [ ! -d "$clients" ] || return 0
    local source=$root/clients/typescript
    [ "$source/node_modules/.package-lock.json" -nt "$source/package-lock.json" ] ||
        npm_download --prefix "$source" ci
    mkdir "$clients"
    "$venv/python" -m build --quiet --no-isolation --outdir "$clients" clients/python
    "$venv/pip" install -q --disable-pip-version-check --no-compile --target "$clients/site" "$clients"/*.whl
    (cd "$source" && npm pack --silent --pack-destination "$clients")
    echo '{"type": "module"}' >"$clients/package.json"
    npm_download install --prefix "$clients" "$clients"/*.tgz
    cp -r "$source/node_modules/zod" "$clients/node_modules"
    copy_client_tests "$root" "$clients"
)

# copy_client_tests CHECKOUT DIRECTORY: also compiles them. The directory must be $clients or below it.
copy_client_tests() (
    local tools=$root/clients/typescript/node_modules
    cp "$1"/clients/python/tests/*.py "$1"/clients/typescript/tests/* "$2"
    find "$1/tests" -name typed-values.json -exec cp -t "$2" {} +
    cd "$2"
    "$tools/.bin/tsc" --strict --target es2022 --module nodenext --skipDefaultLibCheck \
        --typeRoots "$tools/@types" --types node ./*.ts
)

# with_clients COMMAND...: runs it with the installed packages and the server's binaries.
with_clients() {
    PATH=${mmapd%/*}:$venv:$PATH PYTHONPATH=$clients/site PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 PYTEST_ADDOPTS='-p mmapd' "$@"
}

# run_client_tests DIRECTORY: the directory is from `copy_client_tests`.
run_client_tests() (
    cd "$1"
    # Further arguments name the tests to leave out.
    local name selected=test
    for name in "${@:2}"; do
        if [[ $name == test_* ]]; then
            selected+=" and not $name"
        else
            # Node.js 20 cannot skip a test by its name, so this replaces the call that declares it.
            grep -qF "(\"$name\"," ./*.test.js || fail "there is no test \"$name\""
            NAME=$name perl -pi -e 's/\w+(?=\("\Q$ENV{NAME}\E",)/(() => {})/' ./*.test.js
        fi
    done
    run_node_client_tests
    run_python_client_tests "$selected"
)

# run_node_client_tests [OPTION...]: in the current directory.
# shellcheck disable=SC2120 # .ci/run passes options
run_node_client_tests() {
    with_clients isolated node --test --test-reporter=spec "$@" ./*.test.js
}

# run_python_client_tests EXPRESSION: those in the current directory that it selects.
run_python_client_tests() {
    with_clients isolated pytest -q -W error --confcutdir . -k "$1" ./test_*.py
}

# What the tests in tests/processes run beside mmapd.
need_fault_tools() {
    need npm curl faketime ip=iproute2 mkfs.ext4=e2fsprogs mksquashfs=squashfs-tools
}

# `cargo test` with PROFILE, except that it fails if its arguments select no test.
cargo_test() {
    cargo test --profile "$profile" --locked "$@" | tee "$work/$current.tests"
    grep -q '^test result: ok\. [1-9]' "$work/$current.tests" || fail "no test ran: cargo test $*"
}

# Starts one node in an empty directory, at the URL $base.
start_server() {
    need curl
    need_binaries
    local port home
    port=$(python3 -c 'from tests.support.nodes import free_port; print(free_port())')
    home=$(mktemp -d -p "$work")
    base=http://127.0.0.1:$port
    (cd "$home" && exec "$mmapd" --port "$port") >"$out/server.log" 2>&1 &
    server=$!
    curl -fsS --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "$base/readyz" 2>/dev/null ||
        fail "/readyz did not respond"
}

# After a failure between `start_server` and `stop_server`.
kill_server() {
    [ -n "$server" ] || return 0
    kill -9 "$server" 2>/dev/null || true
    echo "--- the server's last warnings; its whole log is target/ci/server.log:"
    grep -E 'WARN|ERROR|panicked' "$out/server.log" | tail -n 5 || true
}

stop_server() {
    if grep -n 'panicked' "$out/server.log"; then fail "the server panicked"; fi
    curl -fsS -o /dev/null "$base/readyz"
    kill -TERM "$server"
    local code=0
    wait "$server" || code=$?
    server=
    [ "$code" -eq 0 ] || fail "the server exited with $code after SIGTERM"
}

# conformance EXAMPLES CASES: sends valid and invalid requests that schemathesis derives from the OpenAPI document,
# about EXAMPLES for each operation and at least CASES in all. No response may be a 5xx or differ from the document.
conformance() {
    local seed=1 cases=0
    need_venv
    start_server
    conform "$1" "$seed"
    # The number of distinct requests varies, so rounds with other seeds make up for what is missing.
    while [ "$cases" -lt "$2" ] && [ "$seed" -lt 6 ]; do
        seed=$((seed + 1))
        conform 100 "$seed"
    done
    echo "$cases cases passed"
    [ "$cases" -ge "$2" ] || fail "fewer than $2 cases"
    stop_server
}

# conform EXAMPLES SEED: one round, which adds to `cases`. Discarding many inputs is no fault of the API.
conform() {
    local half running=()
    for half in --include-path-regex --exclude-path-regex; do
        (cd "$(mktemp -d -p "$work")" &&
            SCHEMATHESIS_HOOKS="$root/tests/openapi/conformance.py" "$venv/schemathesis" \
                --config-file "$root/tests/openapi/schemathesis.toml" run "$base/openapi.json" --no-color \
                --suppress-health-check filter_too_much \
                "$half" '^/v1/(keys|batch|txn)' --max-examples "$1" --seed "$2") \
            >"$out/conformance$half-$2.log" 2>&1 &
        running+=($!)
    done
    for half in "${running[@]}"; do
        wait "$half" || { tail -n 80 "$out"/conformance-*-"$2".log; fail "the API differs from its OpenAPI document"; }
    done
    cases=$((cases + $(sed -n 's/^ *\([0-9]*\) generated, .*/\1/p' "$out"/conformance-*-"$2".log |
        awk '{ n += $1 } END { print n + 0 }')))
}

# shellcheck shell=bash
# Named, timed stages for .ci/run and .ci/soak. A stage NAME is the function stage_NAME, with underscores for hyphens.

stage_times=()
current_stage=''

# Runs the stages named in the arguments, or all of STAGES, and stops at the first failure.
run_stages() {
    local name start
    (($#)) || set -- "${STAGES[@]}"
    for name; do
        if [[ " ${STAGES[*]} " != *" $name "* ]]; then
            echo "usage: $0 [STAGE...]; stages: ${STAGES[*]}" >&2
            exit 2
        fi
    done
    trap report_stages EXIT
    for name; do
        current_stage=$name start=$SECONDS
        printf '\n=== %s\n' "$name"
        "stage_${name//-/_}"
        stage_times+=("$(printf '%5d s  %s' $((SECONDS - start)) "$name")")
    done
}

# Prints the duration of each stage, then calls the script's `epilogue` function if it has one.
report_stages() {
    local code=$?
    printf '\n'
    printf '%s\n' "${stage_times[@]}"
    printf '%5d s  total\n' "$SECONDS"
    ! declare -F epilogue >/dev/null || epilogue
    ((code == 0)) || printf '\nFAILED in stage %s (exit code %d)\n' "$current_stage" "$code"
}

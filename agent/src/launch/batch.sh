# Runs the command in $1 for the task's own index, and then for those in $GANTRY_NEXT_INDEXES, until one fails or time is up. The
# task ends as its last index does, and the progress file says how many came before it. An index costs one fork: the rest is builtins.

gantry_command=$1 gantry_progress=$MESOS_SANDBOX/$2 gantry_seconds=$3 gantry_passed=0
eval "set -- $GANTRY_NEXT_INDEXES"
unset GANTRY_NEXT_INDEXES
# The shell waits for the current index first, which so gets its grace period.
trap 'exit 143' TERM
IFS=. read -r gantry_began _ </proc/uptime

while :; do
    eval "(set --; $gantry_command
)"
    # After `||`, a `set -e` in the command would have no effect.
    gantry_status=$?
    [ "$gantry_status" = 0 ] && [ $# != 0 ] || exit "$gantry_status"
    IFS=. read -r gantry_now _ </proc/uptime && [ $((gantry_now - gantry_began)) -lt "$gantry_seconds" ] || exit 0
    gantry_passed=$((gantry_passed + 1))
    # The number only grows, so the file needs no truncation, which would make some file systems flush it.
    echo "$gantry_passed" 1<>"$gantry_progress" || exit 0
    # shellcheck disable=SC2034 # The command reads them.
    GANTRY_INDEX=$1 GANTRY_LINE=$2
    shift 2
done

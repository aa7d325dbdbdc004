# A training that never ends. Its checkpoint has a name that it chose at its very first start, and the number of its steps.
cd "$MESOS_SANDBOX" && mkdir -p ckpt || exit
read -r name step <ckpt/state || name=$(cat /proc/sys/kernel/random/uuid)
trap 'exit 1' TERM
while step=$((${step:-0} + 1)); do
    echo "$name $step" >next && sync next && mv next ckpt/state
    sleep 5
done

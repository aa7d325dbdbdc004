# Runs $GANTRY_COMMAND under Open MPI or under Hydra, MPICH's process manager, without ssh. Every instance starts a proxy, which
# connects to the mpiexec of the first instance and starts the processes of its machine.

missing() {
    echo "the framework mpi needs $1" >&2
    exit 127
}

is_open_mpi() { mpirun --version 2>/dev/null | grep -q 'Open MPI\|OpenRTE'; }

# Prints the MPI with which a program in the command is linked, or else the one that comes first in PATH.
choose_mpi() (
    set -f
    for word in $GANTRY_COMMAND; do
        case $word in '$'[A-Za-z_]* | '"$'[A-Za-z_]*) word=$(printenv "$(echo "$word" | tr -d '"$')") ;; esac
        program=$(command -v -- "$word") && case $(ldd "$program" 2>/dev/null) in
        *libmpich.so* | *libmpi.so.12*) exec echo mpich ;;
        *libmpi.so.40*) exec echo openmpi ;;
        esac
    done
    if is_open_mpi; then echo openmpi; else echo mpich; fi
)

mpich_prepare() {
    hydra=$(command -v mpiexec.hydra) || missing "Open MPI or MPICH: mpiexec.hydra is not in PATH"
    # Programs of Open MPI, and of an MPICH that speaks only PMIx, now fail. Otherwise each process would be a world of its own.
    export OMPI_MCA_pml=started_by_mpich PMIX_MCA_gds=started_by_mpich
}

mpi=${GANTRY_MPI:-$(choose_mpi)}
case $mpi in
mpich | openmpi) "${mpi}_prepare" ;;
*) missing "GANTRY_MPI to be mpich or openmpi" ;;
esac

# The options of the proxy depend on the version, so the installed mpiexec prints them. It then waits, and ignores SIGTERM.
proxy_command() {
    sh -c 'echo $$; exec "$0" -launcher manual -localhost 127.0.0.1 -hosts 0 true' "$hydra" </dev/null | {
        read -r pid
        read -r _ line
        kill -9 "$pid"
        echo "$line" | sed "s/--control-port [^ ]*/--control-port $GANTRY_MAIN_HOST:$GANTRY_MAIN_PORT/
            s/--proxy-id 0/--proxy-id $GANTRY_RANK/"
    }
}

# Waits ten minutes for the first instance, which may still pull its image.
mpich_join() {
    proxy=$(proxy_command 2>/dev/null)
    tries=3000
    until errors=$(${proxy:?mpiexec.hydra does not support -launcher manual} 2>&1); do
        tries=$((tries - 1))
        case $tries:$errors in
        [1-9]*"unable to connect"*) sleep 0.2 ;;
        *) echo "$errors" >&2; return 1 ;;
        esac
    done
}

# Hosts are named by rank, since Hydra would merge instances that share a machine. Each process keeps the directory and the
# variables of its own instance. The commands that mpiexec prints first are left out of the output.
mpich_exec() {
    { status=$({ {
        MPIEXEC_PORT_RANGE=$GANTRY_MAIN_PORT:$GANTRY_MAIN_PORT HYDRA_ENV=none "$hydra" -launcher manual \
            -localhost "$GANTRY_MAIN_HOST" -hosts "$(seq -s, 0 $((GANTRY_SIZE - 1)))" -disable-hostname-propagation \
            -wdir /proc/self/cwd "$@" 3>&- 4>&-
        echo $? >&3
    } | {
        while read -r line && [ "$line" != HYDRA_LAUNCH_END ]; do :; done
        cat
    } >&4; } 3>&1); } 4>&1
    return "$status"
}

mpiexec() { "${mpi}_exec" "$@"; }
mpirun() { mpiexec "$@"; }

# Runs a command without mpirun, on every instance. An mpirun in a script would repeat the whole computation there, so one that
# fails comes first in PATH. It leaves a file, since the script may ignore its exit code.
guarded_command=$(cat <<'END'
guard=$MESOS_SANDBOX/.gantry-mpi
mkdir -p "$guard" 2>/dev/null || exec /bin/sh -c "$GANTRY_COMMAND"
cat >"$guard/mpirun" <<'GUARD'
#!/bin/sh
echo "${0##*/} cannot be called from a script, which runs on every instance." \
    "Remove it from the script, or move it into the command: './prepare.sh && mpirun ./solver'" >&2
: >"${0%/*}/called"
exit 2
GUARD
chmod +x "$guard/mpirun"
ln -sf mpirun "$guard/mpiexec"
PATH=$guard:$PATH /bin/sh -c "$GANTRY_COMMAND"
status=$?
[ ! -e "$guard/called" ] || status=2
rm -rf "$guard"
exit "$status"
END
)

if [ "$GANTRY_RANK" != 0 ]; then
    "${mpi}_join"
    exit
fi
case " $GANTRY_COMMAND" in
*/mpirun[\ .]* | */mpiexec[\ .]* | *" mpirun."* | *" mpiexec."* | *" exec mpi"*)
    echo "write plain mpirun or mpiexec, without a path, a suffix or exec: others would use only this machine" >&2
    exit 2
    ;;
esac
"${mpi}_join" &
case " $GANTRY_COMMAND" in
*[[:space:]\;\&\(]mpirun\ * | *[[:space:]\;\&\(]mpiexec\ *) eval "$GANTRY_COMMAND" ;;
*) mpiexec /bin/sh -c "$guarded_command" ;;
esac

# The part of mpi.sh for Open MPI. Its mpirun calls a stand-in for ssh, which saves the command line of each daemon in a file. The
# first instance serves these files, and the others run theirs. A shell has no sockets, so Perl passes them on.

openmpi_prepare() {
    launcher=$(command -v mpirun)
    is_open_mpi || launcher=$(command -v mpirun.openmpi) || missing "Open MPI: its mpirun is not in PATH"
    perl -MIO::Socket::INET -e 1 || missing "perl for Open MPI"
    # Instances may share /tmp, and Open MPI names its directories by host and process id.
    session=$(mktemp -d /dev/shm/mpi.XXXXXX) || exit
    trap 'rm -rf "$session"' EXIT
    export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
    # A program of MPICH now fails. Otherwise each of its processes would be a world of its own.
    export PMI_FD=999999
    # The daemons of version 5 never use the loopback interface.
    [ "${PRTE_MCA_prte_if_include:-}" != lo ] || unset PRTE_MCA_prte_if_include
    # Version 4 reads the first prefix, and version 5 the second.
    for setting in orte_tmpdir_base="$session" prte_tmpdir_base="$session" if_base_do_not_resolve=1 \
        hwloc_base_binding_policy=none hwloc_default_binding_policy=none plm_rsh_no_tree_spawn=1 plm_ssh_no_tree_spawn=1 \
        rmaps_base_oversubscribe=1 rmaps_default_mapping_policy=slot:oversubscribe; do
        eval "export OMPI_MCA_${setting%%=*}=\"\${OMPI_MCA_$setting}\" PRTE_MCA_${setting%%=*}=\"\${PRTE_MCA_$setting}\""
    done
}

# Waits ten minutes for the first instance, which may still pull its image.
openmpi_join() {
    [ "$GANTRY_RANK" != 0 ] || return 0
    daemon=$(perl -MIO::Socket::INET -e '
        for (1 .. 3000) {
            my $main = IO::Socket::INET->new("$ENV{GANTRY_MAIN_HOST}:$ENV{GANTRY_MAIN_PORT}");
            if ($main and print $main "$ENV{GANTRY_RANK}\n" and my @lines = <$main>) { print @lines; exit }
            select undef, undef, undef, 0.2;
        }
        die "the first instance has not called mpirun\n"') && /bin/sh -c "$daemon"
}

openmpi_exec() {
    # shellcheck disable=SC2016 # It writes a script.
    echo 'file=${0%/*}/${1#instance}; shift; echo "$*" >"$file.new" && mv "$file.new" "$file"' >"$session/save"
    perl -MIO::Socket::INET -e '
        my $server = IO::Socket::INET->new(LocalAddr => "$ENV{GANTRY_MAIN_HOST}:$ENV{GANTRY_MAIN_PORT}", Listen => 128,
            ReuseAddr => 1) or die "cannot listen: $!\n";
        $SIG{PIPE} = "IGNORE";
        while (my $client = $server->accept) {
            my $file;
            print {$client} readline $file if open $file, "<", "$ARGV[0]/" . int readline $client;
        }' "$session" &
    server=$!
    # With --host or --hostfile, version 5 would merge instances that share a machine.
    seq 0 $((GANTRY_SIZE - 1)) | sed 's/.*/instance& slots=1/; s/instance0/localhost/' >"$session/hosts"
    OMPI_MCA_plm_rsh_agent="/bin/sh $session/save" PRTE_MCA_plm_ssh_agent="/bin/sh $session/save" "$launcher" \
        --leave-session-attached --default-hostfile "$session/hosts" --wdir /proc/self/cwd "$@"
    status=$?
    kill "$server"
    return "$status"
}


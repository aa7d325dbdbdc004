"""Starts Patroni when that is safe, with a helper process for the jobs that Patroni leaves to an operator."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPException
from pathlib import Path
from urllib.request import urlopen

import psutil  # type: ignore[import-untyped]
import psycopg2  # type: ignore[import-untyped]
import yaml  # type: ignore[import-untyped]

ME = os.environ["GANTRY_MEMBER"]
MEMBERS = os.environ["GANTRY_MEMBERS"].split(",")
PASSWORD = os.environ["DB_PASSWORD"]
ETCD = [f"etcd-{number + 1}:2379" for number in range(len(MEMBERS))]
DATA = Path("/data/postgres")
# In seconds. The longer time lets an isolated primary demote itself first.
SILENCE_LIMIT = 2 if os.environ.get("DB_QUICK_FAILOVER") == "true" else 15
# With less free space than two segments of WAL, writes are about to fail.
FULL_BYTES = 32 << 20


def etcd(path: str, **request: object) -> dict:
    for host in ETCD.copy():
        with (
            suppress(OSError, HTTPException),
            urlopen(f"http://{host}/v3/{path}", json.dumps(request).encode(), timeout=0.7) as response,
        ):
            ETCD[:] = [host, *(other for other in ETCD if other != host)]
            return json.load(response)
    raise OSError("etcd is not responding")


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def read(key: str) -> tuple[str, str]:
    """Returns the key's value and lease, which are empty if it is missing."""
    entry = etcd("kv/range", key=encode(key)).get("kvs", [{}])[0]
    return b64decode(entry.get("value", "")).decode(), entry.get("lease", "")


def configure() -> None:
    config = yaml.safe_load(Path("/app/patroni.yaml").read_text())
    login = {"username": "postgres", "password": PASSWORD}
    config["name"] = ME
    config["etcd3"]["hosts"] = ETCD
    # Patroni can log in to its own API only with an ASCII password.
    api_login = login | {"password": PASSWORD.encode("ascii", "backslashreplace").decode()}
    config["restapi"].update(connect_address=f"{ME}:8008", authentication=api_login)
    config["postgresql"].update(connect_address=f"{ME}:5432", authentication={"superuser": login, "replication": login})
    if len(MEMBERS) == 1:
        config["bootstrap"]["dcs"]["synchronous_mode_strict"] = False
    else:
        config["bootstrap"]["dcs"]["synchronous_node_count"] = len(MEMBERS) // 2
    Path("/tmp/patroni.yaml").write_text(yaml.safe_dump(config))
    # Commits must also wait whenever Patroni leaves this setting out, as it can before the first standby joins.
    Path("/tmp/defaults.conf").write_text("synchronous_standby_names = '*'\n" if len(MEMBERS) > 1 else "")


def wal_position() -> list[int]:
    """Returns the timeline and position of the last WAL record. After a crash, pg_controldata is behind that."""
    for segment in sorted(DATA.glob("pg_wal/" + "[0-9A-F]" * 24), reverse=True):
        # Segments that are kept for reuse have no valid records.
        records = subprocess.run(["pg_waldump", segment], capture_output=True, check=False).stdout
        if positions := re.findall(rb"lsn: (\w+)/(\w+), prev", records):
            return [int(part, 16) for part in (segment.name[:8], *positions[-1])]
    return [0] if (DATA / "PG_VERSION").exists() else []


def create_database() -> None:
    """Patroni's own bootstrap fails on some passwords."""
    partial = DATA.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    initdb = ["initdb", "--data-checksums", "--auth=reject", "--no-instructions", "--pwfile=/dev/stdin", str(partial)]
    subprocess.run(initdb, input=PASSWORD.encode(), check=True)
    partial.rename(DATA)


def wait_for_turn() -> bool:
    """While etcd knows no cluster, only the member with the most advanced data may start. Returns whether this is it."""
    position = None
    while True:
        try:
            if read("/service/db/sync")[0]:
                return False
            position = position or json.dumps(wal_position())
            etcd("kv/put", key=encode(f"/positions/{ME}"), value=encode(position))
            positions = {name: json.loads(read(f"/positions/{name}")[0] or "null") for name in MEMBERS}
            missing = [name for name in MEMBERS if positions[name] is None]
            awaited = missing or [max(MEMBERS, key=positions.__getitem__)]
            if awaited == [ME]:
                return True
            print("etcd knows no cluster. Waiting for", ", ".join(awaited))
        except OSError as error:
            print(error)
        time.sleep(1)


def reachable(member: str) -> bool:
    # The kernel accepts the connection even if Patroni is short of CPU time.
    with suppress(OSError), socket.create_connection((member, 8008), timeout=0.5):
        return True
    return False


def revoke_silent_primary() -> None:
    """Patroni's shortest lease is 20 s. This ends it early if the primary neither responds nor renews it."""
    primary, lease = read("/service/db/leader")
    while lease and primary != ME and not reachable(primary):
        times = etcd("lease/timetolive", ID=lease)
        # etcd rounds the remaining time down, and reports -1 for an expired lease.
        remaining = int(times.get("TTL", 0))
        if remaining < 0 or read("/service/db/leader")[1] != lease:
            return
        if int(times["grantedTTL"]) - remaining > SILENCE_LIMIT:
            print(f"{primary} is silent. Revoking its lease")
            etcd("lease/revoke", ID=lease)
            return
        time.sleep(0.1)


def stalled_segment() -> str | None:
    """Returns the WAL segment of a standby that isn't streaming. Process titles show it even before SQL is available."""
    titles = "\n".join(" ".join(process.info["cmdline"] or []) for process in psutil.process_iter(["cmdline"]))
    match = re.search(r"startup (?:waiting for|recovering) \w{8}(\w{16})", titles)
    return match[1] if match and "walreceiver streaming" not in titles else None


def recopy_stale_standby() -> None:
    """A standby would wait forever for WAL that the primary has deleted."""
    segment = stalled_segment()
    time.sleep(10)
    if not segment or segment != stalled_segment():
        return
    primary, _ = read("/service/db/leader")
    if primary in ("", ME):
        return
    with closing(psycopg2.connect(host=primary, password=PASSWORD, connect_timeout=5)) as connection:
        cursor = connection.cursor()
        cursor.execute("SELECT substr(name, 9) FROM pg_ls_waldir() WHERE length(name) = 24")
        (oldest,) = min(cursor)
    if segment < oldest:
        print(f"{primary} no longer has the WAL that this member needs. Copying the database again")
        subprocess.run(["patronictl", "reinit", "--force", "db", ME], check=False)


def has_room(needed: int = 2 * FULL_BYTES) -> bool:
    return shutil.disk_usage(DATA.parent).free >= needed


def another_has_room() -> bool:
    return any(read(f"/room/{name}")[0] == "True" and reachable(name) for name in MEMBERS if name != ME)


def leave_full_disk() -> None:
    """PostgreSQL would go on as the primary, and fail every insert. If all disks are full it does, so you can delete data."""
    time.sleep(1)
    if read(f"/room/{ME}")[0] != str(has_room()):
        etcd("kv/put", key=encode(f"/room/{ME}"), value=encode(str(has_room())))
    if has_room(FULL_BYTES):
        return
    primary, lease = read("/service/db/leader")
    if primary != ME or not another_has_room():
        return

    # An orderly shutdown needs space. The standbys have every acknowledged commit.
    patroni = os.getppid()
    os.kill(patroni, signal.SIGSTOP)
    try:
        subprocess.run(["pg_ctl", "stop", "--mode=immediate", "--timeout=10", "-D", DATA], check=True)
        etcd("lease/revoke", ID=lease)
        print("The disk is full. Another member takes over")
    finally:
        os.kill(patroni, signal.SIGKILL)


def restart_if_etcd_is_new() -> None:
    """After etcd has started over, the members have to compare their data again."""
    while not read("/service/db/sync")[0]:
        time.sleep(1)
    while True:
        time.sleep(2)
        with suppress(OSError):
            if not read("/service/db/sync")[0]:
                print("etcd has started over. Restarting")
                os.kill(os.getppid(), signal.SIGTERM)
                return


def wait_for_room() -> None:
    with suppress(OSError):
        while not has_room() and another_has_room():
            print("The disk is full. Waiting for free space")
            time.sleep(5)


def check_password() -> None:
    """Without this, a member with another password would wait for the whole `start_period`."""
    try:
        primary, _ = read("/service/db/leader")
        if primary not in ("", ME):
            psycopg2.connect(host=primary, password=PASSWORD, connect_timeout=5).close()
    except (OSError, psycopg2.Error) as error:
        if "password authentication failed" in str(error):
            sys.exit(f"{primary} rejects DB_PASSWORD. To change the password, first run set-password: see the README")


def repeat(job: Callable[[], None]) -> None:
    while True:
        try:
            job()
        except (OSError, psycopg2.Error, subprocess.CalledProcessError) as error:
            print(f"{job.__name__}: {error}")
        time.sleep(0.5)


def main() -> None:
    check_password()
    wait_for_room()
    configure()
    # An interrupted pg_basebackup leaves its first file without its last, and Patroni would not try again.
    if (DATA / "backup_label").exists() and not (DATA / "global/pg_control").exists():
        shutil.rmtree(DATA)
    # In a new container, the process ID in this file may belong to another process.
    (DATA / "postmaster.pid").unlink(missing_ok=True)
    Path("/run/postgresql/.s.PGSQL.5432.lock").unlink(missing_ok=True)
    if wait_for_turn() and not (DATA / "PG_VERSION").exists():
        create_database()
    if len(MEMBERS) > 1 and os.fork() == 0:
        for job in (recopy_stale_standby, leave_full_disk, restart_if_etcd_is_new):
            threading.Thread(target=repeat, args=[job]).start()
        repeat(revoke_silent_primary)
    os.execvp("patroni", ["patroni", "/tmp/patroni.yaml"])


if __name__ == "__main__":
    main()

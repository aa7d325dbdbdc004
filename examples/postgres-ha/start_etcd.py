"""Starts etcd. A member with an empty volume first finds out whether to found a cluster or to join one.

If a majority has lost its volumes, the others start over with them. etcd only holds the election, and the data of the
database's members decides the next one.
"""

import json
import os
import shutil
import signal
import subprocess
import threading
import time
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlparse
from urllib.request import urlopen

ME = os.environ["GANTRY_MEMBER"]
MEMBERS = os.environ["GANTRY_MEMBERS"].split(",")
PEER_URL = f"http://{ME}:2380"
DATA = Path("/data/etcd")
# While this file exists, the data is that of a cluster that can never have a quorum again.
OUTDATED = Path("/data/outdated")


class NoMembers(BaseHTTPRequestHandler):
    """Stands in for etcd, so that peers can tell an empty member from an unreachable one."""

    def do_GET(self) -> None:
        self.send_response_only(200 if self.path == "/members" else 503)
        self.end_headers()
        self.wfile.write(b"[]")


def members_known_to(peer: str) -> list[dict] | None:
    try:
        with urlopen(f"http://{peer}:2380/members", timeout=2) as response:
            return json.load(response)
    except (OSError, HTTPException, ValueError):
        return None


def join(peer: str, members: list[dict]) -> bool:
    """Takes one step towards an unused entry for this member, and returns whether that entry exists."""
    etcdctl = ["etcdctl", f"--endpoints={peer}:2379", "member"]
    entry = next((member for member in members if PEER_URL in member["peerURLs"]), None)
    if entry and not entry.get("clientURLs"):
        return True
    # Raft forbids reusing the identity of a member that has lost its log.
    step = ["remove", f"{entry['id']:x}"] if entry else ["add", ME, f"--peer-urls={PEER_URL}"]
    subprocess.run(etcdctl + step, check=False)
    return False


def find_cluster() -> tuple[str, list[str]]:
    server = ThreadingHTTPServer(("0.0.0.0", 2380), NoMembers)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        return ask_peers()
    finally:
        server.shutdown()
        server.server_close()


def ask_peers() -> tuple[str, list[str]]:
    while True:
        unknown = []
        for peer in (name for name in MEMBERS if name != ME):
            members = members_known_to(peer)
            if members is None:
                unknown.append(peer)
            # Client URLs appear once a cluster has had a quorum.
            elif any(member.get("clientURLs") for member in members):
                if join(peer, members):
                    return "existing", [urlparse(member["peerURLs"][0]).hostname for member in members]
                unknown.append(peer)
        if not unknown:
            return "new", MEMBERS
        print("The volume is empty. Waiting for", ", ".join(unknown))
        time.sleep(1)


def is_majority_empty() -> bool:
    empty = [peer for peer in MEMBERS if peer != ME and members_known_to(peer) == []]
    return len(empty) > len(MEMBERS) // 2


def start_over_if_quorum_is_lost(etcd: int) -> None:
    """Ends the process `etcd` once a majority has been empty for ten seconds."""
    checks = 0
    while checks < 5:
        time.sleep(2)
        checks = checks + 1 if is_majority_empty() else 0
    print("A majority of the members has lost its volumes. Starting over with them")
    OUTDATED.touch()
    os.kill(etcd, signal.SIGKILL)


def main() -> None:
    if OUTDATED.exists():
        shutil.rmtree(DATA, ignore_errors=True)
        OUTDATED.unlink()
    state, names = ("existing", MEMBERS) if (DATA / "member/wal").exists() else find_cluster()
    options = {
        "name": ME,
        "data-dir": DATA,
        "listen-peer-urls": "http://0.0.0.0:2380",
        "listen-client-urls": "http://0.0.0.0:2379",
        "initial-advertise-peer-urls": PEER_URL,
        "advertise-client-urls": f"http://{ME}:2379",
        "initial-cluster": ",".join(f"{name}=http://{name}:2380" for name in names),
        "initial-cluster-state": state,
        "election-timeout": 500,
        "auto-compaction-retention": "1h",
        "log-level": "error",
    }
    if os.fork() == 0:
        start_over_if_quorum_is_lost(os.getppid())
        return
    os.execvp("etcd", ["etcd", *(f"--{key}={value}" for key, value in options.items())])


if __name__ == "__main__":
    main()

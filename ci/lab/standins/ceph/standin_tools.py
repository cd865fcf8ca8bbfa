"""What the stand-ins for pveceph and ceph-volume share."""

import atexit
import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import rados  # type: ignore

BOOTSTRAP_KEYRING = Path("/var/lib/ceph/bootstrap-osd/ceph.keyring")

# The real pveceph waits for 5 seconds, which a busy lab exceeds.
CONNECT_SECONDS = "20"


class Failure(Exception):
    """Ends the program with this message."""


def main(action: Callable[[], None], failure_code: int) -> None:
    try:
        action()
    except (Failure, OSError) as error:
        print(error, file=sys.stderr)
        sys.exit(failure_code)


def run(*arguments: object, stdin: str = "") -> None:
    words = [str(argument) for argument in arguments]
    sys.stdout.flush()
    code = subprocess.run(words, input=stdin, text=True).returncode
    if code != 0:
        raise Failure(f"command '{' '.join(words)}' failed: exit code {code}")


def output(*arguments: object) -> str:
    """What a command prints, whatever its exit code."""
    words = [str(argument) for argument in arguments]
    return subprocess.run(words, capture_output=True, text=True).stdout.strip()


def pause_for_power_cut(point: str) -> None:
    """If the lab has asked for pauses, waits until it cuts the power or removes the marker."""
    if not Path("/etc/lab-ceph-pauses").exists():
        return
    marker = Path("/run/lab-ceph-paused")
    marker.write_text(point)
    while marker.exists():
        time.sleep(0.2)


class Monitors:
    """A connection to Ceph's monitors."""

    def __init__(self, conf: Path, user: str = "admin", **settings: str) -> None:
        settings.update(client_mount_timeout=CONNECT_SECONDS, rados_mon_op_timeout="60")
        try:
            self.cluster = rados.Rados(conffile=str(conf), rados_id=user, conf=settings)
            self.cluster.connect()
        except rados.Error as error:
            raise Failure(f"rados_connect failed - {error}") from error
        # Python's binding never closes a connection by itself. Its threads would outlive the library's
        # static data at the exit, and abort the program if a monitor sends a new map just then.
        atexit.register(self.cluster.shutdown)

    def command(self, prefix: str, data: bytes = b"", /, **arguments: object) -> bytes:
        request = json.dumps({"prefix": prefix, **arguments})
        code, answer, message = self.cluster.mon_command(request, data)
        if code != 0:
            raise Failure(f"error with '{prefix}': mon_command failed - {message}")
        return bytes(answer)

    def query(self, prefix: str, **arguments: object) -> Any:
        return json.loads(self.command(prefix, b"", format="json", **arguments))

    def keyring(self, entity: str, **capabilities: str) -> bytes:
        words = [word for pair in capabilities.items() for word in pair]
        return self.command("auth get-or-create", entity=entity, caps=words)

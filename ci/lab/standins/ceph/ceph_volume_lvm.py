#!/usr/bin/python3
"""A stand-in for `ceph-volume lvm` in containers, which have no device mapper.

It takes the real program's steps, but puts BlueStore on the bare disk, whose label stands for the tags of a logical volume.
"""

import argparse
import json
import shutil
import uuid
from dataclasses import dataclass
from pathlib import Path

from standin_tools import BOOTSTRAP_KEYRING, Failure, Monitors, main, output, pause_for_power_cut, run

CONF = Path("/etc/ceph/ceph.conf")


@dataclass
class Osd:
    device: str
    id: str
    fsid: str
    cluster_fsid: str


def find_osds() -> list[Osd]:
    osds = []
    for disk in sorted(Path("/sys/block").iterdir()):
        device = f"/dev/{disk.name}"
        labels = output("ceph-bluestore-tool", "show-label", "--dev", device)
        label = json.loads(labels or "{}").get(device, {})
        if "whoami" in label:
            osds.append(Osd(device, label["whoami"], label["osd_uuid"], label["ceph_fsid"]))
    return osds


def directory_of(osd_id: str) -> Path:
    return Path(f"/var/lib/ceph/osd/ceph-{osd_id}")


def mount_directory(osd_id: str, device: str) -> Path:
    directory = directory_of(osd_id)
    directory.mkdir(exist_ok=True)
    if not directory.is_mount():
        run("mount", "-t", "tmpfs", "tmpfs", directory)
    run("ln", "-snf", device, directory / "block")
    run("chown", "-R", "ceph:ceph", directory, device)
    return directory


def create(device: str) -> None:
    monitors = Monitors(CONF, "bootstrap-osd", keyring=str(BOOTSTRAP_KEYRING))
    fsid = str(uuid.uuid4())
    key = output("ceph-authtool", "--gen-print-key")
    secrets = json.dumps({"cephx_secret": key}).encode()
    osd_id = monitors.command("osd new", secrets, uuid=fsid).decode().strip()

    directory = mount_directory(osd_id, device)
    monmap = directory / "activate.monmap"
    monmap.write_bytes(monitors.command("mon getmap"))
    (directory / "keyring").write_text(f"[osd.{osd_id}]\nkey = {key}\n")
    run("chown", "-R", "ceph:ceph", directory)
    options = f"--mkfs -i {osd_id} --monmap {monmap} --keyfile - --osd-uuid {fsid} --setuser ceph --setgroup ceph"
    run("ceph-osd", *options.split(), stdin=key)

    pause_for_power_cut("osd-formatted")
    activate(osd_id, fsid)


def activate(osd_id: str, fsid: str) -> None:
    devices = [osd.device for osd in find_osds() if (osd.id, osd.fsid) == (osd_id, fsid)]
    if not devices:
        raise Failure(f"-->  RuntimeError: could not find osd.{osd_id} with osd_fsid {fsid}")
    if not CONF.exists():
        raise Failure(f"-->  ConfigurationError: Unable to load expected Ceph config at: {CONF}")

    directory = mount_directory(osd_id, devices[0])
    run("ceph-bluestore-tool", "prime-osd-dir", "--dev", devices[0], "--path", directory, "--no-mon-config")
    run("chown", "-R", "ceph:ceph", directory)
    run("systemctl", "enable", f"ceph-volume@lvm-{osd_id}-{fsid}")
    run("systemctl", "enable", "--runtime", f"ceph-osd@{osd_id}")
    run("systemctl", "start", f"ceph-osd@{osd_id}")


def print_list() -> None:
    report: dict[str, list[object]] = {}
    for osd in find_osds():
        tags = {"ceph.osd_id": osd.id, "ceph.osd_fsid": osd.fsid, "ceph.cluster_fsid": osd.cluster_fsid, "ceph.type": "block"}
        report.setdefault(osd.id, []).append({"devices": [osd.device], "type": "block", "tags": tags})
    print(json.dumps(report, indent=4, sort_keys=True))


def zap(device: str | None, osd_id: str | None) -> None:
    for osd in find_osds():
        if osd.device != device and osd.id != osd_id:
            continue
        if output("systemctl", "is-active", f"ceph-osd@{osd.id}") == "active":
            raise Failure(f"Unable to zap devices associated with OSD ID: {osd.id}")
        directory = directory_of(osd.id)
        if directory.is_mount():
            run("umount", directory)
        shutil.rmtree(directory, ignore_errors=True)
        device = osd.device

    if device is None:
        raise Failure(f"-->  RuntimeError: Unable to find any LV for zapping OSD: {osd_id}")
    run("dd", "if=/dev/zero", f"of={device}", "bs=1M", "count=10", "conv=fsync,nocreat")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="ceph-volume")
    parser.add_argument("mode", choices=["lvm"])
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("create").add_argument("--data", required=True)
    commands.add_parser("list").add_argument("--format", choices=["json"], required=True)
    commands.add_parser("activate").add_argument("id_and_fsid", nargs=2)
    commands.add_parser("trigger").add_argument("instance")

    zap_parser = commands.add_parser("zap")
    zap_parser.add_argument("device", nargs="?")
    zap_parser.add_argument("--osd-id")
    zap_parser.add_argument("--destroy", action="store_true")
    return parser.parse_args()


def dispatch() -> None:
    if not Path("/usr/sbin/ceph-volume.real").exists():
        raise Failure("ceph-volume: command not found")
    options = parse_arguments()
    match options.command:
        case "create":
            create(options.data)
        case "list":
            print_list()
        case "activate":
            activate(*options.id_and_fsid)
        case "trigger":
            activate(*options.instance.split("-", 1))
        case "zap":
            zap(options.device, options.osd_id)


if __name__ == "__main__":
    main(dispatch, failure_code=1)

#!/usr/bin/env -S unshare --mount python3
"""A stand-in for proxmox-boot-tool, with the real GRUB and systemd-boot. Read in the source.

It knows one kernel and no Secure Boot, and writes GRUB's menu itself, because update-grub takes an emulated server long.
Every kernel boots quietly. As with the real tool, no other process sees its mounts.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import check_call, check_output

ESP_LIST = Path("/etc/kernel/proxmox-boot-uuids")
ESP_TYPE = "c12a7328-f81f-11d2-ba4b-00a0c93ec93b"
BY_UUID = Path("/dev/disk/by-uuid")
IS_UEFI = Path("/sys/firmware/efi").exists()


def describe(partition: str) -> dict[str, str]:
    """Asks udev's database, as the real tool does. That lags behind the disk."""
    if not Path(partition).exists():
        sys.exit(f"E: '{partition}' does not exist!")
    columns = ["UUID", "FSTYPE", "PARTTYPE", "PKNAME", "MOUNTPOINT"]
    row = check_output(["lsblk", "-dnro", ",".join(columns), partition], text=True)
    facts = dict(zip(columns, row.rstrip("\n").split(" ")))
    if facts["PARTTYPE"] != ESP_TYPE:
        sys.exit(f"E: '{partition}' has wrong partition type (!= {ESP_TYPE}).")
    if facts["MOUNTPOINT"]:
        sys.exit(f"E: '{partition}' is mounted on '{facts['MOUNTPOINT']}' - exiting.")
    return facts


@contextmanager
def mounted(partition: Path) -> Iterator[Path]:
    esp = Path("/var/tmp/espmounts", partition.name)
    esp.mkdir(parents=True, exist_ok=True)
    check_call(["mount", "-t", "vfat", "-o", "umask=0077", partition, esp])
    try:
        yield esp
    finally:
        check_call(["umount", esp])


def listed_uuids() -> list[str]:
    return ESP_LIST.read_text().split() if ESP_LIST.exists() else []


def write_list(uuids: list[str]) -> None:
    ESP_LIST.write_text("".join(f"{uuid}\n" for uuid in sorted(set(uuids))))


def present_uuids() -> Iterator[str]:
    for uuid in listed_uuids():
        if (BY_UUID / uuid).exists():
            yield uuid
        else:
            print(f"WARN: {BY_UUID / uuid} does not exist - clean '{ESP_LIST}'! - skipping", file=sys.stderr)


def format_esp(partition: str, is_forced: bool) -> None:
    found = describe(partition)["FSTYPE"]
    if found and not is_forced:
        sys.exit(f"E: '{partition}' contains a filesystem ('{found}') - exiting (use --force to override)")
    check_call(["mkfs.vfat", "-F", "32", partition])


def install_loader(partition: str) -> None:
    facts = describe(partition)
    if facts["FSTYPE"] != "vfat":
        sys.exit(f"E: '{partition}' has wrong filesystem (!= vfat).")
    with mounted(Path(partition)) as esp:
        if IS_UEFI:
            (esp / "EFI/proxmox").mkdir(parents=True, exist_ok=True)
            check_call(["bootctl", "--graceful", "--esp-path", esp, "install"])
            (esp / "loader/loader.conf").write_text("timeout 0\ndefault proxmox-*\n")
        else:
            disk = f"/dev/{facts['PKNAME']}"
            check_call(["grub-install", "--boot-directory", esp, "--target=i386-pc", "--fonts=", "--locales=", disk])
    write_list([*listed_uuids(), facts["UUID"]])


def copy_kernel(esp: Path) -> None:
    [kernel] = Path("/boot").glob("vmlinuz-*")
    version = kernel.name.removeprefix("vmlinuz-")
    initrd = kernel.with_name(f"initrd.img-{version}")
    options = Path("/etc/kernel/cmdline").read_text().strip() + " quiet"

    place = f"EFI/proxmox/{version}" if IS_UEFI else ""
    (esp / place).mkdir(exist_ok=True)
    check_call(["cp", "--preserve=timestamps", kernel, initrd, esp / place])
    if IS_UEFI:
        entry = f"version {version}\noptions {options}\nlinux /{place}/{kernel.name}\ninitrd /{place}/{initrd.name}\n"
        (esp / f"loader/entries/proxmox-{version}.conf").write_text(entry)
    else:
        commands = f"linux /{kernel.name} ro {options}\ninitrd /{initrd.name}\n"
        (esp / "grub/grub.cfg").write_text(f"set timeout=0\nmenuentry 'Proxmox VE' {{\n{commands}}}\n")


def refresh() -> None:
    for uuid in present_uuids():
        with mounted(BY_UUID / uuid) as esp:
            copy_kernel(esp)


def print_status() -> None:
    print(f"System currently booted with {'uefi' if IS_UEFI else 'legacy bios'}")
    for uuid in present_uuids():
        with mounted(BY_UUID / uuid) as esp:
            loader = "grub" if (esp / "grub").exists() else "uefi"
            versions = ", ".join(kernel.name.removeprefix("vmlinuz-") for kernel in esp.rglob("vmlinuz-*"))
        print(f"{uuid} is configured with: {loader} (versions: {versions})")


def main() -> None:
    match sys.argv[1:]:
        case ["format", partition] | ["format", partition, "--force"]:
            format_esp(partition, "--force" in sys.argv)
        case ["init", partition]:
            install_loader(partition)
            refresh()
        case ["refresh"]:
            refresh()
        case ["clean"]:
            write_list([uuid for uuid in listed_uuids() if (BY_UUID / uuid).exists()])
        case ["status"]:
            print_status()
        case unknown:
            sys.exit(f"this stand-in does not know {unknown}")


main()

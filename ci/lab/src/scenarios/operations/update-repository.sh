#!/bin/bash
# A stand-in for Proxmox's repository, as this node's only one. It offers version $1 of one package.
set -euo pipefail
mkdir -p /srv/apt/tree/{DEBIAN,etc}
cd /srv/apt
printf '%s\n' 'Package: pve-qemu-kvm' "Version: $1" 'Architecture: all' 'Maintainer: lab <lab@example.com>' \
    'Description: stand-in for the packages of Proxmox VE' >tree/DEBIAN/control
echo "default of version $1" >tree/etc/lab-update.conf
echo /etc/lab-update.conf >tree/DEBIAN/conffiles
cat >tree/DEBIAN/postinst <<'END'
#!/bin/sh -e
[ -n "$2" ] || exit 0
if pgrep -f '^guest-[0-9]*/kvm'; then echo 'guests are running' && exit 1; fi
if [ -e /root/update-fails ]; then echo 'this package is broken' && exit 1; fi
# These restarts are those of Proxmox's packages.
systemctl try-restart corosync
systemctl try-restart pve-cluster
systemctl reload-or-try-restart pveproxy pve-ha-lrm pve-ha-crm
[ -e /root/update-needs-no-reboot ] || touch /run/reboot-required
END
chmod 755 tree/DEBIAN tree/DEBIAN/postinst
dpkg-deb --build tree lab-update.deb
{
    cat tree/DEBIAN/control
    echo 'Filename: ./lab-update.deb'
    echo "Size: $(stat -c %s lab-update.deb)"
    echo "SHA256: $(sha256sum lab-update.deb | cut -d' ' -f1)"
} >Packages
rm -f /etc/apt/sources.list.d/*
echo 'deb [trusted=yes] copy:/srv/apt ./' >/etc/apt/sources.list

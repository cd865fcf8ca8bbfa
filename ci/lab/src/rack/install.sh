#!/bin/bash
# A stand-in for the stock installer, for servers in containers: installs the packages in /tmp of the base system that is the root.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive
[ -e /proc/cmdline ] || echo cias.auto >/proc/cmdline
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
: >/proxmox_install_mode
rm /tmp/{pve-kernel,proxmox-ve}-*
dpkg --force-unsafe-io --force-confold -i /tmp/*.deb
mv /tmp/cias-firstboot_* /root/cias.deb
rm /proc/cmdline /usr/sbin/policy-rc.d /proxmox_install_mode /tmp/*.deb
if [ -e /tmp/proxmox.tar ]; then
    tar -C / -x --keep-directory-symlink --no-overwrite-dir -f /tmp/proxmox.tar
    rm /tmp/proxmox.tar
fi

find /etc/init.d -name 'moosefs-*' -printf '%f\n' | xargs -I SERVICE update-rc.d SERVICE disable
printf '%s\n' myhostname=base 'inet_interfaces = loopback-only' >/etc/postfix/main.cf
echo '127.0.0.1 localhost' >/etc/hosts
mkdir -p /var/lib/vz/dump
ln -sf /proc/mounts /etc/mtab
# A real server's host keys are on its disk since the installation.
echo /usr/sbin/sync >>/etc/init.d/lab-ssh-keys

# The kernel is the lab's own: nothing may set it up, or take it down.
cd /etc/init.d
sed -i '1a exit 0' udev hwclock.sh check*.sh mount* umount* kmod procps brightness mdadm* acpid rpcbind nfs-common bootlogs urandom
for program in /usr/bin/udevadm /usr/sbin/modprobe /usr/sbin/hwclock /etc/network/if-*.d/ifenslave; do
    ln -sf /bin/true "$program"
done
sed -i '/getty/d' /etc/inittab
sed -i '/imklog/d' /etc/rsyslog.conf

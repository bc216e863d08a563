#!/bin/sh
# container-init.sh ROOT: process 1 of new namespaces. Mounts what systemd expects in a container, and becomes systemd.
set -eu
mount --bind "$1" "$1"
cd "$1"
mount -t proc proc proc
# The settings of the kernel are the host's.
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
# A user namespace may mount /proc only if one is mounted that nothing covers.
mkdir -p run/host/proc
chmod 700 run/host/proc
mount -t proc proc run/host/proc
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do cp -a "/dev/$device" dev/; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mkdir -p .host
pivot_root . .host
umount -l /.host
exec env -i container=mesh-test /usr/bin/setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-sys_boot,-syslog,-audit_control,-audit_read \
  /usr/lib/systemd/systemd

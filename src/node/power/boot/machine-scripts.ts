/** Shell scripts for a network-booted machine. Only busybox is available until the root file system is unpacked. */

/** The initramfs directory that holds the downloaded files. */
export const PAYLOAD_DIRECTORY = 'mesh'

/** `/init`: verifies the downloaded files, unpacks them into a tmpfs, and switches root to run `/sbin/machine`. */
export const INIT_SCRIPT = `#!/bin/busybox sh
bb=/bin/busybox
fail() {
  echo "mesh: $*" >/dev/console
  $bb sleep 20
  $bb reboot -f
}
$bb mkdir -p /proc /new
$bb mount -t proc proc /proc
for word in $($bb cat /proc/cmdline); do
  case $word in
    mesh.root=*) root=\${word#*=} ;;
    mesh.program=*) program=\${word#*=} ;;
  esac
done
echo "mesh: checking what came over the network"
printf '%s  %s\\n' "$root" /${PAYLOAD_DIRECTORY}/root "$program" /${PAYLOAD_DIRECTORY}/program | $bb sha256sum -c -s - ||
  fail "it has another sha256 than it should have"
echo "mesh: unpacking it"
$bb mount -t tmpfs -o size=90%,mode=755 mesh /new || fail "there is no memory for it"
cd /new
$bb gzip -dc /${PAYLOAD_DIRECTORY}/root | $bb cpio -id 2>/dev/null || fail "the memory is too small for it"
$bb rm /${PAYLOAD_DIRECTORY}/root
$bb mkdir -p proc sys dev run tmp var/lib/mesh usr/local/bin etc sbin
$bb mv /${PAYLOAD_DIRECTORY}/program usr/local/bin/mesh
$bb mv /${PAYLOAD_DIRECTORY}/token etc/mesh-token
$bb mv /${PAYLOAD_DIRECTORY}/machine /${PAYLOAD_DIRECTORY}/lease sbin/
$bb umount /proc
exec $bb switch_root /new /sbin/machine
fail "its root file system cannot be entered"
`

/** `/sbin/machine`: finds the hardware, gets an address, and keeps the node running. */
export const machineStartupScript = (name: string): string => `#!/bin/busybox sh
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/busybox HOME=/root
if [ "$1" = node ]; then
  cd /root
  exec mesh mesh-node --name ${name} --data /var/lib/mesh --http :7420 --join-token-file /etc/mesh-token
fi
# For what the image does not have.
busybox mkdir -p /usr/lib/busybox
/bin/busybox --install -s /usr/lib/busybox
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/pts /dev/shm
mount -t devpts devpts /dev/pts
mount -t tmpfs -o mode=1777 shm /dev/shm
mount -t tmpfs -o mode=755 run /run
mount -t cgroup2 cgroup2 /sys/fs/cgroup
if [ -d /sys/firmware/efi ]; then
  modprobe -q efivarfs
  mount -t efivarfs efivarfs /sys/firmware/efi/efivars
fi
chmod 1777 /tmp
hostname ${name}
# A driver may show further devices.
for round in 1 2 3; do
  find /sys/devices -name modalias -exec cat {} + | sort -u | xargs modprobe -a -q 2>/dev/null
done
disk=$(findfs LABEL=mesh 2>/dev/null) && mount "$disk" /var/lib/mesh
ip link set lo up
for card in /sys/class/net/*; do
  [ -e "$card/device" ] || continue
  ip link set "\${card##*/}" up
  udhcpc -i "\${card##*/}" -n -q -t 10 -s /sbin/lease && break
done
cat > /etc/inittab <<'END'
::respawn:/sbin/machine node
::ctrlaltdel:/bin/busybox reboot
END
exec busybox init
`

/** `/sbin/lease`: the udhcpc hook that applies a DHCP lease. */
export const DHCP_LEASE_SCRIPT = `#!/bin/busybox sh
[ "$1" = bound ] || [ "$1" = renew ] || exit 0
busybox ip address replace "$ip/$mask" dev "$interface"
for gateway in $router; do
  busybox ip route replace default via "$gateway" dev "$interface"
  break
done
rm -f /etc/resolv.conf
for server in $dns; do echo "nameserver $server" >> /etc/resolv.conf; done
`

#!/bin/busybox sh
# Process 1 of a managed guest. It configures the network and runs the bootstrap, which becomes the
# agent. The shell reaps orphans while it waits. SIGTERM or the power button stops the guest.
export PATH=/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8
say() { read -r seconds _ </proc/uptime; echo "init ${seconds}s: $*"; }

wait_for_exit() { # Arguments: a process ID or -1 for all, and a limit in tenths of a second.
  tenths=$2
  while [ $((tenths -= 1)) -gt 0 ] && kill -0 "$1" 2>/dev/null; do sleep 0.1; done
}

power_off() {
  trap '' TERM
  say "stopping"
  [ -n "$agent" ] && kill "$agent" && wait_for_exit "$agent" 450
  kill -KILL -1 2>/dev/null
  sync
  umount -a -r -t ext4 2>/dev/null
  say "stopped"
  poweroff -f
}
trap power_off TERM

for name in /sys/class/input/event*/device/name; do
  read -r label 2>/dev/null <"$name" && [ "$label" = "Power Button" ] || continue
  event=${name%/device/name}
  (dd if="/dev/input/${event##*/}" of=/dev/null bs=24 count=1 2>/dev/null && kill 1) &
done

ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin
ln -s fd/1 /dev/stdout
ln -s fd/2 /dev/stderr
# Spark's scratch space is on the root disk.
if [ -d /opt/spark ] && [ -b /dev/vda2 ]; then resize2fs /dev/vda2 & fi
hostname guest
ip link set lo up
# This returns with the first lease, and continues in the background to renew it.
udhcpc -i eth0 -O staticroutes -O mtu -t 0 -T 1 -s /usr/lib/ringstack/dhcp.sh &
wait $!
set -- $(ip -4 -o addr show dev eth0)
printf '127.0.0.1 localhost\n%s guest\n' "${4%/*}" >/etc/hosts

while :; do
  say "starting the agent"
  python3 -Iu /usr/lib/ringstack/bootstrap.py &
  agent=$!
  wait $agent
  say "the agent exited with status $?"
  agent=
  sleep 1
done

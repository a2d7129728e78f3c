#!/bin/busybox sh
# The initramfs of an engine image. It mounts the file systems, copies the guest's identity from the
# config drive, and starts engine_init.sh. Only root can read the drive's device.
set -e
/bin/busybox mount -t proc proc /proc
mount -t devtmpfs dev /dev
modprobe -a $(cat /etc/modules) || true # Some modules are built into the kernel.
until mount -t ext4 -o noatime,noinit_itable /dev/vda2 /new; do sleep 1; done
mkdir /dev/shm
mount -t tmpfs shm /dev/shm
mount -t tmpfs -o mode=755 run /new/run
mount -t sysfs sys /new/sys
until mount -t iso9660 -o ro /dev/sr0 /config; do sleep 1; done
mkdir /new/run/ringstack
(umask 077 && cat /config/ringstack/guest.json >/new/run/ringstack/guest.json) ||
  echo "init: only the database and data processing services can start this image"
umount /config
mount -o move /dev /new/dev
mount -t proc proc /new/proc
exec switch_root /new /usr/lib/ringstack/engine_init.sh

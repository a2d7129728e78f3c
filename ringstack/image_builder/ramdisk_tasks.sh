# The tasks of the deploy ramdisk: `sh ramdisk_tasks.sh TASK ARGUMENT...`.
# If a task fails, the last lines of its standard error become the node's `last_error`.
# Busybox's shell prefers its applets, so the programs in /usr/sbin need their full paths.
set -eu -o pipefail
. /etc/ramdisk_hardware.sh
MIB=1048576
MBR_SECTORS_MAX=4294967295
RECONNECT_S=600
INTERRUPTIONS_MAX=20

fail() { echo "$*" >&2; exit 1; }
progress() { echo "ramdisk: $*" || :; echo "$*" >/run/progress; }
copy() { /usr/sbin/dd bs=4M status=none "$@"; }
drop_cache() { sync; blockdev --flushbufs "$1"; }
read_back() { drop_cache "$1"; copy if="$1" iflag=skip_bytes,count_bytes skip="$2" count="$3"; }
partitions() { ls "/sys/block/$1" | sed -n "s|^$1|/dev/&|p"; }

# download NAME COMMAND...: pipe a file into a command. Start again if the transfer breaks.
download() {
  local name=$1 interruptions=0
  shift
  until { wget -q -O - "$url/$name" 2>/run/download.log; } |
    { "$@" || { touch /run/write-failed; false; }; }; do
    [ ! -e /run/write-failed ] || fail "Could not write the $name."
    ! grep 'HTTP/1\.. 4' /run/download.log >&2 || fail "Could not download the $name."
    # An API outage does not count. The server's deadline limits it.
    grep -qE "can't connect|HTTP/1\.. 5" /run/download.log || interruptions=$((interruptions + 1))
    [ $interruptions -lt $INTERRUPTIONS_MAX ] ||
      fail "Could not download the $name in $interruptions attempts: $(cat /run/download.log)"
    progress "retrying the download of the $name: $(cat /run/download.log)"
    sleep 3
  done
}

download_config_drive() {
  download configdrive copy of=/run/configdrive
  [ "$(stat -c %s /run/configdrive)" = "$1" ] || fail "The config drive does not have $1 bytes."
}

# -- Erasing --------------------------------------------------------------------------------------

# Partition tables, RAID superblocks and LVM labels are at either end of a device.
zero_ends() {
  local bytes=$(blockdev --getsize64 "$1") length=$MIB offset
  [ "$bytes" -ge $length ] || length=$bytes
  for offset in 0 $((bytes - length)); do
    copy if=/dev/zero of="$1" iflag=count_bytes count="$length" oflag=seek_bytes seek=$offset \
      conv=fsync
  done
}

is_zeroed() { drop_cache "/dev/$1" && /usr/sbin/cmp -s -n "$(disk_bytes "$1")" "/dev/$1" /dev/zero; }

erase_disk() {
  local device
  [ "$(attribute "/sys/block/$1/ro")" = 0 ] || fail "Could not erase /dev/$1: it is read-only."
  if [ "$2" = metadata ]; then
    for device in $(partitions "$1") "/dev/$1"; do zero_ends "$device"; done
  elif /usr/sbin/blkdiscard -f "/dev/$1" 2>/dev/null && is_zeroed "$1"; then
    progress "discarded /dev/$1"
  else # A disk may reject a discard, or accept it and still return the old data.
    progress "overwriting /dev/$1"
    /usr/sbin/blkdiscard -f --zeroout --step 256M "/dev/$1" 2>/run/erase-$1.log ||
      fail "Could not erase /dev/$1: $(tail -n 1 /run/erase-$1.log)"
    is_zeroed "$1" || fail "Could not erase /dev/$1: it does not read back as zeros."
  fi
}

# erase all|metadata: erase all disks in parallel.
erase() {
  local name process processes= status=0
  for name in $(disks); do
    erase_disk "$name" "$1" &
    processes="$processes $!"
  done
  for process in $processes; do wait "$process" || status=1; done
  return $status
}

# -- Deploying ------------------------------------------------------------------------------------

write_disk() { copy of="$1" iflag=fullblock oflag=direct conv=fsync; }

# write_and_hash DISK ALGORITHM: store the digest of the input in /run/digest.
write_and_hash() {
  { tee /proc/self/fd/3 | write_disk "$1"; } 3>&1 | "/usr/sbin/$2sum" >/run/digest
}

# The partition is at the end of the disk, so that growpart can extend the root partition up to it.
add_config_drive() {
  local disk=$1 bytes=$2 table=$3 sector end size start
  download_config_drive "$bytes"
  sector=$(blockdev --getss "$disk") end=$(blockdev --getsize64 "$disk")
  if [ "$table" = dos ] && [ $((end / sector)) -gt $MBR_SECTORS_MAX ]; then
    end=$((MBR_SECTORS_MAX * sector))
  fi
  size=$(((bytes + MIB - 1) / MIB * MIB))
  start=$(((end / MIB - 1) * MIB - size)) # The last MiB has the backup GPT.
  echo "start=$((start / sector)), size=$((size / sector)), type=linux" |
    /usr/sbin/sfdisk -q --append --no-reread --no-tell-kernel "$disk" ||
    fail "Could not add a partition for the config drive to $disk."
  copy if=/run/configdrive of="$disk" oflag=seek_bytes seek=$start conv=fsync
  read_back "$disk" $start "$bytes" | /usr/sbin/cmp -s - /run/configdrive ||
    fail "The config drive on $disk differs from the data that was written."
}

# Firmware finds only the fallback loader by itself. Other loaders need a boot entry.
add_uefi_entry() {
  local disk=$1 partition loader number entry
  for partition in $(partitions "${disk#/dev/}"); do
    mount -t vfat -o ro "$partition" /mnt 2>/dev/null || continue
    loader=$(cd /mnt && for name in bootx64 shimx64 grubx64 systemd-bootx64; do
      find . -maxdepth 3 -ipath "./efi/*/$name.efi"; done | sed -n '1{s/^\.//;s|/|\\|g;p}')
    umount /mnt
    [ -n "$loader" ] || continue
    number=$(attribute "/sys/class/block/${partition#/dev/}/partition")
    modprobe efivarfs
    mount -t efivarfs efivarfs /sys/firmware/efi/efivars
    for entry in $(/usr/sbin/efibootmgr | sed -n 's/^Boot\([0-9A-F]*\). ringstack.*/\1/p'); do
      /usr/sbin/efibootmgr -q -B -b "$entry"
    done
    /usr/sbin/efibootmgr -q -c -L ringstack -d "$disk" -p "$number" -l "$loader" ||
      fail "Could not create a UEFI boot entry for $disk."
    return
  done
  fail "The machine boots in UEFI mode, but the image has no EFI boot loader."
}

# Images for virtual machines often lack the driver of a real disk controller, and would hang.
check_disk_driver() {
  local name=$1 module partition lists
  module=$(readlink "/sys/bus/pci/devices/$(pci_address "$name")/driver/module") || return 0
  module=${module##*/}
  for partition in $(partitions "$name"); do
    mount -t ext4 -o ro,noload "$partition" /mnt 2>/dev/null ||
      mount -t xfs -o ro,norecovery "$partition" /mnt 2>/dev/null || continue
    lists=$(ls /mnt/lib/modules/*/modules.dep /mnt/lib/modules/*/modules.builtin 2>/dev/null) || :
    [ -z "$lists" ] || grep -q "/${module//_/[-_]}\.ko" $lists ||
      fail "The image's kernel has no $module driver, so it cannot boot from /dev/$name." \
        "Use an image for physical machines, such as Debian's generic instead of genericcloud."
    umount /mnt
  done
}

# deploy DISK IMAGE_BYTES CONFIG_DRIVE_BYTES ALGORITHM DIGEST|-
deploy() {
  local disk=$1 bytes=$2 config_drive_bytes=$3 algorithm=$4 expected=$5 actual table
  progress "writing $bytes bytes to $disk"
  zero_ends "$disk"
  if [ "$expected" = - ]; then
    download image write_and_hash "$disk" "$algorithm"
    read -r expected _ </run/digest
  else
    download image write_disk "$disk"
  fi
  progress "verifying $disk"
  actual=$(read_back "$disk" 0 "$bytes" | "/usr/sbin/${algorithm}sum")
  [ "${actual%% *}" = "$expected" ] ||
    fail "The $algorithm checksum of the image on $disk is ${actual%% *}, expected $expected."
  table=$(/usr/sbin/sfdisk -d "$disk" 2>/dev/null | sed -n 's/^label: //p') ||
    fail "The image has no partition table. Only whole-disk images can be deployed."
  [ "$table" != gpt ] || /usr/sbin/sfdisk -q --relocate gpt-bak-std "$disk" 2>/run/sfdisk.log ||
    fail "Could not move the backup GPT to the end of $disk: $(tail -n 1 /run/sfdisk.log)"
  [ "$config_drive_bytes" = 0 ] || add_config_drive "$disk" "$config_drive_bytes" "$table"
  blockdev --rereadpt "$disk"
  check_disk_driver "${disk#/dev/}"
  if [ "$(boot_mode)" = uefi ]; then
    add_uefi_entry "$disk"
  elif /usr/sbin/cmp -s -n 440 "$disk" /dev/zero; then
    fail "The machine boots in BIOS mode, but the image has no boot code in its first sector."
  fi
  copy if=/dev/null of="$disk" conv=fsync,notrunc
}

# -- Diskless boot --------------------------------------------------------------------------------

mount_root() {
  local device type
  for device in $(partitions nbd0) /dev/nbd0; do
    for type in ext4 xfs btrfs; do
      mount -t $type "$device" /new 2>/dev/null || continue
      if [ -e /new/sbin/init ] || [ -L /new/sbin/init ]; then return; fi
      umount /new
    done
  done
  fail "The volume has no ext4, XFS or Btrfs file system with /sbin/init."
}

# diskless HOST PORT EXPORT USER CONFIG_DRIVE_BYTES: mount the volume's root file system on /new.
diskless() {
  local modules=/lib/modules/$(uname -r)
  (cd / && zcat diskless.cpio.gz | cpio -idu 2>/dev/null && rm diskless.cpio.gz)
  download key copy of=/run/key.psk
  # nbd-client does not support pre-shared keys. At shutdown, systemd spares a name with an "@".
  (exec -a @nbdkit /usr/sbin/nbdkit -U /run/root.sock -P /run/nbdkit.pid \
    --filter=retry nbd hostname="$1" port="$2" export="$3" \
    tls=require tls-username="$4" tls-psk=/run/key.psk \
    retries=$((RECONNECT_S / 2)) retry-delay=2 retry-exponential=false)
  modprobe nbd
  until timeout 60 /usr/sbin/nbd-client -u /run/root.sock /dev/nbd0 -b 512 -t $((2 * RECONNECT_S))
  do
    progress "could not connect to the volume; retrying"
    sleep 3
  done
  echo -1000 >"/proc/$(cat /run/nbdkit.pid)/oom_score_adj"
  blockdev --rereadpt /dev/nbd0
  mount_root
  if [ ! -e "/new$modules/modules.dep" ]; then
    mkdir -p "/new$modules"
    mount -o bind "$modules" "/new$modules"
  fi
  if [ "$5" != 0 ]; then
    download_config_drive "$5"
    modprobe loop
    losetup -r /dev/loop0 /run/configdrive
  fi
  # The ramdisk's DHCP client renews the lease. systemd-networkd must not remove the address.
  mkdir -p /new/run
  mount -t tmpfs -o mode=755 run /new/run
  mkdir -p /new/run/systemd/network
  { printf '[Match]\nName=%s\n[Network]\nKeepConfiguration=yes\n' "$interface"
    # The interface gets no IPv6 link-local address, and networkd would wait two minutes for one.
    printf 'LinkLocalAddressing=no\nIPv6AcceptRA=no\n'
    sed 's/^nameserver /DNS=/; s/^search /Domains=/' /etc/resolv.conf
  } >/new/run/systemd/network/00-diskless.network
}

case $1 in
  deploy | erase | diskless) "$@" ;;
  *) fail "The ramdisk does not support the task $1. Run: ringstack baremetal ramdisk" ;;
esac

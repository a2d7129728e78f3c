# Hardware discovery for the deploy ramdisk, which has no udev. The agent and its tasks source this.

modprobe() { /usr/sbin/modprobe "$@"; } # Busybox's applet ignores soft dependencies.

# Load modules by modalias until no new device appears. A controller's driver reveals its disks.
load_drivers() {
  local previous= current
  modprobe scsi_mod scan=sync
  while current=$(cat /sys/bus/*/devices/*/modalias 2>/dev/null | sort -u; ls /sys/block)
    [ "$current" != "$previous" ]
  do
    previous=$current
    # Most devices have no driver in the ramdisk.
    modprobe -qa $(echo "$current" | grep -E '^(pci|virtio|scsi|auxiliary|vmbus):') 2>/dev/null
    sleep 1
  done
}

# attribute FILE...: print the first line of the first readable file, without tabs.
attribute() {
  local path value=
  for path; do
    { read -r value <"$path"; } 2>/dev/null || :
    [ -z "$value" ] || break
  done
  printf %s "${value//	/ }"
}

record() { local IFS='	'; printf '%s\n' "$*"; }

interface_with_address() {
  local path
  for path in /sys/class/net/*; do
    [ "$(attribute "$path/address")" = "$1" ] && echo "${path##*/}" && return
  done
  return 1
}

boot_mode() { if [ -d /sys/firmware/efi ]; then echo uefi; else echo bios; fi; }
disk_bytes() { echo $(($(attribute "/sys/block/$1/size") * 512)); }

# Print the names of all disks. USB storage, which includes virtual media, has no driver here.
disks() {
  local path
  for path in /sys/block/*; do
    [ -e "$path/device" ] && [ "$(attribute "$path/hidden")" != 1 ] || continue
    [ "$(attribute "$path/size")" = 0 ] || echo "${path##*/}"
  done
}

pci_address() {
  readlink -f "/sys/block/$1" | grep -oE '[0-9a-f]{4,}:[0-9a-f]{2}:[0-9a-f]{2}\.[0-7]' | tail -n 1
}

disk_record() {
  local path=/sys/block/$1 device serial wwn hctl= suffix pci=$(pci_address "$1")
  device=$(readlink -f "$path/device")
  serial=$(attribute "$path/serial" "$device/serial")
  [ -e "$device/vpd_pg80" ] && serial=$(tail -c +5 "$device/vpd_pg80" | tr -cd ' -~')
  [ -e "$device/scsi_device" ] && hctl=${device##*/}
  wwn=$(attribute "$path/wwid" "$device/wwid")
  case $wwn in naa.*) wwn=0x${wwn#naa.} ;; eui.*) ;; *) wwn= ;; esac
  case $device in # The names that udev creates in /dev/disk/by-path.
    */ata[0-9]*) suffix=-ata-$(attribute "${device%%/host*}"/ata_port/*/port_no) ;;
    */nvme/*) suffix=-nvme-$(attribute "$path/nsid") ;;
    */end_device-* | */rport-*) pci= ;;
    *) suffix=${hctl:+-scsi-0:${hctl#*:}} ;;
  esac
  record disk "/dev/$1" "$(disk_bytes "$1")" "$(attribute "$path/queue/rotational")" \
    "$(attribute "$device/model")" "$(attribute "$device/vendor")" "$serial" "$wwn" "$hctl" \
    "${pci:+/dev/disk/by-path/pci-$pci$suffix}"
}

interface_record() {
  local path=/sys/class/net/$1 driver
  driver=$(readlink "$path/device/driver")
  ip link set "$1" up # The kernel reports the carrier only for an interface that is up.
  record interface "$1" "$(attribute "$path/address")" \
    "$(ip -4 -o addr show dev "$1" | awk '{sub("/.*", "", $4); print $4; exit}')" \
    "$(attribute "$path/carrier")" "$(attribute "$path/speed")" \
    "$(attribute "$path/device/vendor")" "$(attribute "$path/device/device")" "${driver##*/}"
}

cpu_field() { sed -n "/^$1[[:space:]]*:/{s/^[^:]*: *//p;q}" /proc/cpuinfo; }

hardware_report() {
  local dmi=/sys/class/dmi/id name path usable_kb installed_mb
  usable_kb=$(awk '/^MemTotal/ {print $2}' /proc/meminfo)
  installed_mb=$(/usr/sbin/dmidecode -t 17 | awk '$1 == "Size:" {
    total += $2 * ($3 ~ /^T/ ? 1048576 : $3 ~ /^G/ ? 1024 : $3 ~ /^M/) } END {if (total) print total}')
  record cpu "$(grep -c ^processor /proc/cpuinfo)" "$(uname -m)" "$(cpu_field 'cpu MHz')" \
    "$(cpu_field 'model name')" "$(cpu_field flags)"
  record memory $((usable_kb * 1024)) "${installed_mb:-$((usable_kb / 1024))}"
  record system "$(attribute $dmi/sys_vendor)" "$(attribute $dmi/product_name)" \
    "$(attribute $dmi/product_serial)" "$(attribute $dmi/product_uuid)"
  record firmware "$(attribute $dmi/bios_vendor)" "$(attribute $dmi/bios_version)" \
    "$(attribute $dmi/bios_date)"
  record boot "$(boot_mode)" "$mac"
  for name in $(disks); do disk_record "$name"; done
  for path in /sys/class/net/*; do
    if [ -e "$path/device" ]; then interface_record "${path##*/}"; fi
  done
}

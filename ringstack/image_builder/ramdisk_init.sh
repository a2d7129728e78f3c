#!/bin/sh
# The agent of the deploy ramdisk. It reports the hardware, runs one task and reports the result.
# It listens on no port. ringstack/services/baremetal/ramdisk_protocol.py defines the messages.
export PATH=/bin:/sbin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
. /etc/ramdisk_hardware.sh
HEARTBEAT_S=15
STALLED_S=120

log() { for screen in /dev/console /dev/tty0; do echo "ramdisk $(now)s: $*" >$screen; done; }
now() { read -r seconds _ </proc/uptime; echo "${seconds%.*}"; }
idle() { log "$*"; while :; do sleep 3600; done; }

# post NAME BODY_FILE: write the response to /run/response. Return 1 to retry, 2 for a 4xx status.
post() {
  timeout 60 wget -q -O /run/response --post-file "$2" "$url/$1" 2>/run/post.log && return
  log "POST $1 failed: $(cat /run/post.log)"
  grep -q 'HTTP/1\.. 4' /run/post.log && return 2
  return 1
}

post_until_accepted() {
  until post "$@"; do
    [ $? = 2 ] && idle "the boot server rejected the request; stopping"
    sleep 3
  done
}

# A hung task sends no heartbeats, so it fails at the server's deadline.
send_heartbeats() {
  local process=$1 previous= current active_at=$(now)
  while sleep $HEARTBEAT_S; do
    current=$(cat /proc/diskstats)
    if [ "$current" != "$previous" ]; then
      previous=$current active_at=$(now)
      post heartbeat /run/progress
      [ $? = 2 ] && kill -9 "-$process"
    elif [ $(($(now) - active_at)) -ge $STALLED_S ]; then
      active_at=$(now)
      pidof wget >/dev/null && log "the download stalled; restarting it" && kill $(pidof wget)
    fi
  done
}

run_task() {
  local process heartbeats status
  log "task: $1"
  echo started >/run/progress
  setsid sh /etc/ramdisk_tasks.sh "$@" >/dev/console 2>/run/task.log &
  process=$!
  send_heartbeats $process &
  heartbeats=$!
  wait $process
  status=$?
  kill $heartbeats
  if [ $status = 0 ]; then
    echo "$1 ok"
  else
    echo "$1 error $(tail -n 4 /run/task.log | tr '\n' ' ')"
  fi >/run/result
  log "result: $(cat /run/result)"
  # The result of a diskless boot is informational, so an API outage must not delay the boot.
  if [ "$1 $status" = "diskless 0" ]; then post result /run/result; start_system; fi
  post_until_accepted result /run/result
}

# switch_root would delete the key and the libraries that nbdkit needs to reconnect.
start_system() {
  for name in dev proc sys; do mkdir -p /new/$name && mount -o bind /$name /new/$name; done
  cd /new && mount --move . / && exec chroot . /sbin/init
}

for word in $(cat /proc/cmdline); do
  case $word in
    ringstack.url=*) export url="${word#*=}" ;;
    ringstack.mac=*) mac=${word#*=} ;;
  esac
done
ip link set lo up
load_drivers
until interface=$(interface_with_address "$mac"); do
  log "no network interface has the address $mac; its driver or firmware may be missing"
  sleep 5
  load_drivers
done
export interface
ip link set "$interface" up
log "requesting an address for $interface"
udhcpc -i "$interface" -t 10 -T 1 -A 1 -O staticroutes -O mtu -s /etc/dhcp.sh >/dev/null 2>&1
while :; do
  hardware_report >/run/report
  post_until_accepted task /run/report
  set -- $(cat /run/response)
  [ "${1:-wait}" = wait ] || break
  sleep 5
done
run_task "$@"
idle "finished"

#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Boots Debian hosts with systemd as PID 1, as 10.0.0.N on a private bridge with no route to the outside.
#
#   hosts.sh image      build the root file system $IMAGE, unless it exists; PACKAGES=A,B adds packages
#   hosts.sh lan        hold the bridge until standard input ends; every host dies with this process
#   hosts.sh boot N...  boot hosts and wait for them; `systemctl reboot` works, and disks are overlays in $HOSTS
#   hosts.sh on N CMD   run a shell command on a host as root;  op N CMD: as the user op, who can ssh and sudo everywhere
#   hosts.sh pid N      print the PID of a host's systemd
#   hosts.sh cut N      cut the power
#
# BINDS="SOURCE:TARGET ..." are read-only bind mounts. /mnt/backups is one tmpfs that all hosts share. Each host has its own
# PID, mount, network, IPC, UTS and cgroup namespaces and /dev, and /sys and /proc/sys are read-only. That keeps tests from
# changing this machine, but is no security boundary. It needs root, cgroup2 and overlayfs.
set -euo pipefail
: "${IMAGE:?the root file system}"
self=$(realpath "$0") verb=$1
shift

build_image() {
  local packages=systemd,systemd-sysv,dbus,keepalived,curl,sudo,iproute2,procps,openssh-server,openssh-client
  packages+=,libsqlite3-0,libreadline8,libnuma1,libgomp1 # for the Python of vLLM
  packages+=,libatomic1 # for Node.js
  packages+=${PACKAGES:+,$PACKAGES}
  rm -rf "$IMAGE.new"
  unshare --mount --pid --fork --mount-proc mmdebstrap --quiet --variant=apt --include="$packages" \
    --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='path-exclude=/usr/share/man/*' \
    "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" "$IMAGE.new" http://deb.debian.org/debian </dev/null
  chroot "$IMAGE.new" sh -e <<'SETUP'
useradd --create-home --shell /bin/bash op
echo 'op ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/op
su op -c 'ssh-keygen -qN "" -t ed25519 -f ~/.ssh/id_ed25519'
cd /home/op/.ssh
cp -p id_ed25519.pub authorized_keys
printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' >config
truncate -s 0 /etc/machine-id /etc/resolv.conf /etc/apt/sources.list
rm -f /var/lib/dbus/machine-id
systemctl -q enable systemd-networkd systemd-networkd-wait-online
systemctl -q mask console-getty.service getty.target timers.target systemd-sysctl.service systemd-binfmt.service systemd-pstore.service
SETUP
  mv "$IMAGE.new" "$IMAGE"
}

if [ "$verb" = image ]; then
  mkdir -p "$(dirname "$IMAGE")"
  exec 9>"$IMAGE.lock"
  flock 9
  [ -d "$IMAGE" ] || build_image
  exit
fi

: "${HOSTS:?the directory for the disks}"
cgroup=$(findmnt -nt cgroup2 -o TARGET | sed -n 1p)/hastate-hosts-$(cksum <<<"$HOSTS" | cut -d' ' -f1)
init_of() { grep -m1 . "$cgroup/$1/init.scope/cgroup.procs"; }
remove_cgroup() { [ ! -d "$1" ] || find "$1" -depth -type d -delete 2>/dev/null; }

# start_host N runs in the new namespaces of a host, and becomes its PID 1.
start_host() {
  local n=$1 disk=$HOSTS/$1 lan node bind
  lan=/proc/$(<"$HOSTS/lan")/ns/net
  ip link add eth0 address "02:00:00:00:00:$(printf %02x "$n")" type veth peer name "h$n" netns "$lan"
  nsenter --net="$lan" ip link set "h$n" master br0 up
  mount -t overlay -o "lowerdir=$IMAGE,upperdir=$disk/upper,workdir=$disk/work" disk "$disk/root"
  cd "$disk/root"
  echo "host$n" >etc/hostname
  echo "127.0.0.1 localhost host$n" >etc/hosts
  printf '[Match]\nName=eth0\n[Network]\nAddress=10.0.0.%s/24\nLinkLocalAddressing=no\nIPv6AcceptRA=no\n' "$n" >etc/systemd/network/eth0.network
  mount -t proc proc proc
  mount --bind proc/sys proc/sys
  mount --bind proc/sys/net proc/sys/net
  mount -o remount,bind,ro proc/sys
  mount -t sysfs -o ro sys sys
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  mount -t tmpfs -o mode=755 run run
  mount -t tmpfs -o mode=755 dev dev
  for node in null:3 zero:5 full:7 random:8 urandom:9; do mknod -m 666 "dev/${node%:*}" c 1 "${node#*:}"; done
  mknod -m 666 dev/tty c 5 0
  mkdir -p dev/pts dev/shm mnt/backups
  mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 pts dev/pts
  ln -s pts/ptmx dev/ptmx
  mount --bind "$HOSTS/share" mnt/backups
  for bind in ${BINDS:-}; do
    if [ -d "${bind%%:*}" ]; then mkdir -p ".${bind#*:}"; else install -D /dev/null ".${bind#*:}"; fi
    mount --bind -o ro "${bind%%:*}" ".${bind#*:}"
  done
  cat /proc/sys/kernel/random/uuid >run/boot_id
  mount --bind run/boot_id proc/sys/kernel/random/boot_id
  pivot_root . .
  umount -l .
  cd /
  mount --make-rshared /
  exec setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-audit_read env -i container=hosts /lib/systemd/systemd
}

case $verb in
lan) exec unshare --mount --net "$self" _lan ;;
_lan)
  mkdir -p "$HOSTS/share" "$cgroup/power"
  trap 'echo 1 >"$cgroup/cgroup.kill"; for _ in {1..100}; do remove_cgroup "$cgroup" && break; sleep 0.1; done' EXIT
  ip link add br0 up type bridge mcast_snooping 0
  mount -t tmpfs -o mode=755 share "$HOSTS/share"
  echo $$ >"$HOSTS/lan"
  echo ready
  cat >/dev/null
  ;;
boot)
  for n; do
    mkdir -p "$HOSTS/$n"/{upper,work,root}
    setsid nsenter -t "$(<"$HOSTS/lan")" -m -n "$self" _power "$n" </dev/null &>>"$HOSTS/$n/console" &
  done
  for n; do
    for _ in {1..300}; do
      [[ ! $("$self" on "$n" systemctl is-system-running 2>/dev/null) =~ running|degraded ]] || continue 2
      sleep 0.2
    done
    echo "host $n did not boot: $(<"$HOSTS/$n/console")" >&2
    exit 1
  done
  ;;
_power)
  echo $$ >"$cgroup/power/cgroup.procs"
  for ((status = 129; status == 129; )); do # a reboot ends PID 1 with SIGHUP
    ip link delete "h$1" 2>/dev/null || true
    until remove_cgroup "$cgroup/$1"; do sleep 0.1; done
    mkdir "$cgroup/$1"
    unshare --mount --pid --uts --ipc --net --fork "$self" _cgroup "$1" && status=0 || status=$?
  done
  ;;
_cgroup)
  echo 0 >"$cgroup/$1/cgroup.procs"
  exec unshare --cgroup "$self" _init "$1"
  ;;
_init)
  [ $$ = 1 ] || { echo "_init must run in its own namespaces" >&2; exit 1; }
  start_host "$1"
  ;;
on | op)
  pid=$(init_of "$1") user=()
  [ "$verb" = on ] || user=(runuser -u op -- env -C /home/op)
  mkdir -p "$cgroup/$1/shell"
  echo $$ >"$cgroup/$1/shell/cgroup.procs"
  exec nsenter -t "$pid" -m -u -i -n -p -C env -i PATH=/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8 SYSTEMD_PAGER= "${user[@]}" bash -ec "${*:2}"
  ;;
pid) init_of "$1" ;;
cut)
  nsenter -t "$(<"$HOSTS/lan")" -n ip link set "h$1" down # so that its peers get no TCP reset
  kill -KILL "$(init_of "$1")"
  ;;
*)
  echo "unknown command $verb" >&2
  exit 2
  ;;
esac

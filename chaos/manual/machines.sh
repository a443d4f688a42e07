# Provisions machines that each run their own systemd. Source this file.
# The machines are namespaces, so their processes, network and mounts end with the calling script.
# shellcheck shell=bash source=/dev/null
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck disable=SC2034 # for the calling script
programs=$("$repo/chaos/cargo.sh" --programs)
. "$repo/chaos/verdict.sh"

address() { printf '10.0.0.%s' "$1"; }

# on NUMBER COMMAND…: runs the command on that machine.
on() { nsenter --target "$(cat "$work/m$1/pid")" --all --root --wd -- env -u TMPDIR PATH=/usr/sbin:/usr/bin "${@:2}"; }

build_root() (
  . "$repo/chaos/rootfs/debian.sh"
  packages=systemd,postgresql-17,postgresql-client-17,slapd,procps,grep,bash,coreutils,dash,util-linux,libc-bin,sed,libpam-modules
  packages+=,haproxy,curl,openssh-server,tar
  debian_root units trixie "$packages" "$(cache_dir)/units-$(recipe <(printf '%s\n' "$packages"))"
)

clean_up() {
  local status=$?
  # The last processes take a moment to exit.
  for _ in $(seq 50); do
    find "$group" -depth -type d -exec rmdir {} \; 2>/dev/null || true
    [ -d "$group" ] || break
    sleep 0.1
  done
  if [ "$status" = 0 ]; then rm -rf --one-file-system "$work"; else echo "the machines' files and journals are in $work" >&2; fi
}

# isolate PROGRAMS [ARGUMENT…]: runs the calling script again in new namespaces, and returns only there.
# Sets $root (to $machine_image, if the caller has one), $work and $group. The network has no route to the outside.
isolate() {
  local program cgroups
  if [ -n "${REGENT_MACHINES:-}" ]; then
    ip link set lo up
    ip link add wire address 02:00:00:00:00:fe type bridge
    ip link set wire up
    ip address add "$(address 254)/24" dev wire
    mkdir -m 1777 "$work/store"
    return
  fi
  [ "$(id -u)" = 0 ] || failed 'starting systemd needs root'
  for program in regent regentctl; do
    [ -x "$1/$program" ] || failed "no $program in $1: build it, or name another directory with --programs"
  done
  for program in ip curl; do command -v $program >/dev/null || "$repo/chaos/install.sh" iproute2 curl; done
  cgroups=$(findmnt -n -t cgroup2 -o TARGET | sed -n 1p) || failed 'systemd needs cgroup2, which is not mounted'
  root=${machine_image:-$(build_root)}
  work=$(mktemp -d "${TMPDIR:-/tmp}/regent-units.XXXXXX")
  group=$cgroups/$(basename "$work")
  export root work group REGENT_MACHINES=$work
  trap clean_up EXIT
  mkdir "$group"
  unshare --mount --pid --fork --kill-child --mount-proc --net --uts "$0" --programs "$@"
  exit
}

# boot NUMBER [HOSTNAME]: starts systemd on an overlay of $root. The disk survives a reboot.
boot() {
  local machine=$1 home=$work/m$1 unit
  mkdir -p "$home"/disk/{var/log/journal,etc/systemd/system} "$home/work" "$home/root" "$group/m$machine"
  mountpoint -q "$home/root" || mount -t overlay -o "lowerdir=$root,upperdir=$home/disk,workdir=$home/work" overlay "$home/root"
  # All machines share one backup directory.
  mkdir -p "$home/root/var/backups/regent"
  mountpoint -q "$home/root/var/backups/regent" || mount --bind "$work/store" "$home/root/var/backups/regent"
  # A test that fills the data volume sets its size.
  if [ -n "${DATA_VOLUME:-}" ] && ! mountpoint -q "$home/root/var/lib/regent/db"; then
    mount --mkdir -t tmpfs -o "size=$DATA_VOLUME,mode=755" data "$home/root/var/lib/regent/db"
  fi
  # Without a machine ID this would be a first boot, which enables every installed unit.
  [ -s "$home/root/etc/machine-id" ] || head -c 16 /dev/urandom | od -An -tx1 | tr -d ' \n' >"$home/root/etc/machine-id"
  if ! grep -Eq '^(postgres|mysql):' "$home/root/etc/passwd"; then
    echo 'postgres:x:105:105::/var/lib/postgresql:/bin/sh' >>"$home/root/etc/passwd"
    echo 'postgres:x:105:' >>"$home/root/etc/group"
  fi
  echo "${2:-m$machine}" >"$home/root/etc/hostname"
  # These units would change the kernel, which the host shares.
  for unit in sysctl modules-load binfmt; do ln -sf /dev/null "$home/root/etc/systemd/system/systemd-$unit.service"; done
  cat >"$home/boot" <<'BOOT'
echo $$ >"$2/cgroup.procs"
exec unshare --mount --pid --fork --kill-child --net --uts --ipc --cgroup sh -ec '
  cd "$1"
  mount --make-rprivate /
  mount --rbind . . && cd "$1"
  mount -t proc proc proc; mount -t sysfs -o ro sysfs sys; mount -t cgroup2 cgroup2 sys/fs/cgroup
  mount -t tmpfs -o mode=755 tmpfs dev; mount -t tmpfs -o mode=755 tmpfs run; mount -t tmpfs tmpfs tmp
  for device in null:3 zero:5 full:7 random:8 urandom:9; do mknod -m 666 dev/${device%:*} c 1 ${device#*:}; done
  ln -s /proc/self/fd dev/fd; mkdir dev/shm dev/pts; mount -t tmpfs tmpfs dev/shm
  mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts; ln -s pts/ptmx dev/ptmx; mknod -m 666 dev/tty c 5 0
  cat proc/sys/kernel/random/uuid >run/boot_id; mount --bind run/boot_id proc/sys/kernel/random/boot_id
  mkdir run/old; pivot_root . run/old; cd /; umount -l run/old
  exec env -i container=regent PATH=/usr/sbin:/usr/bin /usr/lib/systemd/systemd --unit=multi-user.target
' boot "$1"
BOOT
  sh "$home/boot" "$home/root" "$group/m$machine" >"$home/console" 2>&1 </dev/null &
  local outer=$! pid
  for _ in $(seq 100); do
    pid=$(pgrep -P "$outer" | sed -n 1p) || true
    [ -z "$pid" ] || [ "$(cat "/proc/$pid/comm" 2>/dev/null)" != systemd ] || break
    sleep 0.1
  done
  echo "$pid" >"$home/pid"
  # A fixed MAC address keeps the other machines' ARP entries valid across a reboot.
  ip link add "v$machine" type veth peer name eth0 address "02:00:00:00:00:0$machine" netns "$pid"
  ip link set "v$machine" master wire up
  [ ! -e "$home/isolated" ] || bridge link set dev "v$machine" isolated "$(cat "$home/isolated")"
  nsenter --target "$pid" --net sh -c "ip link set lo up; ip address add $(address "$machine")/24 dev eth0; ip link set eth0 up"
  wait_for 60 "systemd on m$machine" "$home/console" on "$machine" systemctl is-active --quiet sysinit.target
}

# boot_hosts NAME…: boots machines 1, 2, 3… with these host names, which all of them resolve.
boot_hosts() {
  local machine other
  mkdir "$work/hosts"
  for machine in $(seq $#); do
    boot "$machine" "${!machine}"
    ln -s "../m$machine" "$work/hosts/${!machine}"
    for other in $(seq $#); do echo "$(address "$other") ${!other}"; done >>"$work/m$machine/root/etc/hosts"
  done
}

# install_s3: puts SeaweedFS on the PATH. Call it before `isolate`.
install_s3() {
  local prefix=${REGENT_CACHE:-$HOME/.cache/regent}/seaweedfs
  PATH+=:$prefix/bin
  command -v weed >/dev/null || micromamba create -y -q -p "$prefix" -c conda-forge --override-channels seaweedfs >&2
}

create_bucket() { timeout 10 weed shell -master="$(address 254):9333" <<<'s3.bucket.create -name backups' | grep 'created bucket'; }

# start_s3: serves the bucket `backups` to the machines.
start_s3() {
  mkdir "$work/s3"
  echo '{"identities":[{"name":"regent","credentials":[{"accessKey":"regent","secretKey":"only-for-tests"}],"actions":["Admin"]}]}' \
    >"$work/s3/keys.json"
  # Its parts talk through sockets with fixed names in /tmp, which parallel scenarios must not share.
  unshare --mount sh -c "mount --bind '$work/s3' /tmp && exec weed server -s3 -dir=/tmp -ip=$(address 254) -s3.config=/tmp/keys.json \
    -master.volumeSizeLimitMB=256 -volume.max=20 -master.telemetry=false" >"$work/s3/log" 2>&1 &
  wait_for 120 'the S3 bucket' "$work/s3/log" create_bucket
}

# A writer that never stops, and controllers that are killed all the while; read by scripts of life.sh (not a program of its own).
# shellcheck shell=bash disable=SC2154

# begin_writes NAMESPACE: through the Service of its database `shop`, 50 rows a second into a table `written` that exists.
begin_writes() {
  space=$1 heard=$state/log/$name.acknowledged goes_on=$state/log/$name.writes
  : >"$heard"
  touch "$goes_on"
  writes 2>"$state/log/$name.writer" &
  helpers=($!)
  kills >/dev/null 2>&1 &
  helpers+=($!)
  within 60 'the first row' test -s "$heard"
  counted=0
}

# Each connection begins with numbers of its own, and with the password that the Secret has then.
writes() {
  local first=0 number root address told client
  root=$("$top/chaos/rootfs/build.sh" "$engine")
  address=$(kubectl -n "$space" get service shop-primary -o jsonpath='{.spec.clusterIP}')
  while [ -e "$goes_on" ]; do
    mapfile -t told < <(kubectl -n "$space" get secret shop-app -o json | jq -r '.data | .user, .password | @base64d')
    case $engine in
      postgres) client=(env PGPASSWORD="${told[1]:-}" PGCONNECT_TIMEOUT=2 psql -h "$address" -U "${told[0]:-}" -v ON_ERROR_STOP=1 -qtA app) ;;
      mysql) client=(env MYSQL_PWD="${told[1]:-}" chroot "$root" mysql --connect-timeout=2 --skip-reconnect -h "$address" "-u${told[0]:-}" -nN app) ;;
      mariadb) client=(env MYSQL_PWD="${told[1]:-}" chroot "$root" mariadb --skip-ssl-verify-server-cert --connect-timeout=2 --skip-reconnect -h "$address" "-u${told[0]:-}" -nN app) ;;
    esac
    first=$((first + 100000))
    for ((number = first; number < first + 100000; number++)); do
      [ -e "$goes_on" ] || break
      echo "INSERT INTO written VALUES ($number); SELECT $number;" || break
      sleep 0.02
    done | "${client[@]}" | while read -r number; do echo "$number $EPOCHREALTIME"; done >>"$heard" || true
  done
}

# A successor waits 15 s for the lease: more often, and nobody would ever work.
kills() {
  while sleep $((20 + RANDOM % 25)) && [ -e "$goes_on" ]; do
    kubectl -n regent-system delete pod -l app.kubernetes.io/component=databases --force --grace-period=0 || true
  done
}

has_written_since() { [ "$(wc -l <"$heard")" -gt "$1" ]; }

# gap WORDS: waits for one more row, and tells the longest time without an acknowledgement since the last call.
gap() {
  within 180 'that writes go on' has_written_since "$(wc -l <"$heard")"
  local lines
  lines=$(wc -l <"$heard")
  took "$1: no write for $(awk -v from="$counted" -v to="$lines" \
    'NR > from && NR > 1 && NR <= to && $2 - last > most { most = $2 - last } { last = $2 } END { printf "%.2f s", most }' "$heard")"
  counted=$lines
}

# end_writes COMMAND…: each acknowledged row must be among those that the command prints.
end_writes() {
  rm "$goes_on"
  wait "${helpers[@]}"
  check_acknowledged "$heard" "$@"
  took "$(wc -l <"$heard") rows acknowledged, none lost"
}

# Called by timed_out. The writer may hang, so this compares a copy of its record instead of waiting for it.
check_after_timeout() {
  [ -e "${goes_on:-}" ] && [ -s "$heard" ] || return 0
  cp "$heard" "$heard.copy"
  check_acknowledged "$heard.copy" sql 'SELECT n FROM written'
}

# Every scenario with real servers. `make scenario NAME=site/loss ENGINE=mysql` runs one, and .ci/run draws some by its seed.
#
#   name     scenario or scenario/variant
#   engines  default: all three
#   needs    root, nodes, micromamba, ipv6; an unmet need is a skip, which fails
#   seconds  expected duration on two cores, with BUILD=dev and cached servers; a run prints the actual one
#            (without reruns, and the first build of Kubernetes, its CSI sidecars and the root file systems)
#   run      shell command, run in the checkout with $ENGINE and $SEED; its exit status is the verdict (chaos/verdict.sh)

# CI must end within 60 minutes. The other 31 are for the build, lints, unit tests, engine tests and Kubernetes API tests.
budget_seconds: 1740
always: [faults, mixed]

# CI prefers these scenarios if a changed path contains the key. A row also covers the files that its command names.
paths:
  agent/access/: [journal, privileges/replies]
  agent/api/: [monitoring, serving, privileges/replies]
  agent/archive/: [restore/values, archive, damaged-repository, backups, data/released, data/incremental]
  agent/certs/: [key-rotation, setup/join]
  agent/connlimit/: [connection-flood]
  agent/consensus/: [members, peers, key-rotation, upgrade/previous]
  agent/console/: [console, performance]
  agent/core/: [transient, switchover, members, site, planned-work, upgrade/previous]
  agent/ctl/: [operations, doctor, manual/operate, shutdown]
  agent/dataops/: [restore/values, restore, backups, data/physical]
  agent/engine/: [bad-days, data/physical, errant, privileges/database, capture]
  agent/journal/: [journal]
  agent/kube/: [kube-faults]
  agent/net/: [dns-outage, privileges/addresses]
  agent/node/: [data/isolation, privileges/files, kube-install]
  agent/proxy: [proxy, privileges/proxy]
  agent/router/: [apps, privileges/addresses]
  agent/runtime/: [transient, busy-machine, shutdown, serving, upgrade/previous]
  agent/setup/: [setup, drills, stock]
  agent/supervisor/: [power, transient, units, upgrade/previous]
  agent/sys/: [privileges/files]
  agent/systemd/: [units, packages/install]
  /migrate/: [adopt, move-in, data/migration]
  /ship: [transient/recorded]
  /operation: [operations, transient/recorded]
  /declared: [kube-platform/users, kube-platform/restored-accounts]
  /parameters: [operations, kube-parameters, privileges/token]
  /partial_restore: [data/partial]
  /changes: [data/changes]
  /contents: [data/contents]
  /bootstrap: [kube-platform/total-loss]
  fencing: [two-machines]
  /virtual_ip: [two-machines]
  /standby: [site, move-in]
  /upgrade: [upgrade-data]
  /warming: [warming]
  charts/regent: [kube-install, alerts]
  controller/src/cluster: [kube-faults, kube-keys]
  controller/src/database: [kube-install/database, kube-mixed, kube-witness, kube-days, kube-growth]
  controller/src/database/platform: [kube-platform]
  controller/src/inject: [kube-install, kube-restore]
  controller/src/rest: [kube-objects, kube-console]
  docs/backup/: [manual/backup, drills]
  docs/operate/: [manual/operate]
  docs/start/: [manual/install, setup/join]
  packaging/: [packages]

rows:
  # `make test`
  - name: smoke/failover
    seconds: 30
    run: regent-chaos demo --engine $ENGINE --rounds 1 --seed $SEED
  - name: smoke/restore
    needs: [root]
    seconds: 90
    run: regent-chaos restore --engine $ENGINE

  # Failover
  - name: faults/odd
    needs: [root]
    seconds: 180
    run: . chaos/rootfs/drawn.sh; REGENT_LIVE_HALF=0 chaos/test.sh --test live catalog::$ENGINE -- --nocapture
  - name: faults/even
    needs: [root]
    seconds: 180
    run: . chaos/rootfs/drawn.sh; REGENT_LIVE_HALF=1 chaos/test.sh --test live catalog::$ENGINE -- --nocapture
  - name: transient/stalls
    needs: [root]
    seconds: 330
    run: chaos/transient/run.sh $ENGINE test_transient.py -s -k rides_through
  - name: transient/long
    needs: [root]
    seconds: 360
    run: chaos/transient/run.sh $ENGINE test_transient.py -s -k 'not rides_through'
  - name: transient/permanent
    needs: [root]
    seconds: 300
    run: chaos/transient/run.sh $ENGINE test_permanent.py -s
  - name: transient/slow
    needs: [root]
    seconds: 330
    # CI runs shorter and milder degrees, because its agents are unoptimised and its machine is shared.
    run: >-
      [ "${BUILD:-}" != dev ] || export SLOW_SECONDS=30 SLOWNESS='round_trip:400 frozen:400 neighbours:10 flush:50';
      chaos/transient/run.sh $ENGINE test_slow.py -s
  - name: transient/hostile
    needs: [root]
    seconds: 300
    run: chaos/transient/run.sh $ENGINE test_hostile.py -s
  - name: transient/strict
    needs: [root]
    seconds: 120
    run: chaos/transient/run.sh $ENGINE test_strict.py -s
  - name: transient/health
    needs: [root]
    seconds: 450
    run: chaos/transient/run.sh $ENGINE test_health.py -s -k replica-
  - name: transient/health-cluster
    needs: [root]
    seconds: 450
    run: chaos/transient/run.sh $ENGINE test_health.py -s -k 'not replica-'
  - name: transient/repair
    needs: [root]
    engines: [mysql, mariadb]
    seconds: 350
    run: chaos/transient/run.sh $ENGINE test_repair.py -s -k 'not no_replica_can_apply'
  - name: transient/unapplied
    needs: [root]
    engines: [mysql, mariadb]
    seconds: 350
    run: test $ENGINE = mariadb || chaos/transient/run.sh $ENGINE test_stuck_clone.py -s; chaos/transient/run.sh $ENGINE test_repair.py -s -k no_replica_can_apply
  - name: transient/interrupted
    needs: [root]
    seconds: 600
    run: chaos/transient/run.sh $ENGINE test_interrupted.py -s -k 'not (cancelled or outlasts or history)'
  - name: transient/recorded
    needs: [root]
    seconds: 600
    run: chaos/transient/run.sh $ENGINE test_interrupted.py test_replaced.py test_ordinary.py -s -k 'cancelled or outlasts or history or not interrupted.py'
  - name: transient/older-agents
    needs: [root]
    engines: [postgres]
    seconds: 360
    run: chaos/transient/run.sh $ENGINE test_older_agents.py -s
  - name: mixed
    # Each of its 30 operations must end with a record and exit code that match its effect, and lose no acknowledged write.
    needs: [root]
    seconds: 90
    # CI runs a slice.
    run: '[ "${BUILD:-}" != dev ] || export STEPS=${STEPS:-3}; chaos/transient/run.sh $ENGINE test_mixed.py -s'
  - name: transient/unlogged
    needs: [root]
    engines: [postgres]
    seconds: 90
    run: chaos/transient/run.sh $ENGINE test_unlogged.py -s
  - name: transient/full
    needs: [root]
    seconds: 360
    run: chaos/transient/run.sh $ENGINE test_full_volume.py -s
  - name: busy-machine
    needs: [root, micromamba]
    seconds: 240
    # The full hour would exceed the budget.
    run: LOAD_SECONDS=${LOAD_SECONDS:-180} chaos/data/run.sh $ENGINE test_busy_machine.py -s
  - name: switchover
    seconds: 60
    run: chaos/test.sh --test live 'switchover::' -- --nocapture
  - name: apps
    needs: [root]
    seconds: 240
    run: chaos/test.sh --test live 'apps::' -- --nocapture
  - name: checker-control
    seconds: 60
    run: chaos/test.sh --test live 'checker::' -- --nocapture
  - name: power
    engines: [mysql, mariadb]
    needs: [root]
    seconds: 120
    run: regent-chaos suite --engine $ENGINE --power --seed $SEED
  - name: bad-days/full-pools
    # Both halves together also inject a backup lock, full connection pools, a wrong row and slow replicas.
    needs: [root]
    seconds: 240
    run: REGENT_LIVE_HALF=0 chaos/test.sh --test live 'operational_faults::' -- --nocapture
  - name: bad-days/wrong-rows
    needs: [root]
    seconds: 300
    run: REGENT_LIVE_HALF=1 chaos/test.sh --test live 'operational_faults::' -- --nocapture
  - name: foreign-engine
    engines: [mariadb]
    needs: [root]
    seconds: 420
    run: REGENT_LIVE_HALF=0 REGENT_LIVE_ENGINES="postgres $ENGINE" chaos/test.sh --test live 'operational_faults::' -- --nocapture
  - name: members
    # REGENT_LIVE_KEEP=1 keeps its files.
    seconds: 150
    run: chaos/test.sh --test live 'members::' -- --nocapture
  - name: demo
    seconds: 90
    run: chaos/test.sh --test live 'demo::' -- --nocapture
  - name: ipv6
    engines: [mysql]
    needs: [ipv6]
    seconds: 60
    run: regent-chaos demo --engine $ENGINE --ipv6 --rounds 1 --seed $SEED
  - name: monitoring
    seconds: 60
    run: chaos/test.sh --test live 'monitoring::' -- --nocapture
  - name: units
    engines: [postgres]
    needs: [root, micromamba]
    seconds: 150
    run: chaos/manual/run.sh test_units.py
  - name: setup/join
    needs: [root]
    seconds: 440
    run: chaos/manual/fresh.sh $ENGINE test_setup.py -k 'page or standby or refusals or interrupted'
  - name: setup/data
    needs: [root]
    seconds: 270
    run: chaos/manual/fresh.sh $ENGINE test_setup.py -k 'backups or witness or adoption'
  - name: setup/restore
    needs: [root]
    seconds: 360
    run: chaos/manual/fresh.sh $ENGINE test_setup.py -k restores
  - name: drills
    needs: [root, micromamba]
    seconds: 420
    run: WITH_S3=1 chaos/manual/fresh.sh $ENGINE test_drills.py -s
  - name: stock/applications
    # MediaWiki and WordPress.
    needs: [root]
    seconds: 200
    run: WITH_STOCK=1 chaos/manual/fresh.sh $ENGINE test_stock.py
  - name: stock/adoption
    # Servers with the files in chaos/manual/templates.
    needs: [root]
    seconds: 360
    run: chaos/manual/fresh.sh $ENGINE test_stock_adoption.py
  - name: operations
    # A stock pool writes through the proxy meanwhile.
    needs: [root, micromamba]
    seconds: 660
    run: WITH_S3=1 DATA_VOLUME=4g STOCK_POOL=$(chaos/apps/install.sh go)/go/client chaos/manual/fresh.sh $ENGINE test_operations.py -s
  - name: two-machines/faults
    needs: [root]
    # With FENCING_ROUNDS=1, as in CI. The default of 10 rounds takes 25 minutes.
    seconds: 210
    run: STOCK_POOL=$(chaos/apps/install.sh go)/go/client chaos/manual/fresh.sh $ENGINE test_two_machines.py -s -k test_fault
  - name: two-machines/operations
    needs: [root]
    seconds: 450
    run: STOCK_POOL=$(chaos/apps/install.sh go)/go/client chaos/manual/fresh.sh $ENGINE test_two_machines.py -s -k 'not test_fault'
  - name: packages/install
    needs: [root]
    seconds: 270
    run: chaos/manual/fresh.sh $ENGINE test_packages.py
  - name: packages/rpm
    engines: [postgres]
    needs: [root]
    seconds: 180
    run: chaos/manual/fresh.sh $ENGINE test_rpm.py
  - name: packages/lint
    engines: [postgres]
    needs: [root]
    seconds: 180
    run: . chaos/kube/debug-image.sh; use_debug_image .; packaging/check.sh
  - name: manual/install
    engines: [postgres]
    needs: [root, micromamba]
    seconds: 115
    run: chaos/manual/run.sh test_pages.py -k 'install or adopt'
  - name: manual/operate
    engines: [postgres]
    needs: [root, micromamba]
    seconds: 140
    run: chaos/manual/run.sh test_pages.py -k 'switchover or haproxy or session_proxy or parameters or add_replica'
  - name: manual/backup
    engines: [postgres]
    needs: [root, micromamba]
    seconds: 205
    run: chaos/manual/run.sh test_pages.py -k 'backups or pitr'
  - name: manual/upgrade
    engines: [postgres]
    needs: [root, micromamba]
    seconds: 285
    run: chaos/manual/run.sh test_pages.py -k 'major_upgrade'

  # Audit log, notifications, SLA report and web console
  - name: journal
    needs: [root, micromamba]
    seconds: 180
    run: chaos/data/run.sh $ENGINE ../console/test_journal.py
  - name: console
    # SCREENSHOTS=/directory saves each screen.
    needs: [root, micromamba]
    seconds: 300
    run: chaos/console/prepare.sh && chaos/data/run.sh $ENGINE ../console/test_browser.py
  - name: alerts
    needs: [root, micromamba]
    seconds: 90
    run: chaos/data/run.sh $ENGINE ../console/test_alerts.py
  - name: performance
    needs: [root, micromamba]
    seconds: 150
    run: chaos/console/prepare.sh && chaos/data/run.sh $ENGINE ../console/test_performance.py
  - name: disposal
    needs: [root, micromamba]
    seconds: 600
    run: chaos/archive-s3.sh chaos/data/run.sh $ENGINE ../console/test_disposal.py

  # Security
  - name: connection-flood
    # Requires a failover and a reclone beside 10,000 idle connections.
    needs: [root]
    seconds: 90
    run: chaos/test.sh --test live 'connection_flood::' -- --nocapture
  - name: key-rotation
    # One member is down meanwhile.
    needs: [root]
    seconds: 120
    run: chaos/test.sh --test live credentials::every_key -- --nocapture
  - name: peers/removed
    engines: [postgres]
    seconds: 60
    run: chaos/test.sh --test live credentials::a_removed_member -- --nocapture
  - name: peers/stranger
    seconds: 60
    run: chaos/test.sh --test live credentials::foreign_server -- --nocapture
  - name: peers/large-requests
    engines: [postgres]
    seconds: 60
    run: chaos/test.sh --test live credentials::large_requests -- --nocapture

  # Upgrades. The cost of upgrade/agents includes building the oldest supported release.
  - name: compat
    needs: [root, micromamba]
    seconds: 60
    run: chaos/data/run.sh $ENGINE test_compat.py
  - name: upgrade/agents
    seconds: 360
    run: regent-chaos upgrade --engine $ENGINE --profile classic --from dd0d4de
  - name: upgrade/previous
    seconds: 420
    run: regent-chaos upgrade --engine $ENGINE --profile classic --from 45f692c5
  - name: upgrade/0207943d
    seconds: 420
    run: regent-chaos upgrade --engine $ENGINE --profile classic --from 0207943d
  - name: upgrade/builds
    needs: [root, micromamba]
    seconds: 600
    run: chaos/data/run.sh $ENGINE test_builds.py && chaos/proxy/run.sh $ENGINE test_neighbours.py
  - name: upgrade/mysql-8.4
    engines: [mysql]
    needs: [root, micromamba]
    seconds: 240
    run: regent-chaos upgrade --engine $ENGINE --from-server 8.4
  - name: upgrade/mariadb-10.11
    engines: [mariadb]
    needs: [root]
    seconds: 150
    run: regent-chaos upgrade --engine $ENGINE --from-server 10.11
  - name: upgrade-data/stopped
    engines: [postgres]
    needs: [root]
    seconds: 120
    run: chaos/data/run.sh $ENGINE test_upgrade.py -k stopped
  - name: upgrade-data/running
    engines: [postgres]
    needs: [root]
    seconds: 180
    run: chaos/data/run.sh $ENGINE test_upgrade.py -k running

  # Backup and restore
  - name: archive
    # Checks Regent's reader against mysqlbinlog, mariadb-binlog and pg_waldump.
    needs: [root]
    seconds: 60
    run: chaos/test.sh --test live 'archive::' -- --nocapture
  - name: archive-s3
    needs: [root, micromamba]
    seconds: 90
    run: chaos/archive-s3.sh
  - name: restore/stopped
    needs: [root]
    seconds: 150
    run: regent-chaos restore --engine $ENGINE --undo
  - name: restore/running
    needs: [root]
    seconds: 150
    run: regent-chaos restore --engine $ENGINE --running --undo
  - name: restore/by-transaction
    needs: [root]
    seconds: 150
    run: regent-chaos restore --engine $ENGINE --by-transaction
  - name: restore/values
    # Restores to 22 points in time that SEED chooses.
    needs: [root]
    seconds: 300
    run: chaos/data/run.sh $ENGINE test_values.py -s
  - name: restore/unreplayable
    engines: [mysql, mariadb]
    needs: [root, micromamba]
    seconds: 300
    run: chaos/data/run.sh $ENGINE ../console/test_unreplayable.py
  - name: restore/logins
    needs: [root, micromamba]
    seconds: 330
    run: chaos/data/run.sh $ENGINE test_logins.py
  - name: restore-soak
    # An encrypted repository is unreachable, slow or full, or drops its replies. SEED rotates through all pairs of these and
    # the cluster's faults. A failed round keeps its files. Finally, Regent must report a gap and take a new backup.
    needs: [root]
    seconds: 180
    run: regent-chaos restore-soak --engine $ENGINE --rounds 2 --seed $SEED

  # Generated schemas through every data path. The cost of data/released includes building the releases.
  - name: data/partial
    needs: [root, micromamba]
    seconds: 240
    run: chaos/data/run.sh $ENGINE test_partial.py
  - name: data/changes
    needs: [root, micromamba]
    seconds: 150
    run: chaos/data/run.sh $ENGINE test_changes.py
  - name: data/contents
    needs: [root, micromamba]
    seconds: 180
    run: chaos/data/run.sh $ENGINE test_contents.py
  - name: data/incremental
    needs: [root]
    seconds: 270
    run: chaos/data/run.sh $ENGINE test_incremental.py
  - name: data/s3
    needs: [root, micromamba]
    seconds: 150
    run: chaos/archive-s3.sh chaos/data/run.sh $ENGINE test_s3.py
  - name: data/backup-bench
    needs: [root]
    seconds: 180
    run: SIZES_MB=500 benches/backup/run.sh $ENGINE
  - name: retention-benchmark
    needs: [root]
    seconds: 90
    run: DAYS=8 benches/retention/run.sh $ENGINE
  - name: data/physical
    needs: [root, micromamba]
    seconds: 300
    run: chaos/data/run.sh $ENGINE test_physical.py
  - name: data/backup-host
    needs: [root, micromamba]
    seconds: 240
    run: chaos/data/run.sh $ENGINE test_backup_host.py
  - name: data/streamed
    engines: [postgres, mariadb]
    needs: [root]
    seconds: 360
    run: chaos/data/run.sh $ENGINE test_streamed.py
  - name: data/migration
    needs: [root, micromamba]
    seconds: 270
    run: chaos/data/run.sh $ENGINE test_migration.py
  - name: data/copies
    needs: [root, micromamba]
    seconds: 150
    run: chaos/data/run.sh $ENGINE test_copies.py
  - name: data/isolation
    needs: [root, micromamba]
    seconds: 120
    run: chaos/data/run.sh $ENGINE test_isolation.py
  - name: data/hazards
    needs: [root, micromamba]
    seconds: 270
    run: chaos/data/run.sh $ENGINE test_hazards.py
  - name: data/released
    needs: [root, micromamba]
    seconds: 720
    run: chaos/data/run.sh $ENGINE test_released.py
  - name: damaged-repository/data
    needs: [root, micromamba]
    seconds: 600
    run: chaos/archive-s3.sh chaos/data/run.sh $ENGINE test_damaged_repository.py -k 'without and (part or manifest or log)'
  - name: damaged-repository/records
    needs: [root, micromamba]
    seconds: 720
    run: chaos/archive-s3.sh chaos/data/run.sh $ENGINE test_damaged_repository.py -k 'without and not (part or manifest or log)'
  - name: damaged-repository/scrub
    needs: [root, micromamba]
    seconds: 600
    run: chaos/archive-s3.sh chaos/data/run.sh $ENGINE test_damaged_repository.py -k 'not without'
  - name: backups/forks
    needs: [root]
    seconds: 490
    run: chaos/data/run.sh $ENGINE test_forks.py
  - name: backups/status
    needs: [root]
    seconds: 600
    run: chaos/data/run.sh $ENGINE test_backup_status.py
  - name: backups/dumps
    needs: [root]
    seconds: 180
    run: chaos/data/run.sh $ENGINE test_dumps.py
  - name: backups/keyring
    engines: [mysql]
    needs: [root]
    seconds: 120
    run: chaos/data/run.sh $ENGINE test_keyring.py
  - name: backups/stores
    engines: [postgres]
    needs: [root]
    seconds: 120
    run: chaos/data/run.sh $ENGINE test_stores.py
  - name: backups/azure
    needs: [root]
    seconds: 180
    run: chaos/data/run.sh $ENGINE test_clouds.py -k azure
  - name: backups/google
    needs: [root]
    seconds: 400
    run: chaos/data/run.sh $ENGINE test_clouds.py -k google
  - name: shutdown
    needs: [root]
    seconds: 420
    run: chaos/data/run.sh $ENGINE test_shutdown.py
  - name: doctor
    needs: [root, micromamba]
    seconds: 240
    run: chaos/data/run.sh $ENGINE test_doctor.py
  - name: serving
    needs: [root, micromamba]
    seconds: 180
    run: chaos/data/run.sh $ENGINE test_serving.py
  - name: dns-outage
    needs: [root, micromamba]
    seconds: 90
    run: chaos/data/run.sh $ENGINE test_dns.py
  - name: planned-work
    needs: [root, micromamba]
    seconds: 300
    run: chaos/data/run.sh $ENGINE test_planned.py
  - name: errant
    engines: [mysql, mariadb]
    needs: [root, micromamba]
    seconds: 240
    run: chaos/data/run.sh $ENGINE test_errant.py

  # What a less privileged user can make Regent do
  - name: privileges/database
    needs: [root, micromamba]
    seconds: 420
    run: chaos/data/run.sh $ENGINE test_privileges_database.py
  - name: privileges/files
    needs: [root, micromamba]
    seconds: 300
    run: chaos/data/run.sh $ENGINE test_privileges_files.py
  - name: privileges/replies
    needs: [root, micromamba]
    seconds: 120
    run: chaos/data/run.sh $ENGINE test_privileges_replies.py
  - name: privileges/token
    needs: [root, micromamba]
    seconds: 90
    run: chaos/data/run.sh $ENGINE test_privileges_token.py
  - name: privileges/secrets
    needs: [root, micromamba]
    seconds: 210
    run: chaos/data/run.sh $ENGINE test_privileges_secrets.py
  - name: privileges/text
    needs: [root, micromamba]
    seconds: 90
    run: chaos/proxy/run.sh $ENGINE test_privileges_text.py
  - name: privileges/services
    engines: [postgres]
    needs: [nodes, micromamba]
    seconds: 180
    run: chaos/pods/run.sh test_services.py --engine $ENGINE
  - name: stock/kubernetes
    needs: [nodes, micromamba]
    seconds: 240
    run: chaos/pods/run.sh test_metadata.py --engine $ENGINE
  - name: privileges/addresses
    needs: [root, micromamba]
    seconds: 90
    run: chaos/proxy/run.sh $ENGINE test_privileges_addresses.py
  - name: privileges/proxy
    needs: [root, micromamba]
    seconds: 60
    run: chaos/proxy/run.sh $ENGINE test_tripwires.py
  - name: proxy/differential
    needs: [root, micromamba]
    seconds: 150
    run: chaos/proxy/run.sh $ENGINE test_differential.py -s

  # Migration and change data capture
  - name: adopt
    needs: [root]
    seconds: 180
    run: regent-chaos adopt --engine $ENGINE --interrupt
  - name: capture
    needs: [root]
    seconds: 180
    run: regent-chaos capture --engine $ENGINE --rounds 2 --every 3
  - name: move-in/same-version
    needs: [root]
    seconds: 150
    run: regent-chaos move-in --engine $ENGINE
  - name: move-in/managed
    engines: [mysql, mariadb]
    needs: [root]
    seconds: 150
    run: regent-chaos move-in --engine $ENGINE --managed
  - name: move-in/by-position
    engines: [mysql]
    needs: [root]
    seconds: 150
    run: regent-chaos move-in --engine $ENGINE --by-position
  - name: move-in/mysql-8.4
    engines: [mysql]
    needs: [root, micromamba]
    seconds: 150
    run: regent-chaos move-in --engine $ENGINE --from-server 8.4
  - name: move-in/mysql-8.4-managed
    engines: [mysql]
    needs: [root, micromamba]
    seconds: 150
    run: regent-chaos move-in --engine $ENGINE --from-server 8.4 --managed --by-position
  - name: move-in/mariadb-10.11
    engines: [mariadb]
    needs: [root]
    seconds: 150
    run: regent-chaos move-in --engine $ENGINE --from-server 10.11
  - name: move-in/mariadb-10.11-managed
    engines: [mariadb]
    needs: [root]
    seconds: 150
    run: regent-chaos move-in --engine $ENGINE --from-server 10.11 --managed
  - name: move-in/logical
    engines: [postgres]
    needs: [root]
    seconds: 240
    run: regent-chaos move-in --engine $ENGINE --from-server 15 --logical --interrupt --rounds 3 --seed $SEED

  # Standby clusters
  - name: site/change
    seconds: 225
    run: regent-chaos second-site --engine $ENGINE --members 2 --witness --kills 1 --only change
  - name: site/loss
    seconds: 240
    run: regent-chaos second-site --engine $ENGINE --members 2 --witness --kills 1 --only loss
  - name: site/meeting
    seconds: 220
    run: regent-chaos second-site --engine $ENGINE --members 2 --witness --kills 1 --only meeting
  - name: site/restore
    seconds: 180
    run: regent-chaos second-site --engine $ENGINE --members 2 --witness --kills 1 --only restore

  # Kubernetes
  - name: kube-faults/odd
    needs: [nodes]
    seconds: 540
    run: FAULTS=${FAULTS:-odd} chaos/kube/test-nodes.sh faults $ENGINE
  - name: kube-faults/even
    needs: [nodes]
    seconds: 540
    run: FAULTS=${FAULTS:-even} chaos/kube/test-nodes.sh faults $ENGINE
  - name: kube-install/statefulset
    engines: [postgres]
    needs: [nodes]
    seconds: 420
    run: chaos/kube/test-nodes.sh statefulset $ENGINE
  - name: kube-install/database
    needs: [nodes]
    seconds: 360
    run: chaos/kube/test-nodes.sh database $ENGINE
  - name: kube-install/manual
    engines: [postgres]
    needs: [nodes, micromamba]
    seconds: 300
    run: chaos/pods/run.sh test_manual.py
  - name: kube-apps
    needs: [nodes]
    seconds: 540
    run: chaos/kube/test-nodes.sh apps $ENGINE
  - name: kube-keys
    needs: [nodes, micromamba]
    seconds: 660
    run: chaos/pods/run.sh test_rotation.py --engine $ENGINE
  - name: kube-backups
    needs: [nodes, micromamba]
    seconds: 720
    run: chaos/pods/run.sh test_adoption.py --engine $ENGINE
  - name: kube-restore
    needs: [nodes, micromamba]
    seconds: 360
    run: chaos/pods/run.sh test_restore.py --engine $ENGINE
  - name: kube-move-in
    needs: [nodes, micromamba]
    seconds: 420
    run: chaos/pods/run.sh test_migration.py --engine $ENGINE
  - name: kube-objects
    needs: [nodes, micromamba]
    seconds: 780
    run: chaos/pods/run.sh test_api.py --engine $ENGINE
  - name: kube-console/life
    needs: [nodes, micromamba]
    seconds: 540
    run: chaos/console/prepare.sh && chaos/pods/run.sh test_console.py -k life --engine $ENGINE
  - name: kube-console/login
    engines: [postgres]
    needs: [nodes, micromamba]
    seconds: 480
    run: chaos/console/prepare.sh && chaos/pods/run.sh test_console.py -k 'not life' --engine $ENGINE
  - name: kube-witness/faults
    needs: [nodes, micromamba]
    seconds: 720
    run: chaos/pods/run.sh test_witness.py -k 'not life' --engine $ENGINE
  - name: kube-witness/life
    needs: [nodes, micromamba]
    seconds: 600
    run: chaos/pods/run.sh test_witness.py -k life --engine $ENGINE
  - name: kube-gitops
    needs: [nodes, micromamba]
    seconds: 600
    run: chaos/pods/run.sh test_gitops.py --engine $ENGINE
  - name: kube-disposal
    needs: [nodes, micromamba]
    seconds: 300
    run: chaos/pods/run.sh test_disposal.py --engine $ENGINE
  - name: kube-last-copy
    needs: [nodes, micromamba]
    seconds: 300
    run: chaos/pods/run.sh test_last_copy.py --engine $ENGINE
  # The whole table takes longer than CI can give to one scenario.
  - name: kube-health/replica
    needs: [nodes, micromamba]
    seconds: 660
    run: chaos/pods/run.sh test_health.py --engine $ENGINE -k replica-
  - name: kube-health/cluster
    needs: [nodes, micromamba]
    seconds: 720
    run: chaos/pods/run.sh test_health.py --engine $ENGINE -k 'not replica-'
  - name: kube-days
    needs: [nodes, micromamba]
    seconds: 780
    run: chaos/pods/run.sh test_obstacles.py --engine $ENGINE
  - name: kube-mixed
    needs: [nodes, micromamba]
    seconds: 780
    run: chaos/pods/run.sh test_mixed.py --engine $ENGINE
  - name: kube-parameters
    needs: [nodes, micromamba]
    seconds: 360
    run: chaos/pods/run.sh test_parameters.py --engine $ENGINE
  - name: kube-platform/manual
    needs: [nodes, micromamba]
    seconds: 780
    run: chaos/pods/run.sh test_platform.py --engine $ENGINE
  - name: kube-platform/users
    needs: [nodes, micromamba]
    seconds: 360
    run: chaos/pods/run.sh test_users.py --engine $ENGINE
  - name: kube-platform/restored-accounts
    needs: [nodes, micromamba]
    seconds: 240
    run: chaos/pods/run.sh test_restored_accounts.py --engine $ENGINE
  - name: kube-platform/total-loss
    needs: [nodes, micromamba]
    seconds: 420
    run: chaos/pods/run.sh test_total_loss.py --engine $ENGINE
  - name: kube-platform/outdated-copy
    needs: [nodes, micromamba]
    seconds: 420
    run: chaos/pods/run.sh test_outdated_copy.py --engine $ENGINE
  - name: kube-platform/upgrade
    needs: [nodes, micromamba]
    seconds: 600
    run: chaos/pods/run.sh test_controller_upgrade.py --engine $ENGINE
  - name: kube-cpu-limit
    needs: [nodes, micromamba]
    seconds: 780
    # The full ten minutes of load would exceed the budget.
    run: LOAD_SECONDS=${LOAD_SECONDS:-180} chaos/pods/run.sh test_cpu_limit.py --engine $ENGINE
  - name: kube-growth
    needs: [nodes, micromamba]
    seconds: 780
    run: chaos/pods/run.sh test_growth.py --engine $ENGINE
  - name: kube-snapshots
    needs: [nodes, micromamba]
    seconds: 780
    run: chaos/pods/run.sh test_snapshots.py --engine $ENGINE
  - name: kube-upgrade
    engines: [postgres]
    needs: [nodes, micromamba]
    seconds: 780
    run: chaos/pods/run.sh test_upgrade.py
  - name: kube-maintenance
    needs: [nodes, micromamba]
    seconds: 600
    run: chaos/pods/run.sh test_maintenance.py --engine $ENGINE
  - name: proxy/sessions
    needs: [root, micromamba]
    seconds: 120
    run: chaos/proxy/run.sh $ENGINE test_sessions.py
  - name: proxy/faults
    needs: [root, micromamba]
    seconds: 240
    run: chaos/proxy/run.sh $ENGINE test_faults.py
  - name: proxy/drivers
    engines: [mysql, mariadb]
    needs: [root, micromamba]
    seconds: 90
    run: chaos/proxy/run.sh $ENGINE test_drivers.py -s
  - name: proxy/maintenance
    needs: [root, micromamba]
    seconds: 120
    run: ROUNDS=10 chaos/proxy/run.sh $ENGINE test_maintenance.py -s
  - name: proxy/patterns
    needs: [root, micromamba]
    seconds: 50
    run: chaos/proxy/run.sh $ENGINE test_patterns.py -s
  - name: proxy/drain
    needs: [root, micromamba]
    seconds: 240
    run: chaos/proxy/run.sh $ENGINE test_drain.py -s
  - name: proxy/read-only
    needs: [root, micromamba]
    seconds: 90
    run: chaos/proxy/run.sh $ENGINE test_read_only.py -s
  - name: warming
    needs: [root, micromamba]
    seconds: 120
    run: chaos/data/run.sh $ENGINE test_warming.py -s
  - name: proxy/benchmark
    needs: [root, micromamba]
    seconds: 60
    # pgbench counts its logins towards a round, and debug binaries need up to a second for them.
    run: ROUNDS=1 ROUND_SECONDS=3 SESSIONS=50 chaos/proxy/run.sh $ENGINE test_benchmark.py -s

# Released make targets that `make scenario` has replaced. Add none: a new scenario needs only a row in scenarios.yaml.

MEMBERS ?= $(ENGINES)
BAD_DAYS ?= $(ENGINES)
DATA ?= adopt move_in capture site
FROM ?= dd0d4de

SCENARIO_ALIASES := database-demo database-days database-growth kube-console-demo kube-keys kube-life kube-maintenance-demo \
	kube-move-in kube-objects kube-restore kube-snapshots kube-upgrade
database-demo: SCENARIO = kube-objects
database-days: SCENARIO = kube-days
database-growth: SCENARIO = kube-growth
kube-life: SCENARIO = kube-backups
kube-maintenance-demo: SCENARIO = kube-maintenance
kube-console-demo: SCENARIO = kube-console
kube-upgrade: override ENGINE = postgres
$(SCENARIO_ALIASES): prepare
	@chaos/scenario.sh $(or $(SCENARIO),$@) --engine=$(ENGINE) -- $(ARGS)

archive-s3: prepare
	@chaos/scenario.sh $@ $(CHOSEN_ENGINES)

red: prepare ## check that the security scenarios fail with the agents of FROM, each for its own reason
	@REGENT_BIN=$$(chaos/programs.sh $(FROM))/regent; export REGENT_BIN; \
	fails() { { ! chaos/scenario.sh "$$1" --engine=postgres 2>&1; } | grep -E "$$2"; }; \
	fails peers/stranger 'received a user name'; \
	fails peers/removed 'certificate of a removed member'; \
	fails peers/large-requests 'for the requests of one member|did not outlive'; \
	fails connection-flood 'was not taken|did not answer|its lease'

# The targets below run a scenario's command themselves, because they promise other binaries or options than its row has.

console-demo: console build-demo ## drive Chromium through a failover and a restore on ENGINE, and check the audit log and the report (root)
	@chaos/prepare.sh chaos/console/packages.txt
	@REGENT_BIN='$(REGENT)' chaos/data/run.sh $(ENGINE) ../console/test_{browser,journal}.py -s $(ARGS)

power: ROUNDS = 1
power: build-programs ## cut power to members that acknowledge from memory, ROUNDS=1 per fault (root; ENGINE=mysql|mariadb)
	@$(CHAOS) suite --power --engine $(ENGINE) --profile $(PROFILE) --repeat $(ROUNDS) $(if $(REPORT),--report $(REPORT)) $(if $(SEED),--seed $(SEED)) $(ARGS)

upgrade: build-programs ## run a rolling upgrade of ENGINE under load, from the commit FROM or the server version SERVERS
	@$(CHAOS) upgrade $(if $(SERVERS),--from-server $(SERVERS),--from $(FROM)) --engine $(ENGINE) --profile classic $(ARGS)

units: build-programs ## test agent/systemd on three systemd hosts, installed as in docs/start/linux.md (root)
	@chaos/manual/run.sh test_units.py $(ARGS)

restore-demo: build-programs ## drop a table on ENGINE under load, and recover to the point in time before the drop
	@$(CHAOS) restore --engine $(ENGINE) --profile $(PROFILE) $(ARGS)

restore-soak: ROUNDS = 50
restore-soak: build-programs ## inject ROUNDS=50 repository, server and archiver faults on ENGINE, each followed by PITR to a random time
	@$(CHAOS) restore-soak --engine $(ENGINE) --profile $(PROFILE) --rounds $(ROUNDS) $(if $(SEED),--seed $(SEED)) $(ARGS)

move-in-demo: build-programs ## migrate a standalone ENGINE server online under load, cut over, and verify every row
	@$(CHAOS) move-in --engine $(ENGINE) --profile $(PROFILE) $(ARGS)

second-site-demo: build-programs ## run an ENGINE standby cluster through failovers, a site switchover and a site loss, and verify every row
	@$(CHAOS) second-site --engine $(ENGINE) --profile $(PROFILE) $(ARGS)

adopt-demo: build-programs ## adopt a standalone ENGINE server, compare all data, and kill the primary (ARGS='--rows 8000000' for 1 GB)
	@$(CHAOS) adopt --engine $(ENGINE) --profile $(PROFILE) $(ARGS)

cdc-demo: ROUNDS = 10
cdc-demo: build-programs ## compare the CDC stream of ENGINE with the acknowledged writes across ROUNDS=10 failovers
	@$(CHAOS) capture --engine $(ENGINE) --profile $(PROFILE) --rounds $(ROUNDS) $(ARGS)

upgrade-data: build-programs ## rehearse, run and roll back `regent upgrade` from PostgreSQL 17 to 18 (root; ARGS=--running: while it serves)
	@REGENT_BIN='$(REGENT)' chaos/data/run.sh postgres test_upgrade.py -s -k $(if $(filter --running,$(ARGS)),running,stopped)

install-demo: $(if $(PROGRAMS),,build-demo) ## install the .deb on three fresh ENGINE machines, kill the primary, upgrade and remove it (root)
	@chaos/manual/fresh.sh --programs '$(or $(PROGRAMS),$(dir $(REGENT)))' $(ENGINE) test_packages.py -s $(ARGS)

proxy-drivers: $(PROXY_BUILD) ## run the test suite of psycopg or PyMySQL directly and through `regent proxy`, and compare (root)
	@$(PROXY_SUITE) test_drivers.py $(ARGS)

test-unit: prepare rootfs ## run the unit tests, the simulation and the engine tests
	$(call step,unit and simulation tests,REGENT_LIVE=0 $(THREADS) chaos/test.sh)

test-live: test-faults test-scenes ## run test-faults and test-scenes

# The suites take turns with the versions of the servers, by SEED, or by the day; REGENT_VERSIONS names them.
test-faults: prepare rootfs ## run every fault of the catalogue on real servers of ENGINES
	$(call step,live tests,. chaos/rootfs/drawn.sh; chaos/test.sh --test live -- --nocapture $(ENGINES:%=catalog::%))

test-scenes: prepare rootfs ## run the demo, fault, membership (engines: MEMBERS), rotation, upgrade, data and backup scenarios
	@chaos/scenario.sh $(MEMBERS:%=--engine=%) demo switchover apps members archive connection-flood monitoring
	@$(foreach engine,$(BAD_DAYS),chaos/scenario.sh --draw --engine=$(engine) bad-days;)
	@chaos/scenario.sh --draw $(addprefix --engine=,$(or $(REGENT_LIVE_ENGINES),$(ENGINES))) key-rotation peers upgrade $(subst _,-,$(DATA)) restore restore-soak

test-nodes: prepare ## run every fault (or FAULTS=…) once on three Kubernetes nodes; SEED or the date selects the engines
	@FAULTS=$${FAULTS:-all} chaos/scenario.sh --draw kube-faults -- $(ARGS)
	@chaos/scenario.sh --draw kube-install

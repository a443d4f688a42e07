# Regent: what can be done with this checkout. `make` lists the main targets, and `make help-all` every one.

ENGINE  ?= mysql
ENGINES ?= mysql mariadb postgres
ROUNDS  ?= 5
N       ?= 30
PROFILE ?= default
REPORT  ?=
PEER    ?=
SEED    ?=
ARGS    ?=
LEVEL   ?= nodes
KUBE    ?= regent
ARCH    ?=
WITHOUT ?=
NAME    ?=
# The Cargo profile: `demo` in the quick start, `dev` in the tests, `release` in benchmarks, and `fast` elsewhere.
export BUILD ?= fast
demo up down restore-demo build-demo console-demo install-demo: BUILD = demo
check reference test test-all test-unit test-engines test-versions test-kube test-charts patience fuzz: BUILD = dev
build bench load sessions cost-bench warming-bench proxy-bench backup-bench retention-bench restore-measure: BUILD = release

BUILT = $(shell BUILD=$(BUILD) chaos/cargo.sh --built)
CHAOS = $(BUILT)/regent-chaos
# REGENT_BIN=path/regent tests those binaries, and builds no product.
REGENT = $(or $(REGENT_BIN),$(BUILT)/regent)
MAIN := demo up down build dist image check test test-all scenarios scenario bench help-all
# Every integration test that needs no database server.
QUICK_TESTS := $(filter-out engine live,$(sort $(basename $(notdir \
	$(patsubst %/main.rs,%,$(wildcard $(foreach dir,* */*,$(dir)/tests/*.rs $(dir)/tests/*/main.rs)))))))
SHELLCHECKED := benches/retention/run.sh benches/backup/run.sh $(wildcard packaging/*.sh) benches/sampler.sh charts/tests/cluster/console.sh charts/tests/cluster/platform.sh agent/console/build.sh agent/supervisor/src/check_server.sh .ci/cache .ci/changed .ci/chart-seconds .ci/run .ci/rustc .ci/seed $(addprefix chaos/,cargo.sh compat/rustdoc-json.sh compat/semver.sh console/prepare.sh data/run.sh rootfs/installed.sh manual/bmc.sh manual/fresh.sh manual/machines.sh manual/run.sh pods/keycloak.sh pods/run.sh pods/third-party.sh proxy/run.sh transient/run.sh harness.sh scenario.sh test.sh test-all.sh test-quick.sh verdict.sh kube/debug-image.sh kube/test-nodes.sh)
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:

PYTHON = "$$(chaos/apps/install.sh lint)/lint/venv/bin/python" -B
GENERATE = PYTHONPATH=chaos/compat $(PYTHON) chaos/reference/generate.py $(BUILT)
# .ci/run replaces this with a build, because its compiler lints (.ci/rustc).
LINT = clippy --quiet --workspace --all-targets -- -D warnings
# Tests of servers wait more than they compute: two for each processor.
THREADS = RUST_TEST_THREADS=$${RUST_TEST_THREADS:-$$(( 2 * $$(nproc) ))}
OPTIONS = --engine $(ENGINE) --profile $(PROFILE) --rounds $(ROUNDS) $(if $(REPORT),--report $(REPORT)) $(if $(SEED),--seed $(SEED)) $(ARGS)

# Runs one step with its name before and its time after it.
define step
@printf '\n==> %s\n' '$(1)'; began=$$(date +%s); $(2); printf '==> %s: %s s\n' '$(1)' "$$(( $$(date +%s) - began ))"
endef

help:
	@echo 'make <target> [ENGINE=mysql|mariadb|postgres]'
	@echo
	@for name in $(MAIN); do awk -F ':.*## ' -v name=$$name '$$1 == name { printf "  %-10s %s\n", $$1, $$2 }' Makefile; done

help-all: ## list every target
	@echo 'make <target> [ENGINE=mysql|mariadb|postgres] [PROFILE=default|fast] [ROUNDS=5] [N=30] [REPORT=file.json]'
	@echo '              [LEVEL=api|control-plane|nodes] [KUBE=name] [ARCH=amd64|arm64]'
	@echo
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@printf '\nOlder names for `make scenario`:\n'; echo '  $(SCENARIO_ALIASES) archive-s3' | fmt

demo: build-demo ## start three members, kill the primary five times, and count lost writes
	@$(CHAOS) demo $(OPTIONS)

build-demo: build-programs

build-programs:
	@chaos/prepare.sh chaos/packages-build.txt
	@echo 'Building with the profile $(BUILD) (some minutes the first time). BUILD=release gives the speed of the shipped binaries.'
	@. chaos/harness.sh; build_harness >/dev/null

console: ## build the web console, which the next build of regentctl embeds (Node.js)
	@agent/console/build.sh

console-if-possible:
	@agent/console/build.sh --if-possible

soak: ROUNDS = 500
soak: build-programs ## run the demo for hours (ROUNDS=500), print a line per round, and write REPORT=file.json
	@$(CHAOS) soak $(OPTIONS)

APPS_OPTIONS = --engine $(ENGINE) --rounds $(ROUNDS) $(if $(FAULTS),--faults $(FAULTS)) $(if $(REPORT),--report $(REPORT)) $(ARGS)

apps-demo kube-apps-demo: ROUNDS = 1
apps-demo: build-programs ## test connection pools with ROUNDS=1 of switchover, crash, frozen server, rolling restart and node loss (root)
	@$(CHAOS) apps --profile $(PROFILE) $(APPS_OPTIONS)

kube-apps-demo: build-programs ## run apps-demo through the primary Service on Kubernetes (root)
	@chaos/kube/demo.sh --apps --name $(KUBE) $(APPS_OPTIONS)

PROXY_SUITE = REGENT_BIN='$(REGENT)' ROUNDS=$(ROUNDS) REPORT='$(REPORT)' chaos/proxy/run.sh $(ENGINE) -s
PROXY_BUILD = $(if $(REGENT_BIN),,build-programs)

maintenance-demo: ROUNDS = 100
maintenance-demo: $(PROXY_BUILD) ## show 0 application errors through `regent proxy` in ROUNDS=100 switchovers and a rolling restart (root)
	@$(PROXY_SUITE) test_maintenance.py test_patterns.py $(ARGS)

cost-bench: $(PROXY_BUILD) ## compare ENGINE with plain replication under CPU quotas and 2 ms round trips, at a fixed rate (root; 8 min)
	@REGENT_BIN='$(REGENT)' ROUNDS=$(ROUNDS) REPORT='$(REPORT)' benches/cost/run.sh $(ENGINE) $(ARGS)

warming-bench: $(PROXY_BUILD) ## measure the throughput around a switchover and a crash, with cache warming on and off (root; 10 min)
	@REGENT_BIN='$(REGENT)' REPORT='$(REPORT)' benches/warming/run.sh $(ENGINE) $(ARGS)

proxy-bench: $(PROXY_BUILD) ## compare `regent proxy` with the router and PgBouncer in ROUNDS=5 of ROUND_SECONDS, and measure its memory (root; 2 min)
	@$(PROXY_SUITE) test_benchmark.py $(ARGS)

up: console-if-possible build-demo ## start a cluster in the background, and print what to try
	@$(CHAOS) up --engine $(ENGINE) --profile $(PROFILE) $(ARGS)

down: FOUND = $(firstword $(wildcard $(CHAOS) $(dir $(BUILT))*/regent-chaos))
down: ## stop and remove the background cluster
	@$(if $(FOUND),$(FOUND) down,echo 'No cluster runs in the background; `make up` starts one.')

bench: build ## measure N failovers of each kind; PEER=patroni measures another product in the same run
	@target/release/regent-bench --engine $(ENGINE) --profile $(PROFILE) -n $(N) $(if $(PEER),--peer $(PEER)) $(if $(REPORT),--report $(REPORT)) $(ARGS)

load: build ## benchmark ENGINE with plain replication, Regent, the router and HAProxy (30 min; options: ARGS=--help)
	@chaos/prepare.sh benches/packages.txt
	@target/release/regent-bench load --engine $(ENGINE) $(if $(REPORT),--report $(REPORT)) $(ARGS)

sessions: build ## measure agent memory on ENGINE with many sessions, members and switchovers (root; options: ARGS=--help)
	@target/release/regent-bench sessions --engine $(ENGINE) --profile $(PROFILE) $(if $(REPORT),--report $(REPORT)) $(ARGS)

backup-bench: $(if $(REGENT_BIN),,build) ## compare backups and restores of SIZES_MB='1000 10000' with ENGINE's usual tool (root; 40 GB of disk)
	@REGENT_BIN='$(REGENT)' REPORT='$(REPORT)' benches/backup/run.sh $(ENGINE) $(ARGS)

retention-bench: $(if $(REGENT_BIN),,build) ## measure the archiver and restore planning with DAYS=90 of archive on STORE=s3|directory (root)
	@REGENT_BIN='$(REGENT)' REPORT='$(REPORT)' benches/retention/run.sh $(ENGINE) $(ARGS)

restore-measure: build-programs ## measure backup overhead on ENGINE, and the RPO when all members are lost (ARGS='--mib 4096')
	@$(CHAOS) restore-measure --engine $(ENGINE) --profile $(PROFILE) $(ARGS)

cdc-debezium-demo: build-programs ## run cdc-demo with Debezium as the consumer (ENGINE=postgres|mysql; Java and Maven from Debian)
	@chaos/prepare.sh chaos/debezium/packages.txt
	@mvn --quiet --batch-mode --file chaos/debezium/pom.xml dependency:copy-dependencies
	@$(CHAOS) capture --engine $(ENGINE) --profile $(PROFILE) --rounds $(ROUNDS) --debezium chaos/debezium $(ARGS)

fuzz: MINUTES = 60
fuzz: ## fuzz every parser of external input for MINUTES=60 (no servers, one CPU)
	@SEED=$(or $(SEED),$$RANDOM) REGENT_FUZZ_SECONDS=$$(( $(MINUTES) * 60 / $$(grep -c '^    Target {' chaos/fuzz/src/lib.rs) )) chaos/cargo.sh test --workspace --test fuzz mutated -- --nocapture

versions: build-programs ## run every fault on every available version of ENGINES, and print a table (5 min per version)
	@chaos/versions.sh $(ENGINES)

kube-up: ## start a local Kubernetes cluster of LEVEL (the first build takes several minutes)
	@chaos/kube/up.sh --level $(LEVEL) --name $(KUBE) $(ARGS)

kube-down: ## stop and remove the local Kubernetes cluster
	@chaos/kube/down.sh --name $(KUBE)

kube-check: ## check the Kubernetes features that tests need: pods, volumes, Services, DNS and power cuts
	@chaos/kube/check.sh --name $(KUBE)

KUBE_OPTIONS = $(if $(FAULTS),--faults $(FAULTS)) --engine $(ENGINE) --name $(KUBE) --rounds $(ROUNDS) $(if $(REPORT),--report $(REPORT)) $(if $(SEED),--seed $(SEED)) $(ARGS)

kube-demo: build-programs ## start Kubernetes and three injected ENGINE pods, and fail the primary ROUNDS times in each of four ways
	@chaos/kube/demo.sh $(KUBE_OPTIONS)

kube-soak: ROUNDS = 20
kube-soak: FAULTS = all
kube-soak: build-programs ## run ROUNDS=20 of each pod, container, node, drain, rollout, API server and webhook fault (2 h per engine)
	@chaos/kube/demo.sh $(KUBE_OPTIONS)

database-changes: FAULTS = change-settings,change-resources,new-version,window,grow,more-members,sleep,kill-server
database-changes: ROUNDS = 1
database-changes: build-programs ## `kubectl apply` an ENGINE Database, and measure the time to its first write and the downtime of each change
	@chaos/kube/demo.sh --database $(KUBE_OPTIONS)

kube-many: N = 200
kube-many: ## measure the controller's resource use with N=200 Database objects on a real API server
	@chaos/kube/many.sh --count $(N) $(ARGS)

image: ## build Regent's image for ARCH without a container builder, and print the archive's path
	@chaos/kube/image.sh $(if $(ARCH),--arch $(ARCH)) $(ARGS)

dist: ## build the .deb, .rpm, tarball, image and charts for ARCH into target/dist (PROGRAMS=dir packages existing binaries)
	@packaging/dist.sh $(if $(ARCH),--arch $(ARCH)) $(if $(PROGRAMS),--programs '$(PROGRAMS)') $(ARGS)

# ENGINE has a default for the demos. A scenario runs on all of its engines unless ENGINE is given.
CHOSEN_ENGINES = $(addprefix --engine=,$(if $(filter file,$(origin ENGINE)),$(ENGINES),$(ENGINE)))

scenario: prepare console-if-possible ## run the scenario NAME (site) or one variant (site/loss), on ENGINE or on all of its engines
	@chaos/scenario.sh $(or $(NAME),$(error set NAME; `make scenarios` lists the names)) $(CHOSEN_ENGINES) -- $(ARGS)

scenarios: ## list every scenario with its engines, cost and needs
	@chaos/scenario.sh --list $(NAME) $(CHOSEN_ENGINES)

plan: ## list the scenarios that CI runs for SEED, or for the last commit
	@export SEED=$(or $(SEED),$$(.ci/seed)); echo "seed $$SEED"; chaos/scenario.sh --planned --reserve "$$(.ci/chart-seconds)" --changed <(.ci/changed) --list

test: prepare rootfs ## run the unit tests, the simulation, and a real failover and restore on each engine
	$(call step,unit and simulation tests,$(THREADS) chaos/test-quick.sh $(filter-out model sim,$(QUICK_TESTS)))
	$(call step,controls of the pytest harness,$(PYTHON) -m pytest chaos/blackbox chaos/compat)
	$(call step,generated references,$(GENERATE) --check)
	$(call step,failover and restore,chaos/scenario.sh $(ENGINES:%=--engine=%) smoke)

test-all: prepare rootfs ## run every check and every scenario; resumes where it stopped (ARGS=--draw: one engine per scenario)
	@WITHOUT='$(WITHOUT)' ENGINES='$(ENGINES)' chaos/test-all.sh $(ARGS)

reference: ## regenerate the CLI and configuration references in docs/reference
	@. chaos/harness.sh; build_harness >/dev/null; $(GENERATE)

check: prepare console ## check format, lints, crate layers, and compatibility with every release
	$(call step,format,cargo fmt --all --check)
	$(call step,shell scripts,shellcheck --external-sources $(SHELLCHECKED))
	$(call step,lints,chaos/cargo.sh $(LINT))
	$(call step,stock clients,chaos/apps/lint.sh)
	$(call step,web console,npm --prefix agent/console/web run --silent check)
	$(call step,crate layers,$(PYTHON) chaos/compat/layers.py)
	$(call step,reason codes,$(PYTHON) chaos/compat/messages.py)
	$(call step,released interfaces,$(PYTHON) chaos/compat/check.py)
	$(call step,dependencies,chaos/deny.sh)

test-semver: prepare ## compare the libraries with the releases by cargo-semver-checks (its first build takes 30 CPU-minutes)
	$(call step,library compatibility,chaos/compat/semver.sh)

test-engines: prepare rootfs ## run the engine tests on real servers of ENGINES
	$(call step,engine tests,$(THREADS) chaos/test.sh --test engine -- $(ENGINES:%=%::))

test-versions: prepare ## run the engine tests on every available version of ENGINES (about 10 min per version)
	$(call step,engines in all versions,chaos/rootfs/versions.sh --list | while read -r engine version; do case ' $(ENGINES) ' in (*" $$engine "*) echo "$$engine $$version"; REGENT_VERSIONS=$$engine=$$version chaos/cargo.sh test --workspace --test engine -- $$engine:: </dev/null;; esac; done)

patience: prepare ## create and clone databases on very slow volumes, to test timeouts (10 min)
	$(call step,slow volumes,chaos/cargo.sh test --workspace --test engine -- --ignored)

model: ## check the protocol models more deeply than the tests do (minutes; several GB of memory)
	$(call step,data,cargo run --release --quiet --locked -p regent-model -- --part data --progress $(ARGS))
	$(call step,data with another coordinator,cargo run --release --quiet --locked -p regent-model -- --part data --versions 2 --elections 1 --ballots 4 $(ARGS))
	$(call step,data of two members and a witness,cargo run --release --quiet --locked -p regent-model -- --part data --members 2 --writes 2 --epochs 3 --ballots 4 --progress $(ARGS))
	$(call step,data in strict mode,cargo run --release --quiet --locked -p regent-model -- --part data --strict --crashes 2 --versions 3 --progress $(ARGS))
	$(call step,lease,cargo run --release --quiet --locked -p regent-model -- --part lease --crashes 0 --elections 1 --epochs 3 --shorten --progress $(ARGS))
	$(call step,lease with crashes,cargo run --release --quiet --locked -p regent-model -- --part lease --elections 2 --progress $(ARGS))
	$(call step,power fencing,cargo run --release --quiet --locked -p regent-model -- --part fencing --versions 5 --crashes 2 --progress $(ARGS))

test-kube: prepare ## test the controller and the primary Service publisher on a real API server
	$(call step,Kubernetes API,chaos/kube/test.sh)

test-charts: prepare ## lint the charts, check their snapshots and alerts, and test them on a real API server
	$(call step,charts rendered,charts/tests/render.sh)
	$(call step,alerts,promtool test rules charts/tests/alerts_test.yaml)
	$(call step,dashboard,chaos/test.sh --test http dashboard)
	$(call step,charts on an API server,charts/tests/cluster.sh)

build: console-if-possible ## build the static release binaries into target/release
	@chaos/prepare.sh chaos/packages-build.txt
	@echo 'Building the programs (some minutes the first time).'
	@chaos/cargo.sh build -p regent -p regentctl -p regent-chaos -p regent-benches
	@mkdir -p target/release && cp --remove-destination $(addprefix $(BUILT)/,regent regentctl regent-chaos regent-bench) target/release

rootfs: prepare ## build the root file systems of ENGINES (root only, once)
	$(call step,root file systems,if [ "$$(id -u)" = 0 ]; then for engine in $(ENGINES); do chaos/rootfs/build.sh $$engine; done; else echo 'not root: servers on PATH are used'; fi)

prepare: ## install missing Debian packages for builds and tests (chaos/packages*.txt)
	@chaos/prepare.sh

include chaos/aliases.mk

# No target is a file.
.PHONY: $(SCENARIO_ALIASES) $(shell sed -nE 's/^([a-z0-9-]+):.*/\1/p' $(MAKEFILE_LIST))

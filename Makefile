# Every way to build, check and try Warren. `make help` explains each.
.DEFAULT_GOAL := help
.PHONY: help demo build example check fix lint test test-cluster e2e testbed-up testbed-shell \
	testbed-down sim sim-long fuzz mutants torture coverage bench docs reference screenshots \
	upgrade-test test-server soak platforms nightly dist

CARGO ?= cargo
# The seed that `make sim` replays, and the first seed and number of steps of `make sim-long`.
SEED ?= 1
FIRST ?= 1000000
STEPS ?= 1000000
# How many seconds `make fuzz` spends on each target.
TIME ?= 600

help:
	@echo 'Warren. Needs the Rust toolchain; Docker is used if it is running.'
	@awk -F ':.*## ' '/^##@ / { print "\n" substr($$0, 5) } \
		/^[a-z0-9-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Use Warren

demo: ## watch Warren heal a service and roll back bad releases [STAY=1]
	@./test/run demo $(if $(STAY),--stay)

build: ## build the binary: target/release/warren
	$(CARGO) build --release --package warren

example: ## build the guides' web server, as the images web:v1 to web:v3
	@./test/run example

##@ Change it

check: ## quick feedback: unit tests, a short simulation and the tidy rules
	@./test/run check

fix: ## format, apply clippy's fixes and regenerate the reference
	$(CARGO) fmt
	$(CARGO) clippy --workspace --all-targets --features warren-test/tools,warren-test/e2e --fix --allow-dirty --allow-staged --quiet
	$(MAKE) --no-print-directory reference

lint: ## check formatting and run clippy; changes nothing
	@./test/run lint

test: ## the tests that every change has to pass; needs no root
	@./test/run test

##@ Test it on real clusters (needs root)

test-cluster: ## real clusters; installs packages [SHARD=node|cluster|traffic|apps]
	@./test/run cluster $(SHARD)

e2e: ## some of the cluster tests: make e2e ONLY=apps::shop
	@./test/run e2e '$(value ONLY)'

# How many machines a testbed has, whether each has a Docker engine (1) or none (0), and which one
# to open a shell in.
N ?= 3
DOCKER ?= 0
M ?= m1

testbed-up: ## several machines on this one, to try by hand [N=3] [DOCKER=1]
	@./test/run testbed up $(N) $(DOCKER)

testbed-shell: ## a shell in one of them, with warren and its Docker: make testbed-shell M=m2
	@./test/run testbed shell $(M)

testbed-down: ## remove them with everything that runs in them
	@./test/run testbed down

##@ Look deeper

sim: ## replay one simulation seed: make sim SEED=7 [MANAGERS=3]
	@./test/run sim $(SEED) $(MANAGERS)

sim-long: ## simulate a million steps [STEPS=1000000] [FIRST=1] [MANAGERS=3]
	@./test/run sim-long $(STEPS) $(FIRST) $(MANAGERS)

fuzz: ## fuzz the parsers of untrusted input [TIME=600] [TARGETS=manifest]
	@./test/run fuzz $(TIME) $(TARGETS)

mutants: ## run mutation tests on warren-core (half an hour)
	@./test/run mutants $(MUTANTS)

torture: ## kill a writing store 200 times and look for every acknowledged write
	@./test/run torture

coverage: ## measure line coverage of test and test-cluster, which must exceed 80%
	@./test/run coverage

bench: ## benchmark Warren against comparable tools
	@./test/run bench

##@ Write documentation

docs: ## build the documentation site in target/book, and check its links
	@./test/run docs

reference: ## regenerate docs/reference
	@./test/run reference

screenshots: ## retake the guide's pictures of the dashboard
	@./test/run screenshots

##@ Prepare a release

upgrade-test: ## build a mock next release, and upgrade a cluster to it under load
	@./test/run upgrade

test-server: ## install, crash and uninstall Warren on a server in QEMU [KVM=1] [STAY=1]
	@./test/run server

soak: ## an hour of accidents on three servers [SEED=7] [MINUTES=60] [ONLY=reboot]
	@./test/run soak $(if $(filter command line,$(origin SEED)),--seed=$(SEED)) $(if $(MINUTES),--minutes=$(MINUTES)) $(if $(STAY),--stay) $(ONLY)

platforms: ## check the builds for other platforms [ONLY=client|macos|arm64]
	@./test/run platforms $(ONLY)

nightly: ## everything that takes hours [ONLY=torture]
	@./test/run nightly $(ONLY)

dist: ## build a release in dist/: tarball, Debian package and checksums
	$(CARGO) build --profile dist --package warren
	cmd/warren/packaging/build $(or $(CARGO_TARGET_DIR),target)/dist/warren dist

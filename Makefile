# Every way to build, check and try Warren. `make help` explains each.
.DEFAULT_GOAL := help
.PHONY: help demo build example check lint fix reference test test-cluster test-server soak platforms nightly upgrade-test fuzz coverage sim sim-long mutants docs screenshots e2e bench torture dist testbed-up testbed-shell testbed-down

CARGO ?= cargo
# The seed that `make sim` replays, and the first seed and number of steps of `make sim-long`.
SEED ?= 1
FIRST ?= 1000000
STEPS ?= 1000000
# How many seconds `make fuzz` spends on each target.
TIME ?= 600

help: ## show this list
	@printf 'Warren. Needs the Rust toolchain; Docker is used if it is running.\n\n'
	@sed -n 's|^\([a-z0-9-]*\):.*## \(.*\)|  make \1\t\2|p' $(MAKEFILE_LIST) | expand -t 23

demo: ## see Warren run, heal, scale and update a service, then clean up (four minutes); STAY=1 keeps it until Ctrl-C
	@./test/run demo $(if $(STAY),--stay)

build: ## build the warren binary for use: target/release/warren
	$(CARGO) build --release --package warren

example: ## build the web server of the guides: images web:v1 to web:v3, and programs in target/example
	@./test/run example

check: ## quick feedback: unit tests, a short simulation and the tidy rules
	@./test/run check

lint: ## check formatting and run clippy; changes nothing
	@./test/run lint

fix: ## format, apply clippy's fixes and regenerate the reference
	$(CARGO) fmt
	$(CARGO) clippy --workspace --all-targets --features warren-test/tools,warren-test/e2e --fix --allow-dirty --allow-staged --quiet
	$(MAKE) --no-print-directory reference

reference: ## regenerate docs/reference
	@./test/run reference

test: ## the crates' tests, the simulator, the tidy rules and smoke tests; needs no root
	@./test/run test

test-cluster: ## real clusters; needs root and installs packages: make test-cluster [SHARD=node|cluster|traffic|apps]
	@./test/run cluster $(SHARD)

test-server: ## install, use, crash and uninstall Warren on a stock server in QEMU; needs root: [KVM=1] [STAY=1]
	@./test/run server

soak: ## an hour of releases and accidents on three servers, checked from outside; needs root: [SEED=7] [MINUTES=60] [ONLY=reboot] [STAY=1]
	@./test/run soak $(if $(filter command line,$(origin SEED)),--seed=$(SEED)) $(if $(MINUTES),--minutes=$(MINUTES)) $(if $(STAY),--stay) $(ONLY)

platforms: ## try a client-only build, check it for macOS, and run the arm64 build in QEMU: [ONLY=client|macos|arm64]
	@./test/run platforms $(ONLY)

nightly: ## what takes hours: real timings, long simulations, torture, fuzzing, mutants and coverage: [ONLY=torture]
	@./test/run nightly $(ONLY)

upgrade-test: ## build a mock next release, and upgrade a cluster to it under load
	@./test/run upgrade

fuzz: ## fuzz the parsers of untrusted input: make fuzz [TIME=600] [TARGETS=manifest]
	@./test/run fuzz $(TIME) $(TARGETS)

coverage: ## measure line coverage of test and test-cluster, which must exceed 80%
	@./test/run coverage

sim: ## replay one simulation seed: make sim SEED=7 [MANAGERS=3]
	@./test/run sim $(SEED) $(MANAGERS)

sim-long: ## simulate a million steps: make sim-long STEPS=1000000 FIRST=1 [MANAGERS=3]
	@./test/run sim-long $(STEPS) $(FIRST) $(MANAGERS)

mutants: ## run mutation tests on warren-core (half an hour)
	@./test/run mutants $(MUTANTS)

docs: ## build the documentation site in target/book, and check its links
	@./test/run docs

screenshots: ## pictures of the dashboard: all pages in target/tmp/dashboard, and those of the guide
	@./test/run screenshots

e2e: ## some of the cluster tests, without reruns: make e2e ONLY=apps::shop
	@./test/run e2e '$(value ONLY)'

bench: ## benchmark Warren against comparable tools
	@./test/run bench

torture: ## kill a writing store 200 times and look for every acknowledged write
	@./test/run torture

# How many machines a testbed has, whether each has a Docker engine (1) or none (0), and which one to open a shell in.
N ?= 3
DOCKER ?= 0
M ?= m1

testbed-up: ## several machines on this one, to try a cluster by hand: make testbed-up N=3 DOCKER=1
	@./test/run testbed up $(N) $(DOCKER)

testbed-shell: ## a shell in one of them, with warren and its Docker: make testbed-shell M=m2
	@./test/run testbed shell $(M)

testbed-down: ## remove them with everything that runs in them
	@./test/run testbed down

dist: ## build the files of a release in dist/: a tarball, a Debian package, the install script and checksums
	$(CARGO) build --profile dist --package warren
	cmd/warren/packaging/build $(or $(CARGO_TARGET_DIR),target)/dist/warren dist

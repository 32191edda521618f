# All commands for this project; `make help` lists them. The settings are in
# cluster.example.toml, and in .env when there is one (.env.example shows all).
.DEFAULT_GOAL := overview
MAKEFLAGS += --no-print-directory
# If this were set, every process would compile every module again.
unexport PYTHONDONTWRITEBYTECODE

VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
RUNTIME_STAMP := $(VENV)/.installed-runtime
INSTALLED_FROM := deploy/lock/dev.txt deploy/lock/runtime.txt pyproject.toml deploy/deps.sh \
	tools/install/packages.py
CONFIG ?= cluster.example.toml
SETTINGS := --config $(CONFIG) $(if $(wildcard .env),--env-file .env)
PYTEST := $(BIN)/pytest -q --progress -o console_output_style=classic
# pytest finds the programs of `make programs` by itself.
WITH_PROGRAMS := PATH="$$($(BIN)/python -m tools.programs --path)"
# The fast tests are CPU-bound, though a few wait for subprocesses. The other tests mostly wait, so
# more of them run in parallel; the tests of one file share their cluster.
PROCESSORS := $(shell getconf _NPROCESSORS_ONLN)
WORKERS ?= $(if $(filter 1 2,$(PROCESSORS)),6,8)
BASIC_WORKERS := $(if $(filter 1 2,$(PROCESSORS)),4,$(WORKERS))
ON_ALL_PROCESSORS := -n $(shell expr $(PROCESSORS) + 1) --dist worksteal
FAST_TESTS := $(ON_ALL_PROCESSORS) tests/test_tidy.py tests/unit tests/simulation
# By default, xdist starts the files with the fewest tests last, and the slowest are among those.
# Tests that run make themselves must not inherit the options of this one.
TESTS_BY_FILE := MAKEFLAGS= $(PYTEST) --dist loadfile --no-loadscope-reorder
SLOW_TESTS := $(TESTS_BY_FILE) -n $(WORKERS)
CI_PARTS := ci-lint test ci-rest
CI_CLUSTER := tests/simulation $(addprefix tests/e2e/,api daemon faults) \
	$(addprefix tests/integration/,api consensus identity storage)
CI_CLIENTS := $(addprefix tests/e2e/,conformance cli client go javascript) \
	$(addprefix tests/integration/,cli client)
CI_UNIT := tests/test_tidy.py tests/unit
SLOW_LONG := $(PYTEST) --long -n $(shell expr $(PROCESSORS) + 2) --dist loadfile \
	--no-loadscope-reorder
SLOW_PARTS := test-integration-long test-conformance-long test-clients-long test-operations-long \
	test-other-e2e-long
CONFORMANCE_TESTS := tests/e2e/conformance
CLIENT_TESTS := $(addprefix tests/e2e/,cli client javascript)
OPERATION_TESTS := $(addprefix tests/e2e/,deploy faults operations releases)
LONG_SIZES := SEEDS=$(or $(SEEDS),4) INPUTS=$(or $(INPUTS),100000) MINUTES=$(or $(MINUTES),2) \
	ROUNDS=$(or $(ROUNDS),10) SECONDS=$(or $(SECONDS),30) CYCLES=$(or $(CYCLES),2000)
CHAOS_PARTS := test-chaos test-chaos-five test-chaos-mixed test-chaos-limping
# The gate has the seed 1; a search takes the time as its seed. pytest reads GORILLA_TEST_SEED.
SEARCH_SEED := $(or $(SEED),$(GORILLA_TEST_SEED),$(shell date +%s))
ifdef SEED
export GORILLA_TEST_SEED := $(SEED)
endif
SEEDED_TESTS := grep -rlE --include='test_*.py' '^from (hypothesis|tests\.support\.seeds)' tests
AFFECTED := .testmon_cache
FILE_READERS := grep -rlwE --include='test_*.py' \
	'ROOT|__file__|from (tools|gorilla\.dashboard|tests\.support\.(docs|deploy))' tests/unit
HASH := $(BIN)/uv pip compile --quiet --universal --python-version 3.11 --generate-hashes \
	--no-emit-index-url --no-annotate --custom-compile-command "make lock" \
	$(if $(ONLY),$(addprefix --upgrade-package ,$(ONLY)),--upgrade)
LOCK := $(HASH) pyproject.toml deploy/lock/build.in

##@ Start here

.PHONY: run
run: $(RUNTIME_STAMP) ## Start three nodes (and a PostgreSQL, if none is configured); Ctrl-C stops them
	@$(BIN)/python -m tools.install.postgresql $(SETTINGS)
	@$(BIN)/gorillad up $(SETTINGS)

# Collecting once compiles the tests for all workers. The run that follows reports its errors.
.PHONY: test
test: deps ## The unit tests, the simulations, and the main features on real nodes and PostgreSQL
	@$(BIN)/python -m tools.install.programs postgresql
	@$(BIN)/pytest --collect-only tests --part basic >/dev/null 2>&1 || :
	$(TESTS_BY_FILE) -n $(BASIC_WORKERS) tests --part basic

.PHONY: check
check: deps ## Lint, the unit tests and the simulations
	@$(MAKE) -j2 lint test-fast

.PHONY: ci
ci: programs ## Everything that CI runs: lint and the tests, with the programs that they need
	@$(BIN)/python -m tools.parts $(CI_PARTS)

.PHONY: quick
quick: deps ## Lint, and the unit tests that your edits affect; no substitute for check or ci
	@$(MAKE) -j2 lint test-affected

.PHONY: format
format: deps ## Format the code
	$(BIN)/ruff check --quiet --fix . ; $(BIN)/ruff format .

.PHONY: docs
docs: deps ## Generate the reference pages and example files from the code
	$(BIN)/python -m tools.docs

.PHONY: deps
deps: $(STAMP) ## Install everything for development in .venv (a no-op if it is up to date)
	@:

.PHONY: migrate
migrate: $(RUNTIME_STAMP) ## Bring the tables of the configured database up to date
	@$(BIN)/python -m tools.install.postgresql $(SETTINGS)
	@$(BIN)/gorillad migrate $(SETTINGS)

.PHONY: clean
clean: ## Remove the environment, caches and the data of `make run` (including its locks)
	@# Also remove a database that `gorillad up` had to store elsewhere, if it belongs to this checkout.
	@if cd .gorilla 2>/dev/null && place=$$(readlink postgresql) && \
		[ "$$(cat "$$place/linked-from" 2>/dev/null)" = "$$(pwd -P)/postgresql" ]; \
		then echo "rm -rf $$place"; rm -rf "$$place"; fi
	rm -rf $(VENV) .gorilla .mypy_cache .pytest_cache .ruff_cache .hypothesis \
		.import_linter_cache .complexipy_cache $(AFFECTED) .ci_long_cache coverage-report dist build
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

.PHONY: help
help: ## List all commands
	@awk 'BEGIN { FS = ":.*## " } \
		/^##@/ { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z0-9-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo

##@ The parts of make ci, besides make test

.PHONY: ci-lint
ci-lint: programs ## Part of ci: lint and lint-scripts
	@$(MAKE) -j2 --keep-going lint lint-scripts

.PHONY: ci-rest
ci-rest: programs ## Part of ci: all its tests that make test leaves out
	@$(BIN)/pytest --collect-only >/dev/null 2>&1 || :
	$(SLOW_TESTS) tests --part rest

##@ The tests of make ci, by subject

.PHONY: ci-unit
ci-unit: deps ## The unit tests
	$(PYTEST) $(ON_ALL_PROCESSORS) $(CI_UNIT)

.PHONY: ci-cluster
ci-cluster: programs ## Consensus, storage, the API and faults, simulated and real
	$(SLOW_TESTS) $(CI_CLUSTER)

.PHONY: ci-clients
ci-clients: programs ## The clients, the command line and cron
	$(SLOW_TESTS) $(CI_CLIENTS)

.PHONY: ci-operations
ci-operations: programs ## Installation, upgrades, recovery, the web page and the manual
	$(SLOW_TESTS) tests $(addprefix --ignore=,$(CI_UNIT) $(CI_CLUSTER) $(CI_CLIENTS))

##@ Other selections of checks and tests

.PHONY: lint
lint: deps ## Format, lint, complexity, types (also as on macOS) and the import rules
	$(BIN)/ruff format --check --quiet .
	$(BIN)/ruff check --quiet .
	$(BIN)/complexipy
	$(BIN)/mypy
	$(BIN)/mypy --config-file tools/mypy-darwin.ini
	$(BIN)/lint-imports

.PHONY: lint-scripts
lint-scripts: programs ## ShellCheck, and format, lint and types of the JavaScript; WRITE=1 formats that
	$(BIN)/python -m tools.shell_scripts
	$(BIN)/python -m tools.javascript$(if $(WRITE), --write)

.PHONY: test-fast
test-fast: deps ## The tests of test-unit and test-simulation, on all processors
	$(PYTEST) $(FAST_TESTS)

.PHONY: test-slow
test-slow: programs ## The tests of test-e2e and test-integration
	$(SLOW_TESTS) tests/e2e tests/integration

.PHONY: test-unit
test-unit: deps ## Pure logic: no socket, no database
	$(PYTEST) tests/test_tidy.py tests/unit

.PHONY: test-simulation
test-simulation: deps ## Whole clusters over simulated network, disk and clock
	$(PYTEST) -n auto tests/simulation

.PHONY: ci-simulation
ci-simulation: test-simulation ## The same as test-simulation

.PHONY: test-integration
test-integration: programs ## Real sockets, files and PostgreSQL
	$(SLOW_TESTS) tests/integration

.PHONY: test-e2e
test-e2e: programs ## Real nodes behind a real load balancer
	$(SLOW_TESTS) tests/e2e

# testmon follows only the Python code that a test executes. So if any other file has changed, the
# tests that read files of this tree run too. Workers take too long to start for a few tests.
.PHONY: test-affected
test-affected: deps ## The tests of quick; the first run takes all unit tests
	@mkdir -p $(AFFECTED)
	@git ls-files -zco --exclude-standard ':!*.py' | xargs -0 cksum >$(AFFECTED)/files 2>&1 || :
	TESTMON_DATAFILE=$(AFFECTED)/data $(PYTEST) -p testmon.pytest_testmon --testmon \
		$(if $(wildcard $(AFFECTED)/data),,$(ON_ALL_PROCESSORS)) tests/unit
	$(PYTEST) tests/test_tidy.py $$(cmp -s $(AFFECTED)/files $(AFFECTED)/tested || $(FILE_READERS))
	@mv $(AFFECTED)/files $(AFFECTED)/tested

.PHONY: test-conformance
test-conformance: programs ## Every client in every scenario: SUBSET=1 ONLY=pause CLIENT=java TREE=another-tree
	@$(WITH_PROGRAMS) $(BIN)/python -m tests.support.conformance $(if $(SUBSET),--subset) \
		--only "$(ONLY)" --client "$(CLIENT)" $(if $(TREE),--tree $(TREE)) $(if $(HISTORIES),--histories)

.PHONY: coverage
coverage: programs ## Branch coverage of the tests of ci, and its largest holes; TESTS=tests/unit/cli: of these only
	@$(BIN)/python -m tools.coverage \
		$(if $(TESTS),$(PYTEST) $(TESTS),$(MAKE_COMMAND) --keep-going test-fast test-slow)

.PHONY: costs
costs: deps ## Count the messages, syncs and calls of an acquire and release: BEFORE=another-tree KEEP=1 KEYS=none
	@$(BIN)/python -m tests.support.costs $(if $(BEFORE),--before $(BEFORE)) $(if $(KEEP),--keep) \
		$(if $(KEYS),--keys $(KEYS))

##@ Long tests

.PHONY: ci-long
ci-long: LONG := 1
ci-long: programs ## All tests and stress tests, with fixed seeds; RESUME=1 skips what has passed; for more: SEEDS=100 INPUTS=1000000 MINUTES=10 ROUNDS=50 SECONDS=60 CYCLES=10000
	@$(BIN)/python -m tools.ci_long $(if $(filter-out 0,$(RESUME)),--resume) \
		SEED=$(or $(SEED),1) $(LONG_SIZES) \
		lint lint-scripts lint-tests test-fast-long sim-long sim-mutants $(CHAOS_PARTS) $(SLOW_PARTS) \
		test-lowest fuzz test-kill-all test-run-safety \
		test-lives-long test-client-stress test-client-interrupts test-client-soak

.PHONY: test-new-seeds
test-new-seeds: programs ## Search for bugs: the random parts of ci-long, with its sizes and a new seed; SEED=n repeats a search
	@env SEED=$(SEARCH_SEED) $(LONG_SIZES) $(BIN)/python -m tools.parts \
		test-new-examples sim-long $(CHAOS_PARTS) fuzz \
		test-lives-long test-client-stress test-client-interrupts; \
		status=$$?; echo "To repeat a part or a test, set SEED=$(SEARCH_SEED) GORILLA_TEST_SEED=$(SEARCH_SEED)"; exit $$status

.PHONY: test-new-examples
test-new-examples: programs ## Part of test-new-seeds: Hypothesis, Schemathesis and pytest's fault tests; TESTS=tests/unit/wire: only these
	GORILLA_TEST_SEED=$(SEARCH_SEED) $(SLOW_LONG) $(or $(TESTS),$$($(SEEDED_TESTS) | sort))

# Parts of ci-long.
.PHONY: test-fast-long test-slow-long $(SLOW_PARTS) test-lives-long
.PHONY: lint-tests test-chaos-five test-chaos-mixed test-chaos-limping
# These tests read other test files as text, so RESUME=1 must repeat them after any edit.
lint-tests: deps
	$(PYTEST) tests/test_tidy.py tests/unit/client/test_behaviours.py tests/unit/consensus/test_hazards.py

test-fast-long: deps
	GORILLA_TEST_YEARS=$(or $(SEEDS),4) $(PYTEST) --long $(FAST_TESTS)

test-slow-long: $(SLOW_PARTS)

test-integration-long: programs
	$(SLOW_LONG) tests/integration

# Each of these files plays dozens of clients at once, so two of them would starve each other.
test-conformance-long: programs
	$(PYTEST) --long $(CONFORMANCE_TESTS)

test-clients-long: programs
	$(SLOW_LONG) $(CLIENT_TESTS)

test-operations-long: programs
	$(SLOW_LONG) $(OPERATION_TESTS)

test-other-e2e-long: programs
	$(SLOW_LONG) tests/e2e $(addprefix --ignore=,$(CONFORMANCE_TESTS) $(CLIENT_TESTS) $(OPERATION_TESTS))

test-chaos-five:
	@$(MAKE) test-chaos NODES=5 REPORT=chaos-report/five

test-chaos-limping:
	@$(MAKE) test-chaos NEMESES="full or limping" ONCE=1 REPORT=chaos-report/limping

test-chaos-mixed:
	@$(MAKE) test-chaos MIXED=0.7.0 REPORT=chaos-report/mixed

test-lives-long:
	@$(MAKE) test-lives SEEDS=$$((10 * $(or $(SEEDS),4)))

.PHONY: test-kill-all
test-kill-all: deps ## Kill all nodes while they are written to, many times: make test-kill-all ROUNDS=50
	GORILLA_TEST_SEED=$(SEARCH_SEED) GORILLA_TEST_ROUNDS=$(or $(ROUNDS),50) \
		$(PYTEST) --long -s tests/e2e/faults/test_kill_all.py

.PHONY: test-paused-holders
test-paused-holders: deps ## Count the updates that paused holders lose: make test-paused-holders ROUNDS=5
	GORILLA_TEST_ROUNDS=$(or $(ROUNDS),5) $(PYTEST) --long -s tests/e2e/faults/test_paused_holders.py

.PHONY: test-run-safety
test-run-safety: programs ## Check that a command exits before its lock is granted again: make test-run-safety ROUNDS=100
	GORILLA_TEST_SEED=$(SEARCH_SEED) GORILLA_TEST_ROUNDS=$(or $(ROUNDS),100) \
		$(PYTEST) --long -s tests/e2e/cli/test_run_safety.py

.PHONY: test-chaos
test-chaos: programs ## Faults on real processes, with a report: make test-chaos MINUTES=10 NODES=3 ONCE=1 TREE=another-tree
	@$(WITH_PROGRAMS) $(BIN)/python -m tests.support.chaos --minutes $(or $(MINUTES),10) \
		--nodes $(or $(NODES),3) --nemeses "$(or $(NEMESES),all)" \
		--report $(or $(REPORT),chaos-report) $(if $(SEED),--seed $(SEED)) \
		$(if $(MIXED),--mixed $(MIXED)) $(if $(ONCE),--once) $(if $(TREE),--tree $(TREE))

.PHONY: test-lives
test-lives: programs ## Random life cycles of every client under faults: SEEDS=100 SEED=1 CLIENT=java TREE=another-tree
	@$(WITH_PROGRAMS) $(BIN)/python -m tests.support.conformance.lives --seeds $(or $(SEEDS),100) \
		--seed $(or $(SEED),1) --client "$(CLIENT)" $(if $(TREE),--tree $(TREE))

.PHONY: test-client-stress test-client-hunt
test-client-hunt: test-client-stress # its name up to 0.3.0
test-client-stress: programs ## Stress test: clients contend for locks under injected faults: SECONDS=60 SEED=1
	@$(WITH_PROGRAMS) $(BIN)/python -m tests.support.stress.double_holds --seconds $(or $(SECONDS),60) \
		--seed $(or $(SEED),1)

.PHONY: test-client-interrupts
test-client-interrupts: deps ## Interrupt clients at random moments, and check that no lock leaks: SECONDS=60 SEED=1
	@$(BIN)/python -m tests.support.stress.interrupts --seconds $(or $(SECONDS),60) \
		--seed $(or $(SEED),1)

.PHONY: test-client-soak
test-client-soak: deps ## Thousands of acquire/release cycles per client, checked for leaks: CYCLES=10000
	@$(BIN)/python -m tests.support.stress.soak --cycles $(or $(CYCLES),10000)

.PHONY: test-pythons
test-pythons: deps ## The clients on other Pythons: make test-pythons PYTHONS="3.13 3.14"
	@$(BIN)/python -m tests.support.client.pythons $(or $(PYTHONS),3.11 3.12 3.13 3.14)

.PHONY: test-lowest
test-lowest: programs ## Tests with the lowest versions that pyproject.toml allows: PARTS="client server"
	@$(BIN)/python -m tests.support.deploy.lowest $(PARTS)

.PHONY: fuzz
fuzz: deps ## Fuzz the code that unauthenticated input reaches, under a memory limit: INPUTS=1000000 SEED=1
	@$(BIN)/python -m tests.support.fuzz --inputs $(or $(INPUTS),1000000) --seed $(or $(SEED),1) \
		$(if $(ONLY),--only $(ONLY))

.PHONY: sim
sim: deps ## One simulated run, with a full trace: make sim PROFILE=crash SEED=7, or SCENARIO=file
	@PYTHONHASHSEED=0 $(BIN)/python -m tests.support.sim --profile $(or $(PROFILE),everything) \
		--seed $(or $(SEED),1) --trace $(if $(SCENARIO),--scenario $(SCENARIO))

.PHONY: sim-long
sim-long: deps ## Many simulated runs of every profile: make sim-long SEEDS=500
	@PYTHONHASHSEED=0 $(BIN)/python -m tests.support.sim --profile $(or $(PROFILE),all) \
		--seed $(or $(SEED),1) --count $(or $(SEEDS),100) --jobs $$(nproc) --shrink

.PHONY: sim-mutants
sim-mutants: deps ## Plant bugs one at a time, and check that the simulation finds each; KEEP=1 records the seeds that do
	@PYTHONHASHSEED=0 $(BIN)/python -m tests.support.sim.mutants --jobs $$(nproc) $(if $(KEEP),--keep)

.PHONY: check-openapi
check-openapi: deps ## Test clients generated from the OpenAPI document against a real node (takes minutes)
	@$(BIN)/python -m tests.support.generated

##@ Benchmarks

.PHONY: bench
bench: deps ## Acquires per second and latency of three durable nodes on this machine
	@$(BIN)/python -m benchmarks

.PHONY: bench-access
bench-access: deps ## Overhead of access control and TLS, and the delay until a revoked token is rejected
	@$(BIN)/python -m benchmarks.access --tls

.PHONY: bench-calm
bench-calm: deps ## Effect of heavy loads on the latency of other clients: LOCKS=200000 LOADS="rivals ending"
	@$(BIN)/python -m benchmarks.calm --locks $(or $(LOCKS),200000) $(if $(LOADS),--loads $(LOADS))

.PHONY: bench-failover
bench-failover: deps ## Duration of the outage when the leader fails: FAULT=kill|pause BESIDE=etcd
	@$(BIN)/python -m benchmarks.failover --rounds $(or $(ROUNDS),20) --fault $(or $(FAULT),kill) \
		$(if $(BESIDE),--beside $(BESIDE))

.PHONY: bench-limping
bench-limping: deps ## What a slow disk or link at one node costs the clients of the others, beside etcd: ARGS=--help
	@$(BIN)/python -m benchmarks.limping $(ARGS)

.PHONY: bench-overviews
bench-overviews: deps ## Cost of an overview and a search with many locks: LOCKS=1000000
	@$(BIN)/python -m benchmarks.overviews --locks $(or $(LOCKS),1000000)

.PHONY: bench-history
bench-history: deps ## Cost of searching, pruning and writing a large history: ROWS="100000 1000000"
	@$(BIN)/python -m benchmarks.searches $(if $(ROWS),--rows $(ROWS))

.PHONY: bench-jobs
bench-jobs: deps ## Load on a node from 2,000 and 20,000 scheduled jobs: RUNS=10
	@$(BIN)/python -m benchmarks.jobs --runs $(or $(RUNS),10)

.PHONY: bench-pages
bench-pages: deps ## Load on a node with many locks from open dashboards: LOCKS=1000000 PAGES=100
	@$(BIN)/python -m benchmarks.pages --locks $(or $(LOCKS),1000000) --pages $(or $(PAGES),100)

.PHONY: bench-people
bench-people: deps ## Load on a node from dashboard users, each in their own browser: LOCKS=1000000
	@$(BIN)/python -m benchmarks.people --locks $(or $(LOCKS),1000000)

.PHONY: bench-programs
bench-programs: programs ## The same program in each language, on Gorilla and on etcd: ROUNDS=3 BEFORE=another-tree ARGS=--help
	@$(BIN)/python -m benchmarks.languages --rounds $(or $(ROUNDS),3) $(ARGS) \
		$(if $(BEFORE),--before $(BEFORE))

.PHONY: bench-peers
bench-peers: deps ## Compare with etcd and ZooKeeper, in alternating runs: ROUNDS=3 BEFORE=another-tree SECURED=1 PLOT=file.svg ARGS=--help
	@$(BIN)/python -m benchmarks.peers --rounds $(or $(ROUNDS),3) $(ARGS) \
		$(if $(BEFORE),--before $(BEFORE)) $(if $(SECURED),--secured) $(if $(PLOT),--plot $(PLOT))

.PHONY: bench-lasting
bench-lasting: deps ## Whether the full rate lasts, with memory, disk and history each minute: MINUTES=15 ARGS=--help
	@$(BIN)/python -m benchmarks.lasting --minutes $(or $(MINUTES),15) $(ARGS)

.PHONY: bench-held
bench-held: deps ## Memory of locks that the Python client keeps alive: LOCKS=100000 MINUTES=15 ARGS=--help
	@$(BIN)/python -m benchmarks.held --locks $(or $(LOCKS),100000) --minutes $(or $(MINUTES),15) $(ARGS)

.PHONY: bench-caller
bench-caller: deps ## Client-side cost of a lock, in a program and in gorilla run: BEFORE=another-tree
	@$(BIN)/python -m benchmarks.caller $(if $(BEFORE),--before $(BEFORE))

.PHONY: bench-go
bench-go: ## The Go rows of bench-programs
	@$(MAKE) bench-programs ARGS="--languages go $(ARGS)"

.PHONY: bench-tls
bench-tls: deps ## Overhead of TLS between the nodes, compared with a cluster without TLS: ROUNDS=5
	@$(BIN)/python -m benchmarks.encrypted --rounds $(or $(ROUNDS),5)

.PHONY: bench-memory
bench-memory: deps ## Memory of a held lock, a waiter, a session, a slot and a plain idempotency key
	@$(BIN)/python -m benchmarks.memory

.PHONY: bench-regions
bench-regions: deps ## Latency and failover over three regions, simulated: ROUND_TRIPS="70 85 140"
	@$(BIN)/python -m benchmarks.regions $(if $(ROUND_TRIPS),--round-trips $(ROUND_TRIPS)) \
		$(if $(TIMING),--timing $(TIMING))

.PHONY: bench-restart
bench-restart: deps ## Startup of a node with many locks, and its responses meanwhile: LOCKS=1000000
	@$(BIN)/python -m benchmarks.restart --locks $(or $(LOCKS),1000000)

##@ Maintenance

.PHONY: programs
programs: deps ## Install the programs for tests that this machine lacks, in .venv; LONG=1: for ci-long too
	@$(BIN)/python -m tools.install.programs$(if $(LONG), --long)

.PHONY: generate
generate: deps ## Generate the blocking client from the asynchronous one, and the stub of its exports
	$(BIN)/python -m tools.faces
	$(BIN)/python -m tools.exports

.PHONY: lock
lock: deps ## Resolve the dependencies again and write deploy/lock/; ONLY="a b" upgrades only these
	$(LOCK) --extra server --extra cli --output-file deploy/lock/runtime.txt
	$(LOCK) --extra tracing --constraint deploy/lock/runtime.txt \
		--output-file deploy/lock/tracing.txt
	$(LOCK) --extra dev --constraint deploy/lock/runtime.txt --constraint deploy/lock/tracing.txt \
		--output-file deploy/lock/dev.txt
	$(LOCK) --extra embedded --constraint deploy/lock/dev.txt \
		--output-file deploy/lock/embedded.txt
	$(HASH) pyproject.toml --extra cli --constraint deploy/lock/runtime.txt \
		--output-file deploy/lock/client.txt
	$(HASH) deploy/lock/sdist.in --output-file deploy/lock/build.txt
	$(HASH) deploy/lock/conda.in --output-file deploy/lock/conda.txt
	$(HASH) benchmarks/languages/lock/python.in --output-file benchmarks/languages/lock/python.txt

.PHONY: overview
overview: ## List the commands that you need first
	@for first in run test ci check clean help; do $(MAKE) help | grep "^  make $$first "; done

$(RUNTIME_STAMP): $(INSTALLED_FROM)
	@deploy/deps.sh $(VENV) deploy/lock/runtime.txt
	@touch $@

$(STAMP): $(INSTALLED_FROM)
	@deploy/deps.sh $(VENV) deploy/lock/dev.txt
	@touch $@ $(RUNTIME_STAMP)

# What to run here. Everything that is built, fetched or written goes into the build directory: $FLOWSTONE_BUILD, else cargo's own
# choice (CARGO_TARGET_DIR), else target/. What the machine lacks is installed by tools/testing/clients/setup.sh, which names it first.

BUILD := $(abspath $(or $(FLOWSTONE_BUILD),$(CARGO_TARGET_DIR),target))
export FLOWSTONE_BUILD := $(BUILD)
export CARGO_TARGET_DIR := $(BUILD)
SETUP := tools/testing/clients/setup.sh
TESTS := python3 tools/testing/gate/main.py
PYTEST := $(BUILD)/clients/venv/bin/pytest -c tools/testing/clients/pytest.ini
# flowstone-faults unmounts its disks after a panic, so it needs a profile that unwinds.
BUILD_FAULTS := cargo build --profile seeds --locked -p flowstone-faults
COMPARE := FLOWSTONED=$(or $(FLOWSTONED),$(BUILD)/dist/flowstoned) $(BUILD)/clients/venv/bin/python benches/compare
# Only the two programs read this variable, and the gate does not set it: a commit rebuilds no library and no test.
VERSIONED := FLOWSTONE_VERSION=$$(python3 packaging/build_version.py)
DIST_TIME := with link-time optimisation. On two cores, that takes about 20 minutes. TRAIN=1 adds a second build and a training.
TRAINING := $(if $(PROFDATA),,$(if $(TRAIN),any-java jars python profdata))

.PHONY: dist help build image packages packages-fips repository packages-test demo cluster hybrid check test test-all test-status test-arm test-kernel fuzz mutants clients kill faults soak idle bench bench-quick micro flame audit messages cargo
.DEFAULT_GOAL := help

help: ## Says what there is to make.
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## (.*)/  make \1\t\2/' | expand -t 20

cargo:
	@command -v cargo >/dev/null || { echo "cargo is missing: install Rust 1.100 or newer with rustup (https://rustup.rs), open a new shell, and run make again" >&2; exit 1; }

build: cargo ## Builds flowstoned and flowstone, optimised, into the build directory.
	@$(SETUP) base
	@echo "Compiling flowstoned and flowstone, optimised. The first build takes about 12 minutes on two cores."
	$(VERSIONED) cargo build --release --locked -p flowstone-broker -p flowstone-cli

# The Dockerfile calls this with IMAGE_ROOT, and gets the image's files in that directory.
image: $(if $(IMAGE_PROGRAMS),cargo,build) ## Builds the container image, without a container engine, into the build directory. IMAGE_PROGRAMS= names a directory with ready programs.
	@$(SETUP) base image
	@python3 packaging/build_image.py --binaries $(or $(IMAGE_PROGRAMS),$(BUILD)/release) $(if $(IMAGE_ROOT),--root $(IMAGE_ROOT),--out $(BUILD)/flowstone-image.tar)

packages: cargo ## Builds the deb and the rpm, with their debug symbols, into the build directory. TRAIN=1 adds the profile-guided optimisation of a release.
	@$(SETUP) base packages $(TRAINING)
	@echo "Compiling flowstoned and flowstone, $(DIST_TIME)"
	@python3 packaging/build.py

packages-fips: cargo ## The same of flowstone-fips: the FIPS build with the OpenSSL FIPS Provider 3.1.2.
	@$(SETUP) base packages fips $(TRAINING)
	@echo "Compiling flowstoned and flowstone, $(DIST_TIME)"
	@python3 packaging/build.py --fips

repository: ## Turns the packages into an apt and dnf repository, signed with the GnuPG key KEY=. PACKAGES=, OUT= and URL= are optional.
	@$(SETUP) repository
	@python3 packaging/repository.py --key="$(or $(KEY),$(error KEY= must name a secret key of gpg))" --out="$(or $(OUT),$(BUILD)/repository)" --url="$(URL)" $(or $(PACKAGES),$(BUILD)/packages)

packages-test: cargo ## Lints the packages, then installs, runs, upgrades and removes each under a systemd of its own, the deb on a virtual machine too; plays the playbooks and the alerts. Needs root. 45 minutes.
	@$(SETUP) base
	@$(TESTS) packages

demo: build ## The main job on real input: the machine's packages, kcat, a consumer group, a SIGKILL, and a count of every byte.
	@$(SETUP) kcat
	@python3 tools/testing/demos/demo.py

cluster: build ## 3 controllers and 3 brokers lose one node after the other under load: what happens, how long it takes. A minute and a half.
	@$(SETUP) jars python
	@$(BUILD)/clients/venv/bin/python tools/testing/demos/cluster.py

hybrid: build ## Two secured clusters in network namespaces, and a mirror with field rules: a cut link, a failover and a return. Half a minute.
	@$(SETUP) python
	@$(BUILD)/clients/venv/bin/python tools/testing/demos/hybrid.py

check: cargo ## Format, lints, and the Rust tests of the crates that differ from main (BASE= names another commit). Installs nothing.
	@python3 tools/testing/gate/check.py $(addprefix --base=,$(BASE))

test: cargo ## What every change must pass: format, lints, Rust tests, simulators, real clients without a JVM. Stops at the first failure.
	@$(SETUP) base
	@$(TESTS) gate

test-all: cargo ## Every test. Takes hours, and continues where it stopped. ONLY="fips faults" picks parts, AGAIN= repeats parts (CONTRIBUTING.md).
	@$(SETUP) base
	@$(TESTS) --resume $(addprefix --again=,$(AGAIN)) $(ONLY)

test-status: ## Shows which parts of test-all have passed on which commit, and how long the others take.
	@$(TESTS) --status $(ONLY)

test-arm: cargo ## Cross-compiles for ARM, and runs the tests of the runtime, the batch and TLS and the demo's steps under qemu-user. ONLY=tests or ONLY=demo.
	@$(SETUP) base kcat arm
	@python3 tools/testing/gate/arm.py $(addprefix --only=,$(ONLY))

test-kernel: build ## Runs the runtime's tests and power losses on Debian's Linux 6.1, in a virtual machine. Needs root.
	@$(SETUP) python machine
	@python3 tools/testing/gate/rust.py
	@PYTHONPATH=packaging/tests:packaging $(PYTEST) packaging/tests/test_kernel.py

mutants: cargo ## Breaks one rule of the product after another on purpose, and shows that the simulators find each.
	@$(SETUP) base
	@$(TESTS) --keep-going mutants

fuzz: cargo ## Hostile bytes under libFuzzer (needs a nightly compiler): all targets, or TARGET=segment; SECONDS=60 for each.
	@$(SETUP) base
	@python3 tools/testing/fuzz/fuzz.py --seconds $(or $(SECONDS),60) $(TARGET)

clients: cargo ## Every client suite we have, whole: Kafka's tools, librdkafka's tests, Python, kcat, Node, Go, applications. Over two hours.
	@$(SETUP) base
	@$(TESTS) --keep-going clients kafka crash applications librdkafka fips timing

kill: build ## 200 cycles of SIGKILL under load: nothing acknowledged may be lost, doubled or out of order. CYCLES=n for another count.
	@$(SETUP) kcat jars python
	@KILL_CYCLES=$(or $(CYCLES),200) $(PYTEST) tools/testing/clients/crash -s

faults: build ## Every fault scenario against the real daemon: kills, power loss, full and failing disks, bad networks. ONLY=S10-xfs for one, ONLY=cluster for those of several nodes.
	@$(SETUP) xfs faketime network
	$(BUILD_FAULTS)
	@$(BUILD)/seeds/flowstone-faults run $(or $(ONLY),all) --json $(BUILD)/faults.json

soak: build ## Half load through retention with faults at random for MINUTES=30; leaves a chart and the samples in the build directory.
	$(BUILD_FAULTS)
	@$(BUILD)/seeds/flowstone-faults run S37 --rounds $(or $(MINUTES),30)

idle: build ## What the daemon costs when nobody asks anything: time to the first answer, memory, CPU.
	@python3 tools/testing/demos/idle.py

dist: $(if $(and $(BLAST),$(FLOWSTONED)$(MEASURE_CLUSTER)),,cargo)
ifeq ($(BLAST),)
	@$(SETUP) base
	cargo build --profile dist --locked -p flowstone-blast
endif
ifeq ($(FLOWSTONED)$(MEASURE_CLUSTER),)
	@$(SETUP) base $(TRAINING)
	@echo "Compiling flowstoned and flowstone, $(DIST_TIME)"
	@$(VERSIONED) python3 packaging/profile_guided.py
endif

bench: dist ## Flowstone beside Apache Kafka. HOSTS=a,b,c CLIENTS=d,e DRIVES=/mnt/nvme runs on your servers, and ROWS= chooses rows (benches/README.md).
	@$(SETUP) python $(if $(HOSTS)$(and $(MEASURE_CLUSTER),$(OMB)),any-java) $(if $(MEASURE_CLUSTER),$(if $(OMB),jars),jars) $(if $(MEASURE_CLUSTER)$(HOSTS),,kcat) $(if $(OMB),omb) $(if $(AIVEN),seaweedfs)
	@if [ -z "$(MEASURE_CLUSTER)$(HOSTS)" ] && [ "$$(id -u)" = 0 ]; then $(SETUP) xfs network $(if $(FAULTS),,&& $(BUILD_FAULTS)); fi
	@$(COMPARE) $(BENCH)

bench-quick: BENCH := --quick ## The same as a tour of five minutes: one short round of the rows that say most.
bench-quick: bench

micro: cargo ## The pure hot parts by criterion, and the instructions of a produce and a fetch against their budget.
	@$(SETUP) base
	@$(TESTS) instructions
	cargo bench --profile dist --locked -p flowstone-micro

flame: dist ## A flame graph of the broker under one row's load: ROW=produce-16k.
	@$(SETUP) base jars python perf inferno
	@$(COMPARE) --flame $(or $(ROW),produce-16k)

messages: ## Writes the declarations of Kafka's requests and responses again. JAR= names the kafka-clients jar of another release.
	@$(if $(JAR),,$(SETUP) jars)
	@python3 storage/messages/generate.py $(or $(JAR),$(BUILD)/clients/kafka/libs-4.4/kafka-clients-4.4.0.jar)

audit: cargo ## Licences, sources and bans of all dependencies, and known vulnerabilities where their database can be reached.
	@$(SETUP) base
	@$(TESTS) audit

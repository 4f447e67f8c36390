# The commands for people and CI. `make help` lists them.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

CACHE ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/tombolo
SUDO := $(if $(filter 0,$(shell id -u)),,sudo)
ARCH ?= $(if $(filter aarch64,$(shell uname -m)),arm64,amd64)
SEEDS ?= 50
# `checked` is as fast as a release and keeps its assertions; it is worth its build from some 500 seeds on.
SIM_PROFILE ?= dev
TARGET := $(or $(CARGO_TARGET_DIR),target)
RELEASE := $(TARGET)/release
PROGRAM = $(TARGET)/dist-build/$(ARCH)/tombolo
# The binary that the tests start: for CI the one that they are built with anyway, for `make nightly` that of users.
export TOMBOLO_BIN ?= $(TARGET)/debug/tombolo
# Go downloads a newer toolchain for the modules that need one, as it downloads their dependencies.
export GOTOOLCHAIN := auto
# No test may act on the user's own clusterset.
unexport TOMBOLO_BROKER TOMBOLO_DATA_DIR TOMBOLO_IDENTITY TOMBOLO_TOKEN KUBECONFIG
RELEASED := TOMBOLO_BIN=$(RELEASE)/tombolo
# Runs a command only on processors that nothing else needs.
IDLE := nice chrt --idle 0
CHAOS := $(TARGET)/debug/tombolo-chaos run
NETWORK_TEST := $(TARGET)/debug/tombolo-chaos network
DISCOVERY_TEST := $(TARGET)/debug/tombolo-chaos discovery
VERDICTS_TEST := $(TARGET)/debug/tombolo-chaos verdicts
GOODPUT_TEST := $(TARGET)/debug/tombolo-chaos goodput
# Runs the ignored tests whose reason names the current target.
OWN_TESTS = tests/run-part $@
BENCH := $(RELEASED) $(RELEASE)/tombolo-bench
ORACLE_ENV := $(CACHE)/istio-oracle
ORACLE_PYTHON := $(ORACLE_ENV)/bin/python
ORACLE = ISTIO_GENERATOR=$(CACHE)/istio-generator ENVOY=$(ORACLE_ENV)/bin/envoy PYTHONPATH=tests/conformance/istio $(ORACLE_PYTHON) -B -m oracle

# Runs the targets $(1) one after the other, and prints how long each took. After a failure it does $(2): `exit 1` or `failed=1`.
# If there is a folder $(3), each target that passes leaves a file in it.
define timed
	@failed=0; took=(); trap 'printf "%s\n" "" "seconds:" "$${took[@]}"' EXIT; \
	for stage in $(1); do \
	    SECONDS=0; \
	    $(MAKE) --no-print-directory $$stage || { took+=("  $$stage $$SECONDS, failed"); $(2); continue; }; \
	    took+=("  $$stage $$SECONDS"); \
	    $(if $(3),install -D /dev/null $(3)/$$stage;) \
	done; \
	exit $$failed
endef

include tests/ci.mk tests/nightly.mk

# Lists the targets of the file $(1) that have a description.
list = awk -F ':.*\#\# ' '/^[a-z0-9-]+:.*\#\# / { printf "  %-$(2)s %s\n", $$1, $$2 }' $(1)

.PHONY: help
help:
	@$(call list,Makefile,12)
	@echo 'Parts of `make ci`:'
	@$(call list,tests/ci.mk,12)

.PHONY: check
check: check-python check-go ## Formatting and lints of Rust, Python and Go
	cargo fmt --all --check
	cargo clippy --workspace --all-targets --locked -- -D warnings

# The files that match $(1), also those that are not committed yet.
sources = $(wildcard $(shell git ls-files --cached --others --exclude-standard '$(1)'))
RUFF = $(ORACLE_ENV)/bin/ruff --config tests/conformance/istio/pyproject.toml

.PHONY: check-python
check-python: $(ORACLE_PYTHON)
	$(RUFF) format --no-cache --check
	$(RUFF) check --no-cache
	cd tests/conformance/istio && $(ORACLE_ENV)/bin/mypy
	$(ORACLE_ENV)/bin/mypy --strict --cache-dir /dev/null docs/site/build.py

# `go vet` compiles all dependencies. Those of these modules take minutes each, so `make vet-large` has them.
LARGE_GO_MODULES := tests/bench/coredns/ tests/conformance/gateway-api/ tests/conformance/suite/ tests/e2e/servers/ \
    tests/conformance/istio/generator/ tests/kubernetes/go/newest/ tests/kubernetes/go/reconciler/
vet = for module in $(1); do CGO_ENABLED=0 go -C $$module vet -trimpath -gcflags=all=-dwarf=false .; done

.PHONY: check-go
check-go:
	gofmt -d $(call sources,*.go)
	$(call vet,$(filter-out $(LARGE_GO_MODULES),$(sort $(dir $(call sources,*.go)))))

.PHONY: fix
fix: $(ORACLE_PYTHON) ## Correct what a formatter or a linter can correct
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all
	$(RUFF) format --no-cache
	gofmt -w $(call sources,*.go)

.PHONY: test
test: ## The tests that need only Rust and a C compiler
	@env -u TOMBOLO_BIN tests/run-quick $(CI_PARTS)

.PHONY: ci
ci: ## `make test`, the lints, and the tests that need root, other programs or real clusters
	$(call timed,tools build+go-modules check local+programs api-servers clusters,exit 1)

# Runs the parts $(1) of the nightly, except those that have passed with the same code.
nightly = $(call timed,$(filter-out $(notdir $(wildcard $(PASSED)/*)),$(1)),failed=1,$(PASSED))

.PHONY: nightly $(addprefix nightly-,$(GROUPS))
nightly: tools ## All other tests; `make nightly-GROUP` runs one group
	$(call nightly,$(foreach group,$(GROUPS),$(GROUP.$(group))))

$(addprefix nightly-,$(GROUPS)): nightly-%: tools
	$(call nightly,$(GROUP.$*))

.PHONY: parts
parts: ## List the groups and parts of `make nightly`
	@printf '%-22s %s\n' $(foreach group,$(GROUPS),nightly-$(group) '$(GROUP.$(group))')
	@echo
	@$(call list,tests/nightly.mk,22)

.PHONY: kind
kind: ## Two joined Kind clusters with the sample application; needs Docker, kind and kubectl
	@clusters/kind/clusterset up

.PHONY: kind-down
kind-down: ## Remove them
	@clusters/kind/clusterset down

# The binaries as users run them.
.PHONY: release
release:
	cargo build --release --locked -p tombolo -p tombolo-bench

.PHONY: dist
dist: program ## The files of a release, in target/dist; ARCH=amd64|arm64; PGO=1 makes the program faster, and builds twice
	clusters/image/dist $(ARCH) $(TARGET)

.PHONY: program
program:
	$(if $(filter 1,$(PGO)),@$(MAKE) --no-print-directory training-tools)
	clusters/image/build $(ARCH) $(TARGET) '$(PGO)'

.PHONY: training-tools
training-tools:
	@for program in h2load dnsperf dig openssl python3; do command -v $$program >/dev/null || { $(SUDO) apt-get update -qq; \
	    $(SUDO) apt-get install -y -qq --no-install-recommends nghttp2-client dnsperf bind9-dnsutils openssl python3; }; done
	@test -x "$$(rustc --print target-libdir)/../bin/llvm-profdata" || rustup component add llvm-tools

.PHONY: dist-all
dist-all: ## The same for both architectures, on amd64; installs the cross compiler
	@command -v aarch64-linux-gnu-gcc >/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq crossbuild-essential-arm64; }
	$(MAKE) dist ARCH=amd64
	rustup target add aarch64-unknown-linux-gnu
	$(MAKE) dist ARCH=arm64

.PHONY: publish
publish: ## Upload these files and the image to GitHub; the workflow of a tag calls it
	clusters/image/publish $(TARGET)/dist

.PHONY: bench
bench: PGO = 1
bench: program ## The program of a release beside its peers; fails if a row is worse than stored; WORKS=dns selects a part, RECORD=1 stores it
	cargo build --release --locked -p tombolo-bench
	$(RELEASE)/tombolo-bench install $(WORKS)
	TOMBOLO_BIN=$(PROGRAM) $(RELEASE)/tombolo-bench run $(if $(filter 1,$(RECORD)),--record) $(WORKS)

.PHONY: profile
profile: release ## The most expensive functions; LOAD=bulk; needs perf and root
	$(BENCH) profile $(LOAD)

MDBOOK_VERSION := 0.5.2
MDBOOK_MERMAID_VERSION := 0.17.0
MDBOOK := $(CACHE)/mdbook-$(MDBOOK_VERSION)/bin
MDBOOK_MERMAID := $(CACHE)/mdbook-mermaid-$(MDBOOK_MERMAID_VERSION)/bin

$(MDBOOK)/mdbook:
	$(call conda,mdbook,$(MDBOOK_VERSION))

$(MDBOOK_MERMAID)/mdbook-mermaid:
	$(call conda,mdbook-mermaid,$(MDBOOK_MERMAID_VERSION))

.PHONY: manual
manual: $(MDBOOK)/mdbook $(MDBOOK_MERMAID)/mdbook-mermaid ## The manual as a site with search, in target/manual/site; needs micromamba
	PATH=$(MDBOOK):$(MDBOOK_MERMAID):$$PATH python3 docs/site/build.py $(TARGET)/manual

.PHONY: screenshot
screenshot: build browser ## The README's picture of the dashboard
	ONLY=the_demo_shows_a_failover tests/run-part integrations
	cp target/screenshots/demo-light.png docs/dashboard.png

# The parts of `make test`, and what they need.

# `a+b` runs both targets at the same time. While the tests of `a` wait, `b` uses the idle processors.
.PHONY: local+control-planes unit+sim api-servers+programs
local+control-planes unit+sim api-servers+programs:
	@$(MAKE) --no-print-directory --jobs $(subst +, ,$@)

.PHONY: local
local: ## All of these but the last two, which need Kubernetes
	$(call timed,unit+sim e2e istio-replay chaos network discovery verdicts goodput,exit 1)

# Install what the tests need, from Debian.
.PHONY: tools
tools:
	@command -v go >/dev/null || { echo "Go 1.26.6 is needed to build Kubernetes for the tests, and is not on the PATH: see https://go.dev/doc/install" >&2; exit 1; }
	@missing=(); \
	command -v dig >/dev/null || missing+=(bind9-dnsutils); \
	command -v curl >/dev/null || missing+=(curl); \
	command -v c++ >/dev/null || missing+=(g++); \
	test -x /usr/sbin/nginx || missing+=(nginx); \
	command -v containerd >/dev/null || missing+=(containerd); \
	command -v runc >/dev/null || missing+=(runc); \
	test -x /usr/lib/cni/ptp || missing+=(containernetworking-plugins); \
	command -v iptables >/dev/null || missing+=(iptables); \
	command -v nft >/dev/null || missing+=(nftables); \
	command -v conntrack >/dev/null || missing+=(conntrack); \
	command -v ip >/dev/null || missing+=(iproute2); \
	command -v unshare >/dev/null || missing+=(util-linux); \
	python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv); \
	command -v openssl >/dev/null || missing+=(openssl); \
	command -v tinyproxy >/dev/null || missing+=(tinyproxy-bin); \
	test -x /usr/sbin/haproxy || missing+=(haproxy); \
	compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || missing+=(libfaketime); \
	if (( $${#missing[@]} )); then \
	    echo "installing $${missing[*]}: the tests ask DNS servers, call services, make networks, shift clocks and run Kubernetes nodes with them"; \
	    $(SUDO) apt-get update -qq && $(SUDO) apt-get install -y -qq "$${missing[@]}"; \
	fi

# The Go modules of `make test`. Builds at idle priority get too little time for a TLS handshake, so they must download nothing.
GO_MODULES := lib/traffic/api/tests/definitions lib/traffic/tests/tokens tests/conformance/gateway-api tests/conformance/suite \
    tests/e2e/programs tests/e2e/spiffe tests/kubernetes/go/newest tests/kubernetes/go/pools

.PHONY: go-modules
go-modules:
	for module in $(GO_MODULES); do go -C $$module mod download; done

# Everything that the tests run.
# Everything in one command: with other packages selected, cargo would build many crates again with other features. For the same
# reason the tests below select the whole workspace and then name what runs.
.PHONY: build
build:
	cargo build --workspace --all-targets --locked

.PHONY: unit
unit: ## The tests of each crate
	cargo test --workspace --locked --no-fail-fast --lib --bins
	cargo test --workspace --locked --no-fail-fast --test '*' $(addprefix --exclude tombolo-,e2e sim install kubernetes kubernetes-bed conformance)

.PHONY: sim
sim: ## The simulation; SEEDS=50
	TOMBOLO_SIM_SEEDS=$(SEEDS) $(IDLE) cargo test --workspace --locked --profile $(SIM_PROFILE) --test seeds

# Tests that measure a failover need a processor for their clusterset.
E2E_JOBS ?= $(shell nproc)

.PHONY: e2e
e2e: build ## A clusterset of real processes on loopback; ONLY=drills::
	@# The tests build these Go programs, and reach no network.
	for module in programs spiffe; do go -C tests/e2e/$$module mod download; done
	cargo test --workspace --locked --test e2e \
	    --config 'target."cfg(unix)".runner = ["$(CURDIR)/tests/e2e/in-namespaces", "$(E2E_JOBS)"]' -- $(ONLY)

.PHONY: istio-replay
istio-replay: build $(ORACLE_PYTHON) ## Sidecars give the stored answers of Istio
	$(ORACLE) replay

$(ORACLE_PYTHON): tests/conformance/istio/requirements.txt
	rm -rf $(ORACLE_ENV)
	python3 -m venv --copies $(ORACLE_ENV)
	$(ORACLE_ENV)/bin/pip install --quiet --requirement $< || { rm -rf $(ORACLE_ENV); exit 1; }
	touch $@

.PHONY: chaos
chaos: build ## Failures under traffic
	@# With the whole traffic, the debug binary needs both processors of a small machine, and its calls wait for them.
	$(CHAOS) --share every --traffic-percent 30

.PHONY: network
network: build ## Bad links, beside plain TCP; NETWORK_SEEDS="0 1 2"
	$(NETWORK_TEST) $(NETWORK_SEEDS)

.PHONY: discovery
discovery: build ## Brokers and agents on bad links; DISCOVERY_SEEDS="0 1 2"
	$(DISCOVERY_TEST) $(DISCOVERY_SEEDS) restart

.PHONY: verdicts
verdicts: build ## Drains and drills, beside real counts; VERDICTS_SEEDS="0 1"
	@# With the whole traffic, the handshakes of the debug binary can need more than two processors.
	$(VERDICTS_TEST) --traffic-percent 50 $(VERDICTS_SEEDS)

.PHONY: goodput
goodput: build ## A failover serves more calls; GOODPUT_SEEDS="0 1"
	$(GOODPUT_TEST) simulated-200 $(GOODPUT_SEEDS)

# The programs that the tests against API servers need.
.PHONY: control-planes
control-planes: build go-modules
	$(IDLE) $(TARGET)/debug/bed build etcd kube-apiserver kubectl kube-controller-manager helm

# Kubernetes, etcd, CoreDNS, Helm and the conformance suites from their pinned modules; minutes when nothing is cached.
.PHONY: programs
programs: control-planes
	$(IDLE) $(TARGET)/debug/bed build
	$(IDLE) $(TARGET)/debug/conformance --build

.PHONY: api-servers
api-servers: control-planes ## The installation and the agent, with real API servers
	cargo test --workspace --locked --no-fail-fast --test install --test api -- --test-threads=4 # They wait half of the time.

.PHONY: clusters
clusters: programs ## Joins, sidecars and the suite of the MCS API in real clusters
	cargo test --workspace --locked --test flat --test mesh -- --test-threads=1 --nocapture

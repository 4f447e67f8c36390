# The parts of `make ci`, and what they need.

# The parts that have ignored tests.
CI_PARTS := system e2e api-servers clusters

# `a+b` runs both targets at the same time. While `a` waits, `b` uses the idle processors.
.PHONY: build+go-modules local+programs
build+go-modules local+programs:
	@$(MAKE) --no-print-directory --jobs $(subst +, ,$@)

.PHONY: local
local: ## `make test`, and all of these but the last two, which need Kubernetes
	$(call timed,test system e2e istio-replay chaos,exit 1)

# Install what the tests need, from Debian.
.PHONY: tools
tools:
	@command -v go >/dev/null || { echo "Go 1.27 is needed to build Kubernetes for the tests, and is not on the PATH: see https://go.dev/doc/install" >&2; exit 1; }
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

# The Go modules of `make ci`. Builds at idle priority get too little time for a TLS handshake, so they must download nothing.
GO_MODULES := lib/traffic/api/tests/definitions lib/traffic/tests/tokens tests/conformance/suite \
    tests/e2e/programs tests/e2e/spiffe tests/kubernetes/go/newest tests/kubernetes/go/pools

.PHONY: go-modules
go-modules:
	for module in $(GO_MODULES); do go -C $$module mod download; done

# Everything that the tests run, in one command: with other packages selected, cargo would build many crates again with other
# features.
.PHONY: build
build:
	cargo build --workspace --bins --tests --locked

.PHONY: system
system: build ## The tests of crates that need root or other programs
	JOBS=4 $(OWN_TESTS)

# Each clusterset needs a processor.
E2E_JOBS ?= $(shell nproc)

.PHONY: e2e
e2e: build ## Real processes with real clients and servers; ONLY=drills::
	@# The tests build these Go programs, and reach no network.
	for module in programs spiffe; do go -C tests/e2e/$$module mod download; done
	NAMESPACES=1 JOBS=$(E2E_JOBS) $(OWN_TESTS) --test e2e

.PHONY: istio-replay
istio-replay: build $(ORACLE_PYTHON) ## Sidecars give the stored answers of Istio
	$(ORACLE) replay

$(ORACLE_PYTHON): tests/conformance/istio/requirements.txt
	rm -rf $(ORACLE_ENV)
	python3 -m venv --copies $(ORACLE_ENV)
	$(ORACLE_ENV)/bin/pip install --quiet --requirement $< || { rm -rf $(ORACLE_ENV); exit 1; }
	touch $@

.PHONY: chaos
chaos: build ## Combined failures, and bad links beside plain TCP
	$(GOODPUT_TEST) combined
	$(NETWORK_TEST) --calm 0 1 2

# The programs that the tests against API servers need.
.PHONY: control-planes
control-planes: build go-modules
	$(IDLE) $(TARGET)/debug/bed build etcd kube-apiserver kubectl kube-controller-manager helm

# Kubernetes, etcd, CoreDNS, Helm and the MCS suite from their pinned modules; minutes when nothing is cached.
.PHONY: programs
programs: control-planes
	$(IDLE) $(TARGET)/debug/bed build
	$(IDLE) $(TARGET)/debug/conformance --build

.PHONY: api-servers
api-servers: control-planes ## The agent, with real API servers
	JOBS=4 $(OWN_TESTS) # They wait half of the time.

.PHONY: clusters
clusters: programs ## Joins, sidecars and the suite of the MCS API in real clusters
	$(OWN_TESTS)

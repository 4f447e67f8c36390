# The parts of `make nightly`, other slow tests, and what they need. `make parts` lists them.

CARGO_DENY_VERSION := 0.20.2
CARGO_DENY := $(CACHE)/cargo-deny-$(CARGO_DENY_VERSION)/bin/cargo-deny
CARGO_FUZZ_VERSION := 0.13.1
CARGO_FUZZ := $(CACHE)/cargo-fuzz-$(CARGO_FUZZ_VERSION)/bin/cargo-fuzz
VAULT_VERSION := 2.0.1
VAULT := $(CACHE)/vault-$(VAULT_VERSION)/bin/vault
OAUTH2_PROXY_VERSION := 7.15.1
OAUTH2_PROXY := $(CACHE)/oauth2-proxy-$(OAUTH2_PROXY_VERSION)/bin/oauth2-proxy
ZIG := $(CACHE)/zig
# Raise the number when the versions change.
DATABASES := $(CACHE)/databases-1
DATABASE_PACKAGES := postgresql=18 mongodb=8 etcd=3.4 python=3.14 psycopg=3 pymongo=4
# The previous release, 0.7.
PREVIOUS := $(CACHE)/earlier-2127aaa3/tombolo
FUZZ_SECONDS ?= 3

# Generated tests take new seeds each day. DAY=2027-01-09 repeats those of that day.
DAY ?= $(shell date +%F)
# $(1) seeds of the day, such as 2027010900.
seeds_of_day = $(shell seq --format '$(subst -,,$(DAY))%02g' 0 $$(($(1) - 1)))
# The seeds that have found a fault stay.
FAILED_NETWORK_SEEDS := 1 11 21 37 51
NETWORK_SEEDS ?= $(FAILED_NETWORK_SEEDS) $(call seeds_of_day,15)
DISCOVERY_SEEDS ?= $(call seeds_of_day,50)
VERDICTS_SEEDS ?= $(call seeds_of_day,100)
ISTIO_SEEDS ?= $(addprefix $(DAY)-,0 1 2 3 4 5 6 7 8 9)

# What CI has no time for. Each part takes at most 20 minutes and runs on its own. CONTRIBUTING.md says what each group guards.
GROUPS := dependencies search failover standby links control-plane mesh node-mode ingress installation releases
GROUP.dependencies := licences vet-large macos bench-smoke
GROUP.search := sweep properties search
GROUP.failover := timing late-writes scheduled-drills stories verdicts-seeds goodput-seeds real-verdicts kept-connections drains existing-application spot-nodes shared-network
GROUP.standby := standby-drain standby-gitops standby-loss standby-price databases
GROUP.links := network-seeds crowd capacity liveness soak gateways old-kernel
GROUP.control-plane := discovery-seeds authorities kubernetes conformance-apart flat scale cilium outage recovery production
GROUP.mesh := transparency protocol-suites egress-seeds istio mesh-suite-of-day sidecars applications access same-callers egress flagger integrations
GROUP.node-mode := node-agent node-mode $(addprefix node-mode-,failures clusters servers installation)
GROUP.ingress := edge edge-conformance edge-scale
GROUP.installation := installer gitops broker-chart platforms policies balancers own-dns rollouts walkthrough dist-test
GROUP.releases := earlier upgrades

# The parts that have passed with this commit and its uncommitted changes.
PASSED = $(TARGET)/nightly/$(shell { git rev-parse HEAD; git diff HEAD; git ls-files --others --exclude-standard | git hash-object --stdin-paths; } | sha256sum | cut -c1-16)

$(CARGO_DENY):
	@echo "installing cargo-deny $(CARGO_DENY_VERSION) into $(CACHE): it checks licences, sources and bans of dependencies"
	@# Its own release profile takes six minutes for a check of seconds.
	CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 CARGO_PROFILE_RELEASE_OPT_LEVEL=1 \
	    cargo install --locked --quiet cargo-deny --version $(CARGO_DENY_VERSION) --root $(CACHE)/cargo-deny-$(CARGO_DENY_VERSION)

.PHONY: licences
licences: $(CARGO_DENY) ## Licences, sources, bans and security advisories of dependencies
	cargo fetch --locked --quiet # cargo-deny reads every crate of the lock file, those of other systems too
	$(CARGO_DENY) --offline check bans licenses sources
	@if timeout 120 $(CARGO_DENY) fetch db; then $(CARGO_DENY) --offline check advisories; \
	else echo "warning: advisories were NOT checked, because their database cannot be reached" >&2; fi

.PHONY: vet-large
vet-large: ## `go vet` for the modules that are too large for `make check`
	$(call vet,$(LARGE_GO_MODULES))

.PHONY: macos
macos: $(ZIG)/bin/cargo-zigbuild ## The program compiles for macOS, with its C parts; it is not linked
	rustup target add aarch64-apple-darwin
	PATH=$(ZIG)/bin:$$PATH CARGO_INCREMENTAL=0 cargo-zigbuild check --locked -p tombolo \
	    --target aarch64-apple-darwin --target-dir $(TARGET)/macos

$(ZIG)/bin/cargo-zigbuild:
	python3 -m venv $(ZIG)
	$(ZIG)/bin/pip install --quiet cargo-zigbuild==0.25.1 ziglang==0.17.1

.PHONY: dist-test
dist-test: programs dist ## These files work in an empty folder, with Helm and skopeo, and in a real cluster; needs root
	@command -v skopeo >/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq --no-install-recommends skopeo; }
	TOMBOLO_DIST=$(abspath $(TARGET)/dist) $(OWN_TESTS)

# After a failure, the clusters stay for inspection.
.PHONY: walkthrough-kind
walkthrough-kind: ## The same in Kind, with the image of the Dockerfile; needs Docker, kind and kubectl
	timeout 150m tests/kubernetes/walkthrough kind

# The modules of the end-to-end tests that have time limits, as filters: `drains::`.
TIMED_E2E = $(shell git grep --files-with-matches time_limit tests/e2e/tests | cut -d/ -f4 | sed 's/\.rs$$//; s/$$/::/' | sort --unique)

.PHONY: late-writes
late-writes: build ## No write that a failover has reset undoes a later one: gaps, frozen proxies, drills and drains; TOMBOLO_SEED chooses them
	$(OWN_TESTS)

.PHONY: timing
timing: build release ## The tests that assert real times, and the end-to-end tests that have time limits; needs an idle machine and root
	$(OWN_TESTS)
	TOMBOLO_TIMING=1 $(RELEASED) cargo test --workspace --locked --test e2e -- --test-threads=1 $(TIMED_E2E)
	TOMBOLO_TIMING=1 $(RELEASED) $(MAKE) e2e ONLY='$(TIMED_E2E)'

.PHONY: sim
sim: ## The simulation alone; SEEDS=50
	TOMBOLO_SIM_SEEDS=$(SEEDS) cargo test --workspace --locked --profile $(SIM_PROFILE) --test seeds

.PHONY: sweep
sweep: ## 5,000 seeds of the simulation
	$(MAKE) sim SEEDS=5000 SIM_PROFILE=checked

# The names of the tests in the files that use proptest.
PROPERTY_TESTS = $(shell git grep --files-with-matches proptest -- '*.rs' | xargs grep --no-filename --after-context=3 '\[test\]' | \
    grep --only-matching --perl-regexp '^ *fn \K\w+')

.PHONY: properties
properties: ## The property tests with 256 cases each, and the laws of access rules with 2,000
	@PROPTEST_CASES=256 cargo test --workspace --locked --tests -- $(PROPERTY_TESTS)
	PROPTEST_CASES=2000 cargo test --workspace --locked --test meaning laws::

.PHONY: transparency
transparency: build release ## 2,000 generated scripts of clients and a server, with and without sidecars; dead hosts; needs root
	TOMBOLO_SEEDS=0..2000 $(RELEASED) NAMESPACES=1 ONLY=transparency::client_and_server tests/run-part e2e
	$(RELEASED) $(OWN_TESTS)

.PHONY: protocol-suites
protocol-suites: build ## h2spec and gRPC's interop tests: what passes directly must pass through gateways and sidecars
	go -C tests/e2e/programs mod download
	RUST_TEST_NOCAPTURE=1 NAMESPACES=1 $(OWN_TESTS) --test e2e

.PHONY: egress-seeds
egress-seeds: build ## 200 generated sets of ServiceEntries, rules and clients, with a sidecar and an egress gateway; needs root
	printf '%s\n' 0..50 50..100 100..150 150..200 | xargs -P 4 -I {} \
	    env TOMBOLO_EGRESS_SEEDS={} ONLY=generated_egress tests/run-part system

.PHONY: stories
stories: build release ## All stories of failure but the soak
	$(RELEASED) $(CHAOS)

# Make prints these commands, and so their seeds.
.PHONY: network-seeds
network-seeds: build release ## 20 generated links, beside plain TCP; NETWORK_SEEDS="…" for others
	echo $(NETWORK_SEEDS) | $(RELEASED) xargs -P 4 -n 1 $(NETWORK_TEST)

.PHONY: discovery-seeds
discovery-seeds: build release ## Brokers and agents on 50 generated links, a rolling restart, and a new broker for a full clusterset
	echo $(DISCOVERY_SEEDS) | $(RELEASED) xargs -P 2 -n 25 $(DISCOVERY_TEST)
	$(RELEASED) $(DISCOVERY_TEST) restart new-broker

.PHONY: verdicts-seeds
verdicts-seeds: build release ## 100 generated drains and drills beside real counts, and 50 drains with background errors
	echo $(VERDICTS_SEEDS) | $(RELEASED) xargs -P 2 -n 50 $(VERDICTS_TEST)
	$(RELEASED) $(VERDICTS_TEST) healthy

.PHONY: goodput-seeds
goodput-seeds: build release ## Failover keeps its limits in 2,772 simulated seeds, and 40 real ones agree with the simulation
	cargo run --release --locked -p tombolo-goodput -- 100000 2772
	seq 0 39 | $(RELEASED) xargs -P 4 -n 10 $(GOODPUT_TEST)

.PHONY: crowd
crowd: build release ## A gateway with 10,000 idle connections and 1,000 stopped readers keeps its budget, and serves others
	$(RELEASED) $(NETWORK_TEST) crowd

.PHONY: capacity
capacity: build release ## One sidecar, and one ingress gateway, each hold 10,000 connections to another cluster, also after churn
	$(RELEASED) $(NETWORK_TEST) full-sidecar full-edge

.PHONY: liveness
liveness: build release ## Calls leave a vanished cluster within a second and avoid a sick replica, and a link with loss stays up; needs root
	$(RELEASED) $(NETWORK_TEST) vanishing vanishing-kept short-gap lost-requests slow-connects busy-channel sick-replica lossy

.PHONY: old-kernel
old-kernel: build release $(CACHE)/old-kernel ## In QEMU with Debian's kernel: a drill, the capture rules, refusals, and a proxy of node mode
	@for program in qemu-system-x86_64 busybox apparmor_parser; do command -v $$program >/dev/null || { $(SUDO) apt-get update -qq; \
	    $(SUDO) apt-get install -y -qq --no-install-recommends qemu-system-x86 busybox-static apparmor; }; done
	OLD_KERNEL=$(CACHE)/old-kernel tests/run-part system --test redirection
	OLD_KERNEL=$(CACHE)/old-kernel $(RELEASED) $(OWN_TESTS) --test old-kernel

# The package is unpacked, not installed.
$(CACHE)/old-kernel:
	$(SUDO) apt-get update -qq
	$(SUDO) apt-get install -y -qq kmod
	rm -rf $@.new
	mkdir -p $@.new
	cd $@.new && apt-get download $$(apt-cache depends linux-image-amd64 | awk '/Depends: linux-image/ { print $$2 }')
	dpkg-deb --extract $@.new/*.deb $@.new
	depmod --basedir $@.new $$(ls $@.new/lib/modules)
	mv $@.new $@

.PHONY: soak
soak: build release ## 18 minutes of churn: memory, file descriptors and disk stay flat
	$(RELEASED) $(CHAOS) --share soak --soak-minutes 18

.PHONY: search
search: ## 45 seconds of search by each fuzz target
	$(MAKE) fuzz FUZZ_SECONDS=45

.PHONY: fuzz
fuzz: $(CARGO_FUZZ) ## Every surface that takes in what others send: the corpus, then a search of FUZZ_SECONDS for each; TARGETS="…" for some
	cargo test --workspace --locked --test replay
	CARGO_FUZZ=$(CARGO_FUZZ) tests/fuzz/search $(FUZZ_SECONDS) $(TARGETS)

$(CARGO_FUZZ):
	@echo "installing cargo-fuzz $(CARGO_FUZZ_VERSION) into $(CACHE): it builds fuzz targets"
	cargo install --locked --quiet cargo-fuzz --version $(CARGO_FUZZ_VERSION) --root $(CACHE)/cargo-fuzz-$(CARGO_FUZZ_VERSION)

.PHONY: browser
browser:
	@command -v chromedriver >/dev/null || { $(SUDO) apt-get update -qq; \
	    $(SUDO) apt-get install -y -qq --no-install-recommends chromium chromium-driver fonts-dejavu-core; }

.PHONY: integrations
integrations: build browser $(OAUTH2_PROXY) ## With Chromium, Prometheus, the OpenTelemetry collector, OPA and oauth2-proxy; needs micromamba; pictures of the dashboard are in target/screenshots
	@command -v prometheus >/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq --no-install-recommends prometheus; }
	OAUTH2_PROXY=$(OAUTH2_PROXY) $(OWN_TESTS)

.PHONY: authorities
authorities: control-planes $(VAULT) ## Vault, a Secret in Istio's form and a mock of cert-manager sign the root; needs micromamba
	VAULT=$(VAULT) $(OWN_TESTS)

# Installs the package $(1) in the version $(2).
define conda
	@command -v micromamba >/dev/null || { echo "micromamba is needed to install $(1) from conda-forge, and is not on the PATH" >&2; exit 1; }
	micromamba create --yes --quiet --prefix $(CACHE)/$(1)-$(2) --channel conda-forge $(1)=$(2)
endef

$(VAULT):
	$(call conda,vault,$(VAULT_VERSION))

$(OAUTH2_PROXY):
	$(call conda,oauth2-proxy,$(OAUTH2_PROXY_VERSION))

# These parts only run their tests, with the release program in real clusters. They need root.
IN_CLUSTERS := walkthrough gitops scheduled-drills existing-application gateways mesh-conformance edge-conformance edge edge-scale applications node-mode node-mode-failures \
    node-mode-clusters node-mode-installation node-mode-servers node-mode-conformance node-agent outage drains spot-nodes \
    real-verdicts kept-connections policies balancers own-dns recovery production rollouts shared-network standby-drain standby-gitops standby-loss standby-price

.PHONY: $(IN_CLUSTERS)
$(IN_CLUSTERS): programs release
	$(RELEASED) $(OWN_TESTS)

walkthrough: ## The commands of the manual's first five tasks, as they are written, in real clusters
gitops: ## The page on GitOps: Helm makes a clusterset, and a reconciler rebuilds a member
scheduled-drills: ## CronJobs of the brokers' chart prove the sample application, and stop at a broken standby
existing-application: ## The page on existing applications, without and with the mesh: each service fails; drills and drains agree
gateways: ## Real clusters with equal address ranges, and brokers in a cluster: founded, upgraded, replaced
mesh-conformance: ## Gateway API's own suite for service meshes alone, over IPv4 and over IPv6
edge-conformance: ## Gateway API's own suite for Gateways: all five profiles
edge: ## The edge in two real clusters under traffic: its rollout, a lost controller, failover, Istio's Gateway
edge-scale: ## The edge with 5,000 routes: the time until a new one serves, changes under load, memory
applications: ## nginx, PostgreSQL and Redis behind sidecars with strict mTLS: rollouts, callers' addresses, probes
node-mode: ipset ## Running pods join node mode, get three new proxies and leave, without a lost call
node-mode-failures: ipset ## Node mode with crashes, an eviction, a reboot, pods that cannot join, and 100 deleted pods
node-mode-clusters: ## Node mode between two clusters: a drain, `verify` and `leave`
node-mode-installation: ## Adding and removing node mode, with commands and with Helm
node-mode-servers: ipset ## The tests of sidecars, with the servers in node mode
node-mode-conformance: ipset ## Gateway API's suite for service meshes in node mode
node-agent: ## Pods of a restricted namespace get their rules from the node agent: before it runs, and after a reboot
outage: ## Pods with sidecars work for ten minutes without agents and brokers
drains: ## A drain, a failback, and the failover of a Service's own name, under traffic in real clusters
spot-nodes: ## Calls leave a spot node before its end, in real clusters
real-verdicts: ## Drills, a closing drain, a dead node and the findings of `status` and `check`, in real clusters
kept-connections: ## A Go pool and a gRPC channel without sidecars: failover, a rollout of gateways, failback and a drain, in real clusters
policies: ipset ## `verify` in clusters that enforce NetworkPolicies, and the causes that it names
balancers: ## An upgrade under traffic, behind load balancers that behave like those of AKS, GKE and EKS
own-dns: ## `verify` where pods ask Tombolo's DNS themselves, privileged namespaces are forbidden, and a cluster is drained
recovery: ## A lost hub is restored by the runbook, and a restored copy of a member takes no calls
production: ## `leave` under traffic, lost brokers and agents, and the commands that find causes
rollouts: ## Ten rollouts of Tombolo fail no request
shared-network: ## Sidecars in three clusters of one network connect directly, and fail over in a drill, a loss and a drain
standby-drain: ## A drain waits for the pods of a standby, follows priorities, and moves public calls
standby-gitops: ## Floors hold while Helm and the library of Flux apply the manifests
standby-loss: ## A standby scales up after the loss of the primary
standby-price: ## Pods follow a change of prices

.PHONY: standby
standby: standby-drain standby-gitops standby-loss standby-price ## Pods and public traffic follow drains, losses and prices, in real clusters

.PHONY: kubernetes
kubernetes: programs ## The test bed itself, and Tombolo on the oldest Kubernetes that is supported; needs root
	$(OWN_TESTS)

.PHONY: flat
flat: programs ## Real clusters of one network under traffic: outages of agents, API servers and etcd, an upgrade, leaving; needs root
	$(OWN_TESTS)

.PHONY: conformance
conformance: programs release ## The MCS API's own suite alone, in clusters of any kind; FAMILIES=single|dual PROXY_MODE=iptables|nftables NETWORK=flat|gateway; needs root
	$(RELEASED) $(TARGET)/debug/conformance

# `make clusters` runs the suite on a flat network.
.PHONY: conformance-apart
conformance-apart: ## The same suite in clusters that reach each other only through gateways
	NETWORK=gateway $(MAKE) conformance

.PHONY: mesh-suite-of-day
mesh-suite-of-day: ## Gateway API's suite for service meshes: over IPv4, over IPv6 or in node mode, by the day
	case $$(( $$(date --utc --date=$(DAY) +%s) / 86400 % 3 )) in \
	    0) $(MAKE) mesh-conformance ONLY=over_ipv4;; \
	    1) $(MAKE) mesh-conformance ONLY=over_ipv6;; \
	    2) $(MAKE) node-mode-conformance;; \
	esac

.PHONY: egress
egress: programs ## An egress gateway in a real cluster: source address, client certificate, its rollout under traffic; needs root
	$(OWN_TESTS)

.PHONY: sidecars
sidecars: programs release ## Sidecars behind an ingress controller, after a reboot, and the time that they add to a start; needs root
	$(RELEASED) $(OWN_TESTS)

.PHONY: databases
databases: programs release $(PREVIOUS) $(DATABASES)/bin/mongod ## PostgreSQL, MongoDB and etcd over two real clusters: an upgrade, a restart, a dead primary; needs root and micromamba
	DATABASES=$(DATABASES) TOMBOLO_EARLIER_BIN=$(PREVIOUS) $(RELEASED) $(OWN_TESTS)

$(DATABASES)/bin/mongod:
	micromamba create --yes --quiet --prefix $(DATABASES) --channel conda-forge $(DATABASE_PACKAGES)

# For clusters that enforce NetworkPolicies.
.PHONY: ipset
ipset:
	@command -v ipset >/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq ipset; }

.PHONY: installer
installer: control-planes ## `join`, `upgrade`, `leave` and the chart, with real API servers
	JOBS=4 $(OWN_TESTS)

.PHONY: platforms
platforms: control-planes ## The installation against API servers that imitate AKS, EKS, GKE, Kind and k3s, and as GitOps tools apply it
	JOBS=4 $(OWN_TESTS)

.PHONY: cilium
cilium: control-planes ## Cilium's own service logic keeps a gateway that stops, or whose exporting cluster goes
	$(OWN_TESTS)

.PHONY: upgrades
upgrades: programs ipset release $(PREVIOUS) ## The broker, members and sidecars of the previous release are upgraded under traffic, in real clusters; needs root
	TOMBOLO_EARLIER_BIN=$(PREVIOUS) $(RELEASED) $(OWN_TESTS)

.PHONY: broker-chart
broker-chart: programs release $(PREVIOUS) ## The brokers' chart with Helm: interruptions, upgrades, lost disks, a group of the previous release; needs root
	TOMBOLO_EARLIER_BIN=$(PREVIOUS) $(RELEASED) $(OWN_TESTS)

.PHONY: access
access: programs ## Access rules, their preview, the tap, costs and the dashboard in two real clusters; needs root
	$(OWN_TESTS)

.PHONY: same-callers
same-callers: programs ipset ## Gateways serve exactly the calls that kube-router and sidecars allow directly; TOMBOLO_SEED chooses the policies; needs root
	$(OWN_TESTS)

.PHONY: flagger
flagger: programs ## Flagger promotes a good canary and rolls back a bad one in a real cluster, by the metrics in Prometheus; needs root
	@command -v prometheus >/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq --no-install-recommends prometheus; }
	$(OWN_TESTS)

.PHONY: istio
istio: build istio-tools ## Sidecars agree with Istio's generator and Envoy on 100 cases for each of ISTIO_SEEDS, by default ten new ones; needs root
	$(ORACLE) record --check
	$(ORACLE) compare --shrink $(ISTIO_SEEDS)

.PHONY: istio-record
istio-record: istio-tools ## Store Istio's answers for `istio-replay`; needs root
	$(ORACLE) record

# The generator is not optimised. Its first build takes five minutes nevertheless.
.PHONY: istio-tools
istio-tools: $(ORACLE_PYTHON)
	$(ORACLE_ENV)/bin/pip install --quiet --requirement tests/conformance/istio/requirements-nightly.txt
	CGO_ENABLED=0 go -C tests/conformance/istio/generator build -mod=readonly -buildvcs=false -trimpath -gcflags='all=-N -l -dwarf=false' \
	    -ldflags='-s -w' -o $(CACHE)/istio-generator .

# Runs the previous release in the cluster $(1) of the lab.
previous_in = TOMBOLO_EARLIER_BIN=$(PREVIOUS) TOMBOLO_EARLIER_CLUSTER=$(1) $(RELEASED)
MIXED_STORIES := $(CHAOS) --traffic-percent 30 --out target/chaos-earlier cluster-vanishes gateway-killed

# In the stories, aks-westeurope fails, and gke-us-central1 calls it.
.PHONY: earlier
earlier: build release $(PREVIOUS) ## With the previous release: failover in both directions, an upgrade of brokers under writes, and mixed sidecars; needs root
	$(call previous_in,aks-westeurope) $(MIXED_STORIES)
	$(call previous_in,gke-us-central1) $(MIXED_STORIES)
	$(call previous_in,aks-westeurope) $(DISCOVERY_TEST) upgrade
	TOMBOLO_EARLIER_BIN=$(PREVIOUS) $(RELEASED) $(OWN_TESTS)

# The program of an earlier commit. It is not optimised, because the tests need its protocols and not its speed. All commits share the
# builds of their dependencies, and `--touch` makes cargo build the rest again.
$(CACHE)/earlier-%/tombolo:
	rm -rf $(TARGET)/earlier/source
	mkdir -p $(TARGET)/earlier/source
	git archive $* | tar --extract --touch --directory $(TARGET)/earlier/source
	cd $(TARGET)/earlier/source && CARGO_INCREMENTAL=0 cargo build --locked -p tombolo --target-dir .. \
	    --config profile.dev.debug=false --config profile.dev.package.aws-lc-sys.opt-level=3
	install -D $(TARGET)/earlier/debug/tombolo $@

.PHONY: scale
scale: programs ## The agent at real API servers: an export's way in three clusters, thousands of services, lost gateways
	$(OWN_TESTS) --profile checked --test api

.PHONY: bench-smoke
bench-smoke: release ## That everything `bench` measures can be measured, and nothing answers wrongly; no figures
	$(BENCH) install $(WORKS)
	$(BENCH) run --smoke $(WORKS)

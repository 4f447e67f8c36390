# The parts of `make nightly`, other slow tests, and what they need. `make parts` lists them.

CARGO_DENY_VERSION := 0.20.2
CARGO_DENY := $(CACHE)/cargo-deny-$(CARGO_DENY_VERSION)/bin/cargo-deny
CARGO_FUZZ_VERSION := 0.13.1
CARGO_FUZZ := $(CACHE)/cargo-fuzz-$(CARGO_FUZZ_VERSION)/bin/cargo-fuzz
VAULT_VERSION := 2.0.1
VAULT := $(CACHE)/vault-$(VAULT_VERSION)/bin/vault
OAUTH2_PROXY_VERSION := 7.15.1
OAUTH2_PROXY := $(CACHE)/oauth2-proxy-$(OAUTH2_PROXY_VERSION)/bin/oauth2-proxy
# conda-forge has no standard library for macOS in the version of `rust-toolchain.toml`.
MACOS_RUST_VERSION := 1.96.0
MACOS_RUST := $(CACHE)/rust-macos-$(MACOS_RUST_VERSION)
ZIG := $(CACHE)/zig
# Raise the number when the versions change.
DATABASES := $(CACHE)/databases-1
DATABASE_PACKAGES := postgresql=18 mongodb=8 etcd=3.4 python=3.14 psycopg=3 pymongo=4
ISTIO_SEEDS ?= $(addprefix $(shell date +%F)-,0 1 2 3 4 5 6 7 8 9)
# The release that new clusters must work with.
EARLIER := $(CACHE)/earlier-38f2513/tombolo
# The first commit with sidecars in pods.
EARLIER_SIDECARS := $(CACHE)/earlier-564efce/tombolo
# The first release with the mesh.
EARLIER_MESH := $(CACHE)/earlier-51573a5/tombolo
# The last release whose flows have no credit.
EARLIER_TUNNELS := $(CACHE)/earlier-f6a05472/tombolo
# The release before this version.
PREVIOUS := $(CACHE)/earlier-0db1b19a/tombolo
RELEASES := $(EARLIER) $(EARLIER_MESH) $(EARLIER_TUNNELS) $(PREVIOUS)
FUZZ_SECONDS ?= 3
NETWORK_SEED_PARTS := $(addprefix network-seeds-,0 20 40 60 80)

# What CI has no time for. Each part takes at most 20 minutes and runs on its own.
NIGHTLY := licences vet-large sweep transparency egress-seeds stories $(NETWORK_SEED_PARTS) discovery-seeds-0 \
    discovery-seeds-50 verdicts-seeds-0 verdicts-seeds-100 goodput-seeds crowd capacity liveness soak search integrations authorities kubernetes flat \
    gateways conformance mesh-conformance edge-conformance edge egress edge-scale applications sidecars node-agent outage \
    scale drains spot-nodes real-verdicts platforms policies cilium balancers own-dns recovery production rollouts upgrades access shared-network flagger istio earlier \
    standby-drain standby-loss standby-price walkthrough \
    node-mode node-mode-failures node-mode-clusters node-mode-servers node-mode-conformance \
    node-mode-installation \
    earlier-brokers databases macos dist-test bench-smoke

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
macos: $(MACOS_RUST)/bin/cargo $(ZIG)/bin/cargo-zigbuild ## The program compiles for macOS, with its C parts; it is not linked; needs micromamba
	PATH=$(ZIG)/bin:$(MACOS_RUST)/bin:$$PATH CARGO_INCREMENTAL=0 cargo-zigbuild check --locked -p tombolo \
	    --target aarch64-apple-darwin --target-dir $(TARGET)/macos

$(MACOS_RUST)/bin/cargo:
	micromamba create --yes --quiet --prefix $(MACOS_RUST) --channel conda-forge \
	    rust=$(MACOS_RUST_VERSION) rust-std-aarch64-apple-darwin=$(MACOS_RUST_VERSION)

$(ZIG)/bin/cargo-zigbuild:
	python3 -m venv $(ZIG)
	$(ZIG)/bin/pip install --quiet cargo-zigbuild==0.24.1 ziglang==0.17.1

.PHONY: dist-test
dist-test: programs dist ## These files work in an empty folder, with Helm and skopeo, and in a real cluster; needs root
	@command -v skopeo >/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq --no-install-recommends skopeo; }
	TOMBOLO_DIST=$(abspath $(TARGET)/dist) cargo test --workspace --locked --test mesh -- --ignored --nocapture dist::

.PHONY: walkthrough
walkthrough: programs release ## The commands of the manual's first five tasks, as they are written, in real clusters; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture walkthrough::

# The page names the folder `target`. After a failure, the clusters stay for inspection.
.PHONY: walkthrough-kind
walkthrough-kind: ## The same in Kind, with the files of `make dist`; needs Docker, kind and kubectl
	env --unset=CARGO_TARGET_DIR timeout 90m tests/kubernetes/walkthrough kind

.PHONY: sweep
sweep: ## 5,000 seeds of the simulation
	$(MAKE) sim SEEDS=5000 SIM_PROFILE=checked

.PHONY: transparency
transparency: build release ## 2,000 generated scripts of clients and a server, with and without sidecars; dead hosts; needs root
	TOMBOLO_SEEDS=0..2000 $(RELEASED) cargo test --workspace --locked --test e2e -- --test-threads=1 transparency::client_and_server
	$(RELEASED) cargo test --workspace --locked --test e2e -- --ignored dead_hosts::

.PHONY: egress-seeds
egress-seeds: build ## 200 generated sets of ServiceEntries, rules and clients, with a sidecar and an egress gateway; needs root
	printf '%s\n' 0..50 50..100 100..150 150..200 | xargs -P 4 -I {} \
	    env TOMBOLO_EGRESS_SEEDS={} cargo test --workspace --locked --lib generated_egress

.PHONY: stories
stories: build release ## All stories of failure but the soak
	$(RELEASED) $(CHAOS) --share nightly

.PHONY: network-seeds $(NETWORK_SEED_PARTS)
network-seeds: $(NETWORK_SEED_PARTS) ## 100 seeds of the same test as `network`
$(NETWORK_SEED_PARTS): network-seeds-%: build release
	$(RELEASED) $(NETWORK_TEST) $$(seq $* $$(($* + 19)))

.PHONY: discovery-seeds discovery-seeds-0 discovery-seeds-50
discovery-seeds: discovery-seeds-0 discovery-seeds-50 ## 100 seeds of the same test as `discovery`, and a new broker for a full clusterset
discovery-seeds-0 discovery-seeds-50: discovery-seeds-%: build release
	seq $* $$(($* + 49)) | $(RELEASED) xargs -P 2 -n 25 $(DISCOVERY_TEST)
	$(if $(filter 0,$*),$(RELEASED) $(DISCOVERY_TEST) new-broker)

.PHONY: verdicts-seeds verdicts-seeds-0 verdicts-seeds-100
verdicts-seeds: verdicts-seeds-0 verdicts-seeds-100 ## 200 seeds of the same test as `verdicts`, and 50 drains with background errors
verdicts-seeds-0 verdicts-seeds-100: verdicts-seeds-%: build release
	seq $* $$(($* + 99)) | $(RELEASED) xargs -P 2 -n 50 $(VERDICTS_TEST)
	$(if $(filter 0,$*),$(RELEASED) $(VERDICTS_TEST) healthy)

.PHONY: goodput-seeds
goodput-seeds: build release ## 2,000 simulated and 60 real seeds of the same test as `goodput`
	$(RELEASED) $(GOODPUT_TEST) simulated-2000
	seq 0 59 | $(RELEASED) xargs -P 4 -n 15 $(GOODPUT_TEST)

.PHONY: crowd
crowd: build release ## A gateway with 10,000 idle connections and 1,000 stopped readers keeps its budget, and serves others
	$(RELEASED) $(NETWORK_TEST) crowd

.PHONY: capacity
capacity: build release ## One sidecar, and one ingress gateway, each hold 10,000 connections to another cluster, also after churn
	$(RELEASED) $(NETWORK_TEST) full-sidecar full-edge

.PHONY: liveness
liveness: build release ## Calls leave a vanished cluster within a second and avoid a sick replica, and a link with loss stays up; needs root
	$(RELEASED) $(NETWORK_TEST) vanishing sick-replica lossy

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
	OAUTH2_PROXY=$(OAUTH2_PROXY) cargo test --workspace --locked --test e2e -- --ignored --test-threads=1 access:: edge:: observability::

.PHONY: authorities
authorities: control-planes $(VAULT) ## Vault, a Secret in Istio's form and a stand-in for cert-manager sign the root; needs micromamba
	VAULT=$(VAULT) cargo test --workspace --locked --test e2e -- --ignored --test-threads=1 ca::sources::

# Installs the package $(1) in the version $(2).
define conda
	@command -v micromamba >/dev/null || { echo "micromamba is needed to install $(1) from conda-forge, and is not on the PATH" >&2; exit 1; }
	micromamba create --yes --quiet --prefix $(CACHE)/$(1)-$(2) --channel conda-forge $(1)=$(2)
endef

$(VAULT):
	$(call conda,vault,$(VAULT_VERSION))

$(OAUTH2_PROXY):
	$(call conda,oauth2-proxy,$(OAUTH2_PROXY_VERSION))

.PHONY: kubernetes
kubernetes: programs ## The test bed itself, and Tombolo on the oldest Kubernetes that is supported; needs root
	cargo test --workspace --locked --test testbed --test control_plane -- --test-threads=1
	cargo test --workspace --locked --test '*' -- --ignored --test-threads=1 oldest

.PHONY: flat
flat: programs ## Real clusters of one network under traffic: outages of agents, API servers and etcd, an upgrade, leaving; needs root
	cargo test --workspace --locked --test flat -- --ignored --nocapture

.PHONY: gateways
gateways: programs release ## Real clusters with equal address ranges, and brokers in a cluster: founded, upgraded, replaced; needs root
	$(RELEASED) cargo test --workspace --locked --test gateways --test brokers -- --test-threads=1 --nocapture

.PHONY: conformance
conformance: programs release ## The MCS API's own suite alone, in clusters of any kind; FAMILIES=single|dual PROXY_MODE=iptables|nftables NETWORK=flat|gateway; needs root
	$(RELEASED) $(TARGET)/debug/conformance

.PHONY: mesh-conformance
mesh-conformance: programs release ## Gateway API's own suite for service meshes alone, over IPv4 and over IPv6; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh_api -- --include-ignored --skip node_mode --test-threads=1 --nocapture

.PHONY: edge-conformance
edge-conformance: programs release ## Gateway API's own suite for Gateways: all five profiles; needs root
	$(RELEASED) cargo test --workspace --locked --test edge_api -- --include-ignored --test-threads=1 --nocapture

.PHONY: edge
edge: programs release ## The edge in two real clusters under traffic: its rollout, a lost controller, failover, Istio's Gateway; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture edge::

.PHONY: egress
egress: programs ## An egress gateway in a real cluster: source address, client certificate, its rollout under traffic; needs root
	cargo test --workspace --locked --test mesh -- --ignored --nocapture egress::

.PHONY: edge-scale
edge-scale: programs release ## The edge with 5,000 routes: the time until a new one serves, changes under load, memory; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture edge_scale::

.PHONY: sidecars
sidecars: programs release $(EARLIER_SIDECARS) ## Sidecars with agents of an earlier version, behind an ingress controller, after a reboot, and the time that they add to a start; needs root
	TOMBOLO_EARLIER_BIN=$(EARLIER_SIDECARS) \
	    $(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture sidecars::

.PHONY: applications
applications: programs release ## nginx, PostgreSQL and Redis behind sidecars with strict mTLS: rollouts, callers' addresses, probes; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture applications::

.PHONY: databases
databases: programs release $(PREVIOUS) $(DATABASES)/bin/mongod ## PostgreSQL, MongoDB and etcd over two real clusters: an upgrade, a restart, a dead primary; needs root and micromamba
	DATABASES=$(DATABASES) TOMBOLO_EARLIER_BIN=$(PREVIOUS) \
	    $(RELEASED) cargo test --workspace --locked --test databases -- --ignored --nocapture

$(DATABASES)/bin/mongod:
	micromamba create --yes --quiet --prefix $(DATABASES) --channel conda-forge $(DATABASE_PACKAGES)

# For clusters that enforce NetworkPolicies.
.PHONY: ipset
ipset:
	@command -v ipset >/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq ipset; }

.PHONY: node-mode
node-mode: ipset programs release ## Running pods join node mode, get three new proxies and leave, without a lost call; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture node_mode::connections::

.PHONY: node-mode-failures
node-mode-failures: ipset programs release ## Node mode with crashes, a reboot, pods that cannot join, and 100 deleted pods; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture node_mode::failures::

.PHONY: node-mode-clusters
node-mode-clusters: programs release ## Node mode between two clusters: a drain, `verify` and `leave`; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture node_mode::clusters::

.PHONY: node-mode-installation
node-mode-installation: programs release ## Adding and removing node mode, with commands and with Helm; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture node_mode::installation::

.PHONY: node-mode-servers
node-mode-servers: ipset programs release ## The tests of sidecars, with the servers in node mode; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture node_mode::servers_

.PHONY: node-mode-conformance
node-mode-conformance: ipset programs release ## Gateway API's suite for service meshes in node mode; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh_api -- --ignored --test-threads=1 --nocapture node_mode

.PHONY: node-agent
node-agent: programs release ## Pods of a restricted namespace get their rules from the node agent: before it runs, and after a reboot; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture node_agent::

.PHONY: outage
outage: programs release ## Pods with sidecars work for ten minutes without agents and brokers; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture outage::

.PHONY: drains
drains: programs release ## A drain, a failback, and the failover of a Service's own name, under traffic in real clusters; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture drains:: --skip calls_leave_a_node

.PHONY: spot-nodes
spot-nodes: programs release ## Calls leave a spot node before its end, in real clusters; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture drains::calls_leave_a_node

.PHONY: real-verdicts
real-verdicts: programs release ## Drills, a closing drain, a dead node and the findings of `status` and `check`, in real clusters; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture verdicts::

.PHONY: standby standby-drain standby-loss standby-price
standby: standby-drain standby-loss standby-price ## Pods and public traffic follow drains, losses and prices, in real clusters; needs root
standby-drain standby-loss standby-price: standby-%: tools programs release
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture standby::$*::

.PHONY: platforms
platforms: control-planes ## The installation against API servers that imitate AKS, EKS, GKE, Kind and k3s, and as GitOps tools apply it
	cargo test --workspace --locked --test install -- --ignored --test-threads=4 platforms:: gitops::manifests_with_the_policy

.PHONY: policies
policies: ipset programs release ## `verify` in clusters that enforce NetworkPolicies, and the causes that it names; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture cloud::policies::

.PHONY: cilium
cilium: control-planes ## Cilium's own service logic keeps the gateway when an exporting cluster goes
	cargo test --workspace --locked --test api -- --ignored cilium::

.PHONY: balancers
balancers: programs release ## An upgrade under traffic, behind load balancers that behave like those of AKS, GKE and EKS; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture cloud::balancers::

.PHONY: own-dns
own-dns: programs release ## `verify` where pods ask Tombolo's DNS themselves, privileged namespaces are forbidden, and a cluster is drained; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture cloud::own_dns::

.PHONY: recovery
recovery: programs release ## A lost hub is restored by the runbook, and a restored copy of a member takes no calls; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture cloud::recovery::

.PHONY: production
production: programs release ## `leave` under traffic, lost brokers and agents, and the commands that find causes; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture production:: --skip rollouts:: --skip upgrade::

.PHONY: rollouts
rollouts: programs release ## Ten rollouts of Tombolo fail no request; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture production::rollouts::

.PHONY: upgrades
upgrades: programs release $(EARLIER_MESH) $(PREVIOUS) ## Upgrades of real clusters under traffic; needs root
	for earlier in $(EARLIER_MESH) $(PREVIOUS); do \
	    TOMBOLO_EARLIER_BIN=$$earlier \
	        $(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture production::upgrade::; \
	done

.PHONY: access
access: programs ## Access rules, their preview, the tap, costs and the dashboard in two real clusters; needs root
	cargo test --workspace --locked --test mesh -- --ignored --test-threads=1 --nocapture access::

.PHONY: shared-network
shared-network: programs release ## Sidecars in three clusters of one network connect directly, and fail over in a drill, a loss and a drain; needs root
	$(RELEASED) cargo test --workspace --locked --test mesh -- --ignored --nocapture end_to_end::

.PHONY: flagger
flagger: programs ## Flagger promotes a good canary and rolls back a bad one in a real cluster, by the metrics in Prometheus; needs root
	@command -v prometheus >/dev/null || { $(SUDO) apt-get update -qq; $(SUDO) apt-get install -y -qq --no-install-recommends prometheus; }
	cargo test --workspace --locked --test mesh -- --ignored --nocapture flagger::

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

.PHONY: earlier
earlier: build release $(RELEASES) ## Clusters of this version and of each release fail over to each other, and their sidecars call each other
	for earlier in $(RELEASES); do \
	    for cluster in aks-westeurope gke-us-central1; do \
	        TOMBOLO_EARLIER_BIN=$$earlier TOMBOLO_EARLIER_CLUSTER=$$cluster \
	            $(RELEASED) $(CHAOS) --traffic-percent 30 --out target/chaos-earlier cluster-vanishes gateway-killed; \
	    done; \
	done
	for earlier in $(EARLIER_TUNNELS) $(PREVIOUS); do \
	    TOMBOLO_EARLIER_BIN=$$earlier \
	        $(RELEASED) cargo test --workspace --locked --test e2e -- --ignored earlier::earlier_sidecars_and_new_ones; \
	done
	TOMBOLO_EARLIER_BIN=$(EARLIER_MESH) \
	    $(RELEASED) cargo test --workspace --locked --test e2e -- --ignored --test-threads=1 earlier::

.PHONY: earlier-brokers
earlier-brokers: build release $(RELEASES) ## Groups of each release are upgraded broker by broker, under writes; needs root
	for earlier in $(RELEASES); do \
	    TOMBOLO_EARLIER_BIN=$$earlier TOMBOLO_EARLIER_CLUSTER=aks-westeurope $(RELEASED) $(DISCOVERY_TEST) upgrade; \
	done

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
	cargo test --workspace --locked --profile checked --test api -- --ignored --nocapture --test-threads 1 propagation:: scale::

.PHONY: bench-smoke
bench-smoke: bench-tools ## That everything `bench` measures can be measured, and nothing answers wrongly; no figures
	TOMBOLO_DIST_BIN=$(RELEASE)/tombolo $(BENCH) run --smoke $(WORKS)

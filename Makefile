# Bare `make` lists the targets. Everything that a target needs and Go cannot fetch is installed by scripts/deps.

GO          ?= go
BIN         ?= bin/millrace
VERSION     ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
COMMIT      ?= $(shell git describe --always --abbrev=40 --exclude "*" --dirty 2>/dev/null)
# Without tables for debuggers the binary is a third smaller; stack traces and profiles do not need them.
LDFLAGS     := -s -w -X github.com/millrace-mq/millrace/internal/node.Version=$(VERSION:v%=%) -X main.commit=$(COMMIT)
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
# The profile that the compiler optimizes releases by: see `make pgo`. Other builds have none, as it makes
# the first one twice as long. `make build PGO=cmd/millrace/release.pgo` and `make release PGO=off` change that.
PGO         ?= off
release deb: PGO = cmd/millrace/release.pgo
IMAGE       ?= millrace:dev
# How long each fuzz target runs, and how long all of them may take together: 8 s each on two cores. `make ci`
# has to end within 25 minutes on a machine that is busy with other things too; what it does up to `make test` takes 6 beside this.
# For a search take more.
FUZZTIME    ?= 60s
FUZZBUDGET  ?= 120s

# Millrace is Go alone, so that its binary runs on any Linux. With C at hand Pebble would take zstd in C, half a minute of compiling.
export CGO_ENABLED ?= 0

# What scripts/deps found in no package of Debian.
export PATH := $(PATH):$(CURDIR)/bin/conda/bin

.DEFAULT_GOAL := help
.PHONY: help build run demo image deb release release-test deps test test-short race lint fuzz docs site page cover bench-go bench-ratio bench-peers bench-durable bench-cluster bench-rankings bench-history bench-bridge bench-restart crash pages failover kubernetes upgrade storm million bridge-proof faults sizing chaos scenarios powerloss simulate profile pgo ci clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## build the one binary, bin/millrace
	@test -e $(BIN) || echo "The first build compiles the libraries too: a minute or two, in which nothing more is said."
	$(GO) build -trimpath -pgo $(PGO) -ldflags '$(LDFLAGS)' -o $(BIN) ./cmd/millrace

run: build ## build and start a broker: MQTT on :1883, admin on 127.0.0.1:18083
	$(BIN) serve

demo: build ## watch three nodes under load, and kill them: nothing is lost
	$(BIN) demo

image: build ## a container image, without a daemon: bin/millrace-image.tar (IMAGE=name:tag)
	$(GO) run ./tools/image -binary $(BIN) -tag $(IMAGE) -o bin/millrace-image.tar

deb: ## a Debian package with a systemd unit, into bin
	$(GO) run ./tools/release -pgo $(PGO) -deb -version "$$(scripts/debversion $(if $(filter file,$(origin VERSION)),,$(VERSION)))" -platforms linux/$(shell $(GO) env GOARCH) -o bin -ldflags '$(LDFLAGS)'

RELEASES ?= bin/release
release: ## all of a release, into RELEASES/vVERSION: make release VERSION=0.9.0 (PLATFORMS=linux/amd64,linux/arm64: for these; URL= of who has RELEASES)
	$(GO) run ./tools/release -pgo $(PGO) -version '$(if $(filter file,$(origin VERSION)),,$(VERSION))' -ldflags '$(LDFLAGS)' -o $(RELEASES) $(if $(PLATFORMS),-platforms $(PLATFORMS)) $(if $(URL),-url '$(URL)')

release-test: ## install releases on bare systems, upgrade them from commit OLD and go back, all with data
	$(GO) test ./test/release -v -count 1 -timeout 60m -old $(OLD)

deps: ## install what the tests need beside Go (Debian packages; quick when they are there)
	@scripts/deps

test: deps ## vet and test everything
	$(GO) vet ./...
	$(GO) test -tags planted -run Planted ./internal/wal
	[ "$$($(GO) env GOOS)/$$($(GO) env GOARCH)" != linux/amd64 ] || GOARCH=386 $(GO) test ./internal/config # 32 bits, as on small ARM boards
	$(GO) test -timeout 30m ./... # test/cluster takes more than the default on a busy machine

test-short: ## only the quick tests, nothing to install
	$(GO) test -short ./...

# Clusters of processes take minutes under it: CGO_ENABLED=1 go test -race ./test/cluster
RACE        ?= ./...
race: ## the tests under the race detector, but for clusters of processes (RACE=./internal/broker: of these packages)
	CGO_ENABLED=1 $(GO) test -race -short -tags pebblegozstd $$($(GO) list $(RACE) | grep -vE 'internal/(lint|chaos|sim)|test/(cluster|scenario|deploy)')

lint: ## gofmt, vet, staticcheck, the house rules; golangci-lint where it is installed
	@scripts/lint $(STATICCHECK)

fuzz: ## every fuzz target for FUZZTIME, all within FUZZBUDGET
	@scripts/fuzz $(FUZZTIME) $(FUZZBUDGET)

docs: ## write the generated pages again (configuration, metrics, ...)
	$(GO) generate ./...

site: ## a site with a search from README.md and docs, into bin/site; its links are checked
	@scripts/site

page: ## build the page of the admin listener again, from internal/admin/web/src
	cd internal/admin/web && $(GO) run ./build

cover: ## statement coverage per package
	$(GO) test -short -coverprofile=cover.out ./... && $(GO) tool cover -func=cover.out | tail -n 1

bench-go: ## Go benchmarks of connect, publish, fan-out, clients, router and queues, for benchstat (ARGS="-count 6 -benchtime 200ms")
	@$(GO) test -run '^$$' -bench . -benchmem -timeout 60m $(ARGS) . ./topic ./internal/partition

bench-ratio: ## cost of Millrace and Mosquitto as multiples of a bare epoll loop (ARGS="-only fanout -rounds 5")
	$(GO) run ./tools/ratio $(ARGS)

bench-peers: ## the same with every peer, into docs/benchmarks (an hour; ARGS="-seconds 2 -within 40m")
	tools/brokers/deps
	$(GO) run ./tools/ratio -brokers floor,millrace,mosquitto,nats,mochi,rabbitmq -report docs/benchmarks $(ARGS)

bench-durable: ## durable queues beside JetStream and RabbitMQ's, into docs/benchmarks/durable (10 minutes; ARGS="-rounds 1 -backlog 10000000")
	tools/brokers/deps
	$(GO) run ./tools/ratio -suite durable -report docs/benchmarks/durable $(ARGS)

bench-bridge: ## what sending on to another broker costs, beside Mosquitto's bridge (two minutes; ARGS="-rounds 1 -messages 50000")
	$(GO) run ./tools/bridge $(ARGS)

bench-cluster: ## replicated queues of three nodes beside JetStream and RabbitMQ's, into docs/benchmarks/cluster (10 minutes)
	tools/brokers/deps
	$(GO) run ./tools/ratio -suite cluster -report docs/benchmarks/cluster $(ARGS)

bench-history: ## cost and p99 of a message with the history as multiples of those without (7 minutes; ARGS="-only pairs -rounds 15")
	$(GO) run ./tools/ratio -suite history -rounds 5 $(ARGS)

bench-rankings: ## the workloads of the Open MQTT Benchmark Suite and of mqperf beside the peers, into docs/benchmarks/rankings (15 minutes; short: ARGS="-rounds 1 -seconds 4")
	tools/brokers/deps
	$(GO) run ./tools/ratio -suite rankings -report docs/benchmarks/rankings $(ARGS)

bench-restart: build ## how long a start takes, and how much memory, after many small messages (ARGS="-messages 10000000 -over 1000")
	$(GO) run ./tools/restart -binary millrace=$(BIN) $(ARGS)

scenarios: ## real nodes on hosts of their own are killed, paused, cut off, slowed down and given bad disks: all of them, some minutes
	MILLRACE_SCENARIOS=all $(GO) test -v -count 1 ./test/scenario

KILLS ?= 200
crash: ## kill a node under load KILLS times and judge what is left (SEED= for the moments of a run before)
	$(GO) test ./test/crash -v -count 1 -timeout 60m -run TestKills -kills $(KILLS) -seed $(or $(SEED),0)

failover: build ## kill nodes of a cluster KILLS times, and draw how long its queue took no messages: docs/images/failover.svg
	$(BIN) verify --kills $(KILLS) -o json > bin/failover.json
	$(GO) run ./tools/failover < bin/failover.json > docs/images/failover.svg

faults: build ## an hour of mixed faults and a million messages, and how long the queue took none each time: docs/images/faults.svg
	$(BIN) verify --minutes 60 --rate 500 --rest 8s -o json > bin/faults.json; status=$$?; $(GO) run ./tools/failover < bin/faults.json > docs/images/faults.svg && exit $$status

sizing: build ## what nodes take for clients, messages and all else, alone and in clusters: docs/sizing.md
	$(GO) run ./tools/sizing -binary $(BIN) -doc docs/sizing.md

OLD ?= 22a81c6
kubernetes: ## a real Kubernetes on this machine: the chart is installed, upgraded, drained, scaled and restored under load (root, five minutes)
	$(GO) test -v -count 1 -timeout 30m -run TestKubernetes ./test/kubernetes -kubernetes $(ARGS)

pages: deps ## eight idle pages with MQTT.js behind nginx for five minutes: none may lose its connection
	$(GO) test -v -count 1 -run TestIdlePages ./test/proxies -idle 5m

upgrade: ## nodes of commit OLD are replaced by this program, one after the other, under load
	$(GO) test ./test/cluster -v -count 1 -timeout 20m -run 'TestUpgrade$$' -old $(OLD)

SESSIONS ?= 100000
storm: ## SESSIONS sessions of three nodes come back at once, as one is killed, and each finds its message
	$(GO) test ./test/cluster -v -count 1 -timeout 30m -run 'TestStorm$$' -sessions $(SESSIONS)

CLIENTS ?= 1000000
million: build ## CLIENTS subscribers of one node ping and get messages, while a tenth leaves and comes back (short: CLIENTS=10000, a minute; PERIOD=30 seconds between messages)
	scripts/million $(BIN) $(CLIENTS) $(PERIOD)

MINUTES ?= 200
simulate: ## three nodes in one process live through MINUTES with faults, of which a thousand take ten minutes of one processor (SEED=1)
	$(GO) run ./tools/simulate -minutes $(MINUTES) -seed $(or $(SEED),30000000)

HOURS ?= 1
chaos: build ## kill, pause and restart nodes under load for HOURS
	$(BIN) verify --minutes $$(awk 'BEGIN { print 60 * $(HOURS) }')

MESSAGES ?= 10000000
bridge-proof: build ## MESSAGES messages go to another broker and come from one, while nodes on both sides are killed and the link is cut: docs/benchmarks/connectors.txt
	$(BIN) verify --connectors --messages $(MESSAGES) --rate 20000 --rest 3s > bin/connectors.txt; status=$$?; sed -n '/^MESSAGES/,$$p' bin/connectors.txt | tee docs/benchmarks/connectors.txt; exit $$status

CUTS ?= -1
powerloss: ## cut the power in every write of a workload through a whole node (CUTS=24: in so many of them)
	$(GO) test ./test/crash -v -count 1 -timeout 30m -run TestPowerLoss -cuts $(CUTS) -seed $(or $(SEED),0)

SCENARIO ?= fanout
profile: ## profiles of the broker under SCENARIO and a summary, into profiles/SCENARIO
	$(GO) run ./tools/profile -scenario $(SCENARIO) $(ARGS)

pgo: build ## take the profile anew that releases are optimized by, after the hot paths have changed (a minute)
	scripts/pgo $(BIN) cmd/millrace/release.pgo

ci: ## what continuous integration runs
	bash .ci/run

clean: ## remove what the targets above made
	rm -rf bin cover.out

# Run `make` without arguments to list the targets. scripts/deps installs the dependencies that Go cannot
# fetch.

GO          ?= go
BIN         ?= bin/millrace
VERSION     ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
COMMIT      ?= $(shell git describe --always --abbrev=40 --exclude "*" --dirty 2>/dev/null)
# Stripping debug symbols makes the binary a third smaller. Stack traces and profiles still work.
LDFLAGS     := -s -w -X github.com/millrace-mq/millrace/internal/node.Version=$(VERSION:v%=%) -X main.commit=$(COMMIT)
# The tag leaves out the trace page of gRPC, which Millrace does not serve.
TAGS        := grpcnotrace
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
# The CPU profile for profile-guided optimization (see `make pgo`). Only releases use it by default, because
# it doubles the time of the first build. Override it with `make build PGO=cmd/millrace/release.pgo` or
# `make release PGO=off`.
PGO         ?= off
release deb: PGO = cmd/millrace/release.pgo
IMAGE       ?= millrace:dev
# FUZZTIME limits each fuzz target and FUZZBUDGET limits all targets together, which leaves about 8 s per
# target on two cores. Raise both values to search for new bugs.
FUZZTIME    ?= 60s
FUZZBUDGET  ?= 120s

# Build without cgo so that the binary runs on any Linux system. With cgo, Pebble would also compile the C
# implementation of zstd, which takes half a minute.
export CGO_ENABLED ?= 0

# Builds, tests, linters and the builds that tests start share these flags, so each package is compiled once.
# With -trimpath, all clones also share the build cache.
export GOFLAGS := $(strip $(filter-out -trimpath -tags=%,$(shell $(GO) env GOFLAGS)) -trimpath -tags=$(TAGS))
export GO

# scripts/deps unpacks Debian packages into bin/deps and installs conda-forge packages into bin/conda.
export PATH := $(PATH):$(CURDIR)/bin/deps/bin:$(CURDIR)/bin/conda/bin

.DEFAULT_GOAL := help
.PHONY: help build run demo image deb release release-test deps test test-sim test-short test-full test-long test-slow test-variants race lint fuzz docs site page cover bench kubernetes simulate simulate-new replay profile pgo ci clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## build bin/millrace
	@scripts/build $(BIN) -pgo $(PGO) -ldflags '$(LDFLAGS)'

run: build ## build and start a broker: MQTT on :1883, admin on 127.0.0.1:18083
	$(BIN) serve

demo: build ## run an interactive failover demo: kill nodes of a three-node cluster under load without losing acknowledged messages
	$(BIN) demo

image: build ## build a container image in bin/millrace-image.tar; needs no Docker daemon (IMAGE=name:tag)
	$(GO) run ./tools/image -binary $(BIN) -tag $(IMAGE) -o bin/millrace-image.tar

deb: ## build a Debian package with a systemd unit in bin/
	$(GO) run ./tools/release -pgo $(PGO) -deb -version "$$(scripts/debversion $(if $(filter file,$(origin VERSION)),,$(VERSION)))" -platforms linux/$(shell $(GO) env GOARCH) -o bin -ldflags '$(LDFLAGS)'

RELEASES ?= bin/release
release: ## build all release files in RELEASES/vVERSION (VERSION=0.9.0; optional: PLATFORMS=linux/amd64,linux/arm64, URL=where RELEASES is hosted)
	$(GO) run ./tools/release -pgo $(PGO) -version '$(if $(filter file,$(origin VERSION)),,$(VERSION))' -ldflags '$(LDFLAGS)' -o $(RELEASES) $(if $(PLATFORMS),-platforms $(PLATFORMS)) $(if $(URL),-url '$(URL)')

release-test: ## test installing a release on minimal systems, upgrading from commit OLD and rolling back, with existing data
	$(GO) test ./test/release -v -count 1 -timeout 60m -old $(OLD)

deps: ## unpack the servers and clients that tests need under bin/; as root, also install a browser and other tools
	@scripts/deps

# go test starts packages in the order given, so the longest ones come first. Many tests mostly wait, so more
# packages run at once than there are cores.
LONGEST     := ./test/cluster ./test/clients ./test/spec ./test/dashboard ./test/connectors ./test/hostile ./test/lint ./test/datadir ./test/tutorial ./test/queues
PACKAGES    ?= $(LONGEST) $$($(GO) list ./... | grep -v '/test/sim$$')

# TIMEOUT limits each package.
TIMEOUT     ?= 60m

test: deps ## run all fast tests and end-to-end tests of each area (PACKAGES=./internal/broker selects packages)
	@scripts/test '-p 4 -timeout $(TIMEOUT)' $(PACKAGES)

test-sim: ## run the simulation's fixed cases; the first run compiles all dependencies again
	@TEST_RESULTS=bin/sim-results.json scripts/test '-timeout $(TIMEOUT)' ./test/sim

test-short: ## run the gate's tests outside test/, and the project rules in test/lint; needs only Go
	@scripts/test '' $$($(GO) list ./... | grep -v '/millrace/test/') ./test/lint

test-full: ## run everything: slow tests, release and cross builds, the race detector, fuzzing and a simulation search
	@scripts/steps test-slow test-variants race fuzz simulate-new

test-slow: ## run the gate's tests and the slow ones, with larger sizes and new random seeds
	@$(MAKE) --no-print-directory -k test test-sim TIMEOUT=3h

test-variants: ## run the tests that need another build configuration: planted log bugs, a further feature level, 32-bit platforms and the benchmarks' modules
	for module in tools/bench/brokers/*/go.mod; do $(GO) -C "$${module%/*}" list -deps ./... >/dev/null || exit; done
	$(GO) test -count=1 -tags planted -run Planted ./internal/store/wal
	$(GO) test -count=1 -tags $(TAGS),nextlevel ./internal/store/datadir ./internal/cluster/catalog ./internal/cluster/mesh ./internal/cluster/replicas ./internal/node/storage
	[ "$$($(GO) env GOOS)/$$($(GO) env GOARCH)" != linux/amd64 ] || GOARCH=386 $(GO) test -count=1 ./internal/config

# These targets run tests of the full suite (see test/support/tier).
test-slow test-variants release-test kubernetes: export MILLRACE_TEST_TIER = full

# Tests that start many processes take minutes with the race detector, so `make race` skips them. Select them
# explicitly, as in `make race RACE=./test/cluster`.
RACE        ?= $$($(GO) list ./... | grep -vE 'internal/cli/chaos|/tools/|/test/') ./test/queues ./test/connectors ./test/spec
race: ## run the gate's tests with the race detector (RACE=./internal/broker selects packages)
	@CGO_ENABLED=1 scripts/test '-race -tags pebblegozstd -timeout 30m' $(RACE)

lint: ## run gofmt, go vet, staticcheck and, if installed, golangci-lint
	@scripts/lint $(STATICCHECK)

fuzz: ## run each fuzz target for FUZZTIME, limited to FUZZBUDGET in total (FUZZ="mqtt topic" selects directories)
	@scripts/fuzz $(FUZZTIME) $(FUZZBUDGET) $(FUZZ)

docs: ## regenerate the reference documentation (configuration, metrics, ...)
	$(GO) generate ./...

site: ## build the documentation site in bin/site and check its links
	@scripts/site

page: ## rebuild the dashboard from internal/node/admin/web/src
	cd internal/node/admin/web && $(GO) run ./build

cover: ## report statement coverage per package
	$(GO) test -coverprofile=cover.out ./... && $(GO) tool cover -func=cover.out | tail -n 1

bench: ## run the benchmark WORKLOAD with optional ARGS; without WORKLOAD, list the benchmarks
	@BIN=$(BIN) tools/bench/run '$(WORKLOAD)' $(ARGS)

test-long: ## run the long test NAME, such as storm or soak; without NAME, list the tests
	@BIN=$(BIN) scripts/test-long '$(NAME)'

OLD ?= HEAD
kubernetes: ## test Helm install, upgrade, drain, scaling and restore under load on a local Kubernetes cluster (needs root; 10 minutes)
	$(GO) test -v -count 1 -timeout 30m -run TestKubernetes ./test/kubernetes -kubernetes $(ARGS)

MINUTES ?= 200
simulate: ## search MINUTES simulated minutes for violated delivery guarantees (SEED=60000000 SCHEDULE=0: first case; SCHEDULES=2: per seed; SEEDS=n replaces MINUTES)
	@$(GO) run ./tools/simulate -minutes $(MINUTES) -seed $(or $(SEED),60000000) -schedule $(or $(SCHEDULE),0) -schedules $(or $(SCHEDULES),2) -seeds $(or $(SEEDS),0)

simulate-new: ## run a short simulation search with seeds that change every day
	@$(MAKE) --no-print-directory simulate MINUTES=100 SEED=$$((60000000 + $$(date +%s) / 86400 % 10000 * 100))
	@$(MAKE) --no-print-directory simulate SEEDS=500 SCHEDULES=1 SEED=$$((200000000 + $$(date +%s) / 86400 % 10000 * 500))

replay: ## run one case of the simulation and print its digest (SEED=n SCHEDULE=k; optional: TRACE=file, SHRINK=30s)
	@test -n "$(SEED)" || { echo "replay: SEED is not set; run, for example, make replay SEED=60000000 SCHEDULE=0" >&2; exit 2; }
	@$(GO) run ./tools/simulate -replay -seed $(SEED) -schedule $(or $(SCHEDULE),0) -trace '$(TRACE)' -shrink $(or $(SHRINK),0s)

SCENARIO ?= fanout
profile: ## profile the broker under SCENARIO and write the profiles and a summary to profiles/SCENARIO
	$(GO) run ./tools/bench/profile -scenario $(SCENARIO) $(ARGS)

pgo: build ## regenerate the PGO profile for releases; run it after changing hot paths (1 minute)
	scripts/pgo $(BIN) cmd/millrace/release.pgo

ci: ## run the gate as continuous integration does: build, lint, documentation checks, `make test` and `make test-sim`
	bash .ci/run

clean: ## remove build output
	rm -rf bin cover.out

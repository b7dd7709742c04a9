# ssi: `make lab` starts a three-node cluster on this machine, `make test` proves it.
# `make help` lists the rest.

SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := build

export CGO_ENABLED := 0
# Everywhere, so that nothing is compiled twice.
export GOFLAGS := $(strip $(shell go env GOFLAGS) -trimpath)
VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
LDFLAGS := -s -w -X main.version=$(VERSION)
GOBUILD := go build -ldflags '$(LDFLAGS)'
PREFIX  ?= /usr
DESTDIR ?=
SHARE    = $(PREFIX)/share
FUZZTIME ?= 20s

# What the tests use beside Go, all from Debian.
APT := bash dash coreutils hostname procps psmisc iproute2 python3 util-linux groff-base git make gcc g++ libc6-dev bsdutils \
	strace gdb lsof htop sudo passwd stress-ng redis-tools sqlite3 parallel wrk xz-utils python3-lmdb
# Machines, what boots them, and what they are compared with.
APT += qemu-system-x86 qemu-utils ipxe-qemu seabios ovmf ipxe pxelinux syslinux-common systemd-boot-efi mmdebstrap e2fsprogs \
	busybox-static dnsmasq-base curl zstd drbd-utils qemu-block-extra
# The web view, metrics and signatures; npm, unless there is one.
APT += chromium libnss3-tools openssl prometheus minisign $(if $(shell command -v npm),,npm)

# What Go's cache says of a package that has not changed is right, but where a test builds the program (SYSTEM): the cache
# does not know of that. The linter does what vet does.
CACHED := go test -json -vet=off -timeout 30m
GOTEST := $(CACHED) -count=1
SYSTEM := ./test ./lab ./internal/vmtest
# Each package is tested once, under the race detector, and so are the nodes of the labs. It is the one thing that needs
# cgo. Three at a time, for many wait more than they compute, and two labs of a package: on a slow computer nodes that get
# no processor are declared dead.
RACING := SSI_TEST_VM_LATER=all GORACE=atexit_sleep_ms=0 CGO_ENABLED=1
LABS   := $(RACING) $(GOTEST) -timeout 60m -race -p 1 -parallel 2
RACE   := $(RACING) $(CACHED) -race -p 2 -parallel 2 $(filter-out ssi/cluster/core ssi/cfs/cfstest $(SYSTEM:./%=ssi/%),$(shell go list ./...))
# The daemons of the file system's tests run when no node does: beside them one took seconds to start, and lost its lease.
CFS    := $(LABS) ./cfs/cfstest
# Without it: cluster/core, which has no goroutines (see TestPure), and what is ten times as much there, or is measured.
PLAIN := $(CACHED) ./cluster/core ./cluster/raftlog ./cluster/registry && $(GOTEST) -run TestMemory ./init
# Machines under QEMU boot the program as it is released: the packages that have such tests, the longest first, and the
# tests that are it. Two packages at a time, for a machine takes a processor while it boots.
VM_PACKAGES := ./test ./lab ./init ./netboot/loader ./init/install ./cfs/... ./netboot/... ./internal/vmtest ./internal/fuse ./internal/mapguard ./cluster/ntp ./internal/netconf ./lvs/ipvs
VM_TESTS    := Machine|Namespace|Network|Boot|VM|Owner|QEMU
MACHINES     = $(GOTEST) -p 2 -run '$(VM_TESTS)' $(VM_PACKAGES)
# The whole-system fault test runs alone and without the race detector: its nodes need most of a processor even so.
FAULTS := -run '^TestFaults$$' ./test
# Before any node runs: compilers beside it would cost it its lease.
COMPILE := CGO_ENABLED=1 go list -race -export -deps -test ./... >/dev/null
CHECK := go run ./internal/tools/check

.PHONY: help build lab test test-race test-faults test-vm test-generic test-ceph test-gfs2 test-dlm test-cfs test-cfs-suites soak test-cfs-huge test-moves test-ipc test-packages test-packages-vm bench bench-load bench-ipc bench-cfs bench-cfs-move bench-takeover test-mirror bench-mirror bench-snapshot bench-web bench-upgrade bench-cfs-nfs bench-vm lint fuzz install package man generate deps cross clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  %-10s %s\n", $$1, $$2}' Makefile

build: ## the static binary ./ssi
	$(GOBUILD) -o ssi .

cross: ## arm64 compiles
	GOARCH=arm64 go build -o /dev/null .

lab: build ## three nodes on this machine and a shell on node 1
	./ssi lab run -n 3

deps: ## install by apt and npm what the tests need, or say what is missing
	@.ci/deps $(APT)
	@$(MAKE) -s web/node_modules

web/node_modules: web/package-lock.json
	npm ci --silent --prefix web && touch $@

# What only computes gets what all others leave of the processors: nodes of labs must hear from each other in time, and the
# kernel of a machine that gets no processor for seconds panics.
test: deps build ## what every change goes through: the linter, and all tests but the long ones of machines
	@$(CHECK) "compile=$(COMPILE)" -- "labs=failed=0; $(LABS) -short ./test || failed=1; $(LABS) $(filter-out ./test,$(SYSTEM)); exit \$$failed" "race=$(RACE)" "+plain=chrt -i 0 bash -c '$(PLAIN)'" "+lint=chrt -i 0 make lint cross" -- "cfs=$(CFS)" -- "faults=SSI_TEST_FAULTS=3m SSI_TEST_SEED=1 $(GOTEST) $(FAULTS)" -- "machines=SSI_TEST_VM_LATER=long $(MACHINES)"

test-race: deps ## all packages under the race detector, labs with all their rounds
	@$(CHECK) "labs=$(LABS) $(SYSTEM)" "race=$(RACE)" -- "cfs=$(CFS)"

test-faults: deps ## databases, locks and migration under random faults, for an hour or SSI_TEST_FAULTS=10m
	SSI_TEST_FAULTS=$${SSI_TEST_FAULTS:-1h} go test -count=1 -timeout 0 -v $(FAULTS)

test-vm: GOTEST += -timeout 120m
test-vm: deps ## all tests of machines under QEMU: power-on, PXE, power cuts; SSI_TEST_DEBIAN=trixie has them run Debian 13
	@$(CHECK) "machines=$(MACHINES)"

test-generic: deps ## a machine with an e1000 boots Debian's generic kernel; fetches 100 MB once
	SSI_TEST_GENERIC=1 go test -count=1 -timeout 30m -v -run TestMachinesGeneric ./test

test-ceph: deps ## machines live in the root of a CephFS; installs Ceph, 250 MB
	@.ci/deps ceph-mon ceph-osd ceph-mds ceph-common ceph-fuse
	SSI_TEST_CEPH=1 go test -count=1 -timeout 30m -v -run TestMachinesCeph ./test

test-gfs2: deps ## machines live in a GFS2 on a shared disk; fetches 100 MB once
	@.ci/deps gfs2-utils
	SSI_TEST_GFS2=1 go test -count=1 -timeout 40m -v -run TestMachinesGFS2 ./test

test-dlm: deps ## libdlm, shared LVM and OCFS2 on machines; fetches 100 MB once
	SSI_TEST_DLM=1 go test -count=1 -timeout 40m -v -run TestMachinesDLM ./test

test-cfs: deps ## SQLite, git, gcc, redis and PostgreSQL in a root by CFS; its faults and its disks
	@.ci/deps redis-server postgresql xfsprogs btrfs-progs
	SSI_TEST_CFS=1 go test -count=1 -timeout 90m -parallel 1 -v -run '^TestCFS' ./test

test-cfs-suites: deps ## fio, dbench and stress-ng on the cluster file system; pjdfstest, if SSI_TEST_PJDFSTEST=DIR has it built
	@.ci/deps fio dbench
	SSI_TEST_CFS_SUITES=1 go test -count=1 -timeout 60m -v -run TestSuite ./cfs/cfstest

soak: deps ## the cluster file system under random loads and faults, for ten minutes or SSI_TEST_SOAK=1h
	@.ci/deps xfsprogs btrfs-progs
	SSI_TEST_SOAK=$${SSI_TEST_SOAK:-10m} go test -count=1 -timeout 0 -v -run TestSoak ./cfs/cfstest

test-cfs-huge: deps ## a million files in a directory of the cluster file system, and 10,000 open ones
	SSI_TEST_CFS_HUGE=1 go test -count=1 -timeout 60m -v -run 'TestHugeDirectory|TestManyOpenFiles' ./cfs/cfstest

test-moves: deps ## processes move: all faults, 1,000 moves, perf, nginx, a JVM and node; ten minutes
	@.ci/deps linux-perf nginx-light default-jdk-headless nodejs
	SSI_TEST_MOVES=1 go test -count=1 -timeout 40m -parallel 1 -v -run 'TestMigrateFaults|TestManyMoves|TestMovedPrograms|TestRandomMoves|TestRelayLosses|TestMemoryLosses' ./test

IPC_APT := postgresql redis-server apache2-bin apache2-utils xvfb x11-utils x11-apps
test-ipc: deps ## IPC under real servers and kills; the Linux Test Project, if SSI_TEST_LTP=DIR has it built
	@.ci/deps $(IPC_APT)
	SSI_TEST_IPC=1 go test -count=1 -timeout 60m -parallel 1 -v -run '^TestIPC' ./test

test-packages: deps ## Debian's server packages under ssi and under its own init, side by side; databases whose nodes die: an hour
	SSI_TEST_PACKAGES=$${SSI_TEST_PACKAGES:-1} SSI_TEST_KILLS=$${SSI_TEST_KILLS:-100} go test -count=1 -timeout 100m -v -run 'TestPackages$$|TestDatabases$$' ./test

test-packages-vm: deps ## the same packages on machines: two hours
	SSI_TEST_PACKAGES=$${SSI_TEST_PACKAGES:-1} go test -count=1 -timeout 150m -v -run 'TestMachinesPackages$$' ./test

bench: build ## measure everything beside its peer, print a table; ONLY=moves,ics measures these groups
	@.ci/deps openssh-server etcd-server etcd-client iproute2 procps pdsh strace git python3 gcc libc6-dev tar criu
	go run -C internal/tools/bench -mod=mod . -ssi $(CURDIR)/ssi -only=$(ONLY)

bench-load: ## measure the virtual address and load levelling in labs, beside distcc
	@.ci/deps $(APT) distcc
	SSI_BENCH=1 go test -count=1 -v -timeout 20m -run 'TestPortTimes|TestBalanceTimes|TestExecLevellingTimes|TestBuildTimes' ./test

bench-ipc: deps ## measure IPC and devices beside plain Linux and TCP
	SSI_BENCH=1 go test -count=1 -v -timeout 40m -parallel 1 -run '^TestIPCTimes' ./test

bench-cfs: ## measure the cluster file system beside ext4 and sshfs; takes 10 GB of memory; ONLY=stat measures these rows
	@.ci/deps e2fsprogs git gcc libc6-dev tar sshfs openssh-server
	SSI_BENCH=1 go test -count=1 -v -timeout 40m -run 'TestTimes/($(ONLY))' ./cfs/cfstest

bench-cfs-move: deps ## measure the pause of programs while the server of their disk moves, and after a node has died
	SSI_BENCH=1 go test -count=1 -v -parallel 1 -run 'TestCFSServerPause|TestCFSStall' ./test

bench-takeover: deps ## measure the pause of programs when the server of their disk dies, and the hand-off of `ssi lock`
	@.ci/deps etcd-server etcd-client python3-grpcio
	SSI_BENCH=1 go test -count=1 -v -timeout 40m -parallel 1 -run 'TestTakeoverTimes|TestMachinesTakeover$$|TestLockTimes' ./test

test-mirror: deps ## mirrors by DRBD in machines: bad disks, a server that stands still, SSI_TEST_KILLS power cuts
	go test -count=1 -v -p 1 -parallel 1 -timeout 0 -run 'TestMachine$$|TestMachinesMirror' ./cfs/drbd ./test

bench-mirror: deps ## measure writes to a mirror, and its pauses beside Pacemaker; SSI_TEST_PROFILE names the timing
	SSI_BENCH=1 go test -count=1 -v -timeout 60m -run 'TestMachinesMirrorKills|TestPacemakerTimes' ./test

bench-snapshot: deps ## measure snapshot and restore beside tar; it needs 25 GB
	SSI_BENCH=1 go test -count=1 -v -timeout 60m -run TestSnapshotTimes ./test

bench-web: deps ## measure the load of the web view, and what ten viewers of 127 simulated nodes cost
	SSI_BENCH=1 go test -count=1 -v -p 1 -run 'TestWebView|TestViewerTimes' ./test ./web

bench-upgrade: deps ## measure the pauses of writers during `ssi upgrade`
	SSI_BENCH=1 go test -count=1 -v -run TestUpgradeTimes ./test

bench-cfs-nfs: deps ## measure the cluster file system beside the kernel's NFS and ext4, in one emulated machine
	SSI_BENCH=1 go test -count=1 -v -timeout 60m -run TestBesideNFS ./cfs/cfstest

bench-vm: build ## measure booting: DHCP, TFTP and HTTP beside dnsmasq, Kea and tftpd-hpa; power-on to UP; IPVS beside keepalived
	@.ci/deps $(APT) kea-admin kea-dhcp4-server tftpd-hpa tftp-hpa
	SSI_BENCH_DHCP=1 go test -count=1 -v -run TestPerfdhcp ./netboot/dhcp
	SSI_BENCH=1 go test -count=1 -v -run TestSpeed ./netboot/tftp
	go test -run '^$$' -bench . ./netboot/httpboot
	SSI_BENCH=1 go test -count=1 -v -timeout 40m -run 'TestBootTimes|TestRootTimes|TestLoginTimes|TestStormTimes|TestServiceTimes|TestTimeOfMachines|TestListenTimes|TestLVSTimes' ./test

# Pinned here and not in go.mod: its 200 dependencies are no business of ours.
# The benchmarks are a module of their own, so their tests run here.
# Or a program that is there, of this version: compiling it takes longer than its work.
GOLANGCI ?= go run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.12.2
# Its cache has the paths of files, and is wrong for another clone.
lint: export GOLANGCI_LINT_CACHE ?= $(HOME)/.cache/ssi-test/lint$(CURDIR)
# A third of its time went into collecting garbage.
lint: export GOGC ?= 400
lint: web/node_modules ## gofmt, golangci-lint with the rules of .golangci.yml, tsc; the tests of the benchmarks
	npm run --silent --prefix web check
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); test -z "$$unformatted" || { echo "not gofmt-ed: $$unformatted"; exit 1; }
	$(GOLANGCI) run ./...
	cd internal/tools/bench && export GOFLAGS="$$GOFLAGS -mod=mod" && $(GOLANGCI) run ./... && go test -count=1 ./...

fuzz: ## every fuzz target for FUZZTIME
	.ci/fuzz $(FUZZTIME)

man: ## man pages and completions into .build/
	go run ./internal/tools/man .build/man docs/ssi.toml

install: build man ## the program, its links, man pages, completions, a unit for systemd, an example of ssi.toml
	install -D -m 0755 ssi $(DESTDIR)/sbin/ssi
	$(DESTDIR)/sbin/ssi --install $(DESTDIR)$(PREFIX)/bin --target /sbin/ssi
	ln -sfn /sbin/ssi $(DESTDIR)$(PREFIX)/bin/ssi
	install -d $(addprefix $(DESTDIR)$(SHARE)/,man/man1 man/man5 bash-completion/completions zsh/vendor-completions fish/vendor_completions.d doc/ssi)
	install -m 0644 .build/man/*.1 $(DESTDIR)$(SHARE)/man/man1/
	install -m 0644 .build/man/*.5 $(DESTDIR)$(SHARE)/man/man5/
	install -m 0644 .build/man/ssi.bash $(DESTDIR)$(SHARE)/bash-completion/completions/ssi
	install -m 0644 .build/man/ssi.zsh $(DESTDIR)$(SHARE)/zsh/vendor-completions/_ssi
	install -m 0644 .build/man/ssi.fish $(DESTDIR)$(SHARE)/fish/vendor_completions.d/ssi.fish
	for name in $$(find $(DESTDIR)$(PREFIX)/bin -lname /sbin/ssi ! -name ssi -printf '%f '); do \
		ln -sfn ssi $(DESTDIR)$(SHARE)/bash-completion/completions/$$name; \
		ln -sfn ssi.fish $(DESTDIR)$(SHARE)/fish/vendor_completions.d/$$name.fish; done
	install -m 0644 README.md CHANGELOG.md LICENSE docs/*.md docs/ssi.toml docs/grafana.json docs/web.png $(DESTDIR)$(SHARE)/doc/ssi/
	for file in $$(cd packaging && find etc usr -type f); do install -D -m 0644 packaging/$$file $(DESTDIR)/$$file; done
	chmod 0755 $(DESTDIR)/usr/sbin/umount.fuse.cfs
	install -D -m 0644 packaging/ssi.service $(DESTDIR)$(PREFIX)/lib/systemd/system/ssi.service
	install -d $(DESTDIR)/etc/ssi/nodeup.d $(DESTDIR)/etc/ssi/nodedown.d
	test -e $(DESTDIR)/etc/ssi/ssi.toml || install -m 0644 docs/ssi.toml $(DESTDIR)/etc/ssi/ssi.toml

# In the package everything is below /usr, where /sbin leads to, and "cluster" is the
# administrator's: graphviz has a program of that name in /usr/bin.
package: build man ## a .deb and a .tar.gz in .build/package
	rm -rf .build/stage && mkdir -p .build/stage/usr/sbin && ln -s usr/sbin .build/stage/sbin
	$(MAKE) -s install DESTDIR=$(CURDIR)/.build/stage PREFIX=/usr
	rm .build/stage/sbin && mv .build/stage/usr/bin/cluster .build/stage/usr/sbin/
	packaging/build .build/stage .build/package

generate: ## the .pb.go files from the .proto files
	@.ci/deps protobuf-compiler
	.ci/generate

clean: ## what was built
	rm -rf ssi .build

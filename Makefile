# ssi: `make lab` starts a three-node cluster on this machine, `make test` proves it.
# `make help` lists the rest.

SHELL       := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := build

export CGO_ENABLED := 0
# Everywhere, so that nothing is compiled twice.
export GOFLAGS := $(strip $(shell go env GOFLAGS) -trimpath)
VERSION := $(shell packaging/version)
LDFLAGS := -s -w -X main.version=$(VERSION)
GOBUILD := go build -ldflags '$(LDFLAGS)'
PREFIX  ?= /usr
DESTDIR ?=
SHARE    = $(PREFIX)/share
FUZZTIME ?= 20s

# What the tests use beside Go and Node.js, all from Debian.
APT := bash dash coreutils hostname procps psmisc iproute2 python3 util-linux groff-base git make gcc g++ libc6-dev bsdutils \
	strace gdb lsof htop sudo passwd stress-ng redis-tools sqlite3 parallel wrk xz-utils python3-lmdb tmux screen
# Machines, what boots them, and what they are compared with.
APT += qemu-system-x86 qemu-utils ipxe-qemu seabios ovmf ipxe pxelinux syslinux-common systemd-boot-efi mmdebstrap e2fsprogs \
	busybox-static dnsmasq-base curl zstd drbd-utils qemu-block-extra dmsetup
# The web view, metrics and signatures.
APT += chromium libnss3-tools openssl prometheus minisign
# The databases of the data-safety tests.
APT += postgresql redis-server
# Other file systems below CFS, 32-bit programs, firewalls and host keys.
APT += xfsprogs btrfs-progs gcc-multilib nftables openssh-client
# Ordinary programs that must outlive a reboot.
APT += default-jre-headless nginx-light vim
# The mount helper of libfuse, which must not handle CFS.
APT += fuse3

# Unlisted aliases: test-NAME is `make test-all AREA=NAME`.
TEST_ALIASES := $(addprefix test-,faults vm generic ceph gfs2 dlm cfs-suites cfs-huge ipc packages packages-vm mirror)
BENCH_AREAS  := core load ipc cfs cfs-move cfs-nfs takeover mirror snapshot web upgrade vm

.PHONY: help build cross lab deps test-unit test test-all cover bench lint fuzz man install package generate clean
.PHONY: $(TEST_ALIASES) test-race test-cfs test-moves soak $(BENCH_AREAS:%=bench-%)

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  %-10s %s\n", $$1, $$2}' Makefile

build: ## the static binary ./ssi
	$(GOBUILD) -o ssi .

cross: ## arm64 compiles
	GOARCH=arm64 go build -o /dev/null .

lab: build ## three nodes with a shared root on this machine, and a shell on node 1
	./ssi lab run --cfs --profile lan

deps: ## install by apt and npm what the tests need, or say what is missing
	@.ci/deps $(APT)
	@$(MAKE) -s web/node_modules

web/node_modules: web/package-lock.json
	@command -v npm >/dev/null || { echo "npm is missing: the tests need Node.js 26 or newer" >&2; exit 1; }
	npm ci --loglevel=error --prefix web && touch $@

test-unit: ## package tests that need no root; AREA=ipc selects a directory
	@.ci/test unit $(AREA)

test: deps build ## what CI runs: linter, package tests, short system tests; AREA= selects (docs/testing.md)
	@.ci/test ci $(AREA)

test-all: deps ## every test in full, for many hours; resumes after an interruption; AREA= selects
	@.ci/test all $(AREA)

cover: deps ## statement coverage of the package tests and the lab's daemons; AREA= selects
	@.ci/test cover $(AREA)

$(TEST_ALIASES): test-%: deps
	@.ci/test all $*

test-race: deps
	@.ci/test all unit cfstest race

test-cfs: deps
	@.ci/test all cfs storage

test-moves: deps
	@.ci/test all migrate

soak: deps
	@.ci/test all soak

bench: bench-$(or $(AREA),core) ## measure speed and size beside other systems; AREA= selects one area

# Measure the cluster and the process space beside their peers; ONLY=moves,ics measures these groups.
bench-core: build
	@.ci/deps openssh-server etcd-server etcd-client iproute2 procps pdsh strace git python3 gcc libc6-dev tar criu
	go run -C internal/tools/bench -mod=mod . -ssi $(CURDIR)/ssi -only=$(ONLY)

# Measure the virtual address and load levelling in labs, beside distcc.
bench-load:
	@.ci/deps $(APT) distcc
	SSI_BENCH=1 go test -count=1 -v -timeout 20m -p 1 -run 'TestPortTimes|TestBalanceTimes|TestExecLevellingTimes|TestBuildTimes' ./test/migrate ./test/services

# Measure IPC and devices beside plain Linux and TCP.
bench-ipc: deps
	SSI_BENCH=1 go test -count=1 -v -timeout 40m -parallel 1 -run '^TestIPCTimes' ./test/ipc

# Measure the cluster file system beside ext4, sshfs, bindfs and MooseFS; takes 10 GB and an hour; ONLY=stat
# measures these rows.
bench-cfs:
	@.ci/deps e2fsprogs git gcc libc6-dev tar sshfs openssh-server sqlite3 python3 bindfs moosefs-master \
		moosefs-chunkserver moosefs-client
	SSI_BENCH=1 go test -count=1 -v -timeout 40m -run 'TestTimes/($(ONLY))' ./cfs/cfstest
	$(if $(ONLY),,go test -run '^$$' -bench FUSE/getattr ./internal/fuse)
	$(if $(ONLY),,SSI_BENCH=1 go test -count=1 -v -timeout 2h -run 'TestWorkTimes|TestFloorTimes' ./cfs/cfstest)

# Measure the pause of programs while the server of their disk moves, and after a node has died.
bench-cfs-move: deps
	SSI_BENCH=1 go test -count=1 -v -parallel 1 -p 1 -run 'TestCFSServerPause|TestCFSStall' ./test/cfs ./test/storage

# Measure the pause of programs when the server of their disk dies, and the hand-off of `ssi lock`.
bench-takeover: deps
	@.ci/deps etcd-server etcd-client python3-grpcio
	SSI_BENCH=1 go test -count=1 -v -timeout 40m -parallel 1 -run 'TestTakeoverTimes|TestMachinesTakeover$$|TestLockTimes' ./test/storage

# Measure writes to a mirror, and its pauses beside Pacemaker; SSI_TEST_PROFILE names the timing.
bench-mirror: deps
	SSI_BENCH=1 go test -count=1 -v -timeout 60m -run 'TestMachinesMirrorKills|TestPacemakerTimes' ./test/storage

# Measure snapshot and restore beside tar; it needs 25 GB.
bench-snapshot: deps
	SSI_BENCH=1 go test -count=1 -v -timeout 60m -run TestSnapshotTimes ./test/storage

# Measure the load of the web view, and what ten viewers of 127 simulated nodes cost.
bench-web: deps
	SSI_BENCH=1 go test -count=1 -v -p 1 -run 'TestWebView|TestViewerTimes' ./test/cluster ./web

# Measure the pauses of writers during `ssi upgrade`.
bench-upgrade: deps
	SSI_BENCH=1 go test -count=1 -v -run TestUpgradeTimes ./test/upgrade

# Measure the cluster file system beside the kernel's NFS and ext4, in one emulated machine.
bench-cfs-nfs: deps
	SSI_BENCH=1 go test -count=1 -v -timeout 60m -run TestBesideNFS ./cfs/cfstest

# Measure booting: DHCP, TFTP and HTTP beside dnsmasq, Kea and tftpd-hpa; power-on to UP; IPVS beside keepalived.
bench-vm: build
	@.ci/deps $(APT) kea-admin kea-dhcp4-server tftpd-hpa tftp-hpa
	SSI_BENCH_DHCP=1 go test -count=1 -v -run TestPerfdhcp ./netboot/dhcp
	SSI_BENCH=1 go test -count=1 -v -run TestSpeed ./netboot/tftp
	go test -run '^$$' -bench . ./netboot/httpboot
	SSI_BENCH=1 go test -count=1 -v -timeout 40m -p 1 -run 'TestBootTimes|TestRootTimes|TestLoginTimes|TestStormTimes|TestServiceTimes|TestRestartTimes|TestMonitorCost|TestTimeOfMachines|TestListenTimes|TestLVSTimes' ./test/boot ./test/services

# Pinned here and not in go.mod: its 200 dependencies are no business of ours.
# The benchmarks are a module of their own, so their tests run here.
# Or a program that is there, of this version: compiling it takes longer than its work.
GOLANGCI ?= go run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0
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
	install -m 0644 README.md CHANGELOG.md LICENSE docs/*.md docs/ssi.toml docs/grafana.json docs/alerts.yml docs/web.png $(DESTDIR)$(SHARE)/doc/ssi/
	for file in $$(cd packaging && find etc usr -type f); do install -D -m 0644 packaging/$$file $(DESTDIR)/$$file; done
	chmod 0755 $(DESTDIR)/usr/sbin/{mount,umount}.fuse.cfs
	install -D -m 0644 libcluster/cluster.h $(DESTDIR)$(PREFIX)/include/cluster.h
	install -D -m 0644 packaging/ssi.service $(DESTDIR)$(PREFIX)/lib/systemd/system/ssi.service
	install -d $(DESTDIR)/etc/ssi/nodeup.d $(DESTDIR)/etc/ssi/nodedown.d
	test -e $(DESTDIR)/etc/ssi/ssi.toml || install -m 0644 docs/ssi.toml $(DESTDIR)/etc/ssi/ssi.toml

# In the package everything is below /usr, where /sbin leads to, and "cluster" is the
# administrator's: graphviz has a program of that name in /usr/bin.
package: build man ## a .deb and a .tar.gz in .build/package
	rm -rf .build/stage && mkdir -p .build/stage/usr/sbin && ln -s usr/sbin .build/stage/sbin
	$(MAKE) -s install DESTDIR=$(CURDIR)/.build/stage PREFIX=/usr
	rm .build/stage/sbin && mv .build/stage/usr/bin/cluster .build/stage/usr/sbin/
	packaging/build .build/stage .build/package $(VERSION)

generate: ## the .pb.go files from the .proto files
	@.ci/deps protobuf-compiler
	.ci/generate

clean: ## what was built
	rm -rf ssi .build

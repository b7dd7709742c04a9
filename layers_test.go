package main_test

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
)

// The layers, lowest first. A package may import packages of lower lines only,
// never of its own line or above. A new package needs a place here. What stands
// behind a # explains the line.
const layers = `
internal/id internal/retry internal/lazy internal/hostguard internal/invocation   # the identifiers; backoff; contexts; the kernel settings of a host; the request for a command
internal/delay internal/errno internal/interrupt internal/relief internal/whole internal/rate internal/sockdiag internal/sockmark internal/sys internal/wire   # frames held back; the one error that crosses the wire; contexts that end waits; loops that nobody holds up; whole files; how often; sock_diag(7); system calls; messages taken apart
internal/inspect internal/proc internal/spin internal/usock   # BPF iterators; a process in bytes; polling; the sockets of unix(7)
internal/api internal/call internal/config internal/expiry internal/feature internal/fstab internal/fuse internal/futex internal/keeper internal/kmod internal/mapguard internal/pty internal/resume internal/vm   # tools
vproc/inject                                         # system calls in other processes
internal/ctxnode internal/gate internal/human internal/netconf internal/special   # whose /dev a process has; catches the system calls of programs; values as text; the network of this machine; sockets and fifos of CFS
cluster/member cluster/registry cluster/pki cluster/raftlog   # replicated states, keys, disk
cluster/core cluster/ics cluster/ntp                 # consensus; transport; time
cluster                                              # runs the core
cluster/endpoint                                     # the transport of a daemon other than the node daemon
cluster/control cluster/links cluster/tunnel cluster/dlm cluster/firewall cluster/detour cluster/iod   # the cluster's methods of the local socket; news of links; WireGuard; the kernel's lock manager; a way through firewalls; routes around a failed interconnect; the role for IPC and devices
netboot/dhcp netboot/ra netboot/tftp netboot/httpboot netboot/initramfs netboot/loader netboot/machine   # booting machines: its parts
netboot                                              # the service that puts them together
cfs/token cfs/lock cfs/journal cfs/reserve cfs/drbd  # who may cache a file; locks of files; memory that outlives its process; fencing by the disk; the kernel's mirror
cfs/holder cfs/iscsi                                 # the processes that rely on a file lock; the login to an iSCSI root
cfs/mirror cfs/synchook                              # which leg of that may write; makes sync(2) wait for a FUSE server
backup/pax backup/pull                               # archives; how a snapshot travels
cfs/rpc                                              # what its clients and its server say to each other
cfs/server cfs/client                                # an export; a mount
cfs/nfsd                                             # the kernel's NFS server
cfs/internal/stall cfs/internal/blockdev             # detects hung disks; what a block device is built on
cfs/cfsd                                             # the role that runs the clients and servers of a node
cfs/internal/catalog                                 # the registry records of the root and mounts
cfs/internal/kernelnet cfs/internal/supervise        # addresses and the tunnel; control of the cfs daemon
cfs/mounts                                           # the mount namespace of user processes
cfs/storage                                          # moves, takeovers and mirrors
cfs                                                  # the root that machines share
backup                                               # snapshots of a cluster
drain upgrade/release monitor/support                      # moves jobs off a node; packages of ssi, verified; a node's part of a support bundle
monitor/health                                       # decides what is wrong with a cluster
upgrade monitor                                      # replaces ssi on a node; what there is to see of a cluster
web                                                  # the web view
ipc/coherence                                        # which node may use a page
ipc/names                                            # which node has a name
ipc/relay/journal                                    # the state of a link that outlives its daemon
ipc/relay                                            # joins sockets and pipes of two nodes
ipc/bound ipc/fifo                                   # unix sockets with a path; fifos
vproc/usage                                          # CPU time that the kernel has not counted; start times
ipc/sysv                                             # keys, semaphores and message queues of System V
ipc/mqueue ipc/shared                                # POSIX message queues; sockets whose names are a node's own
ipc                                                  # what all nodes have of it
devfs/class devfs/nbd                                # what a device can do from afar; the kernel's network block device
devfs/remote                                         # a device that is open on another node
devfs                                                # /cluster/nodeN/dev
service                                              # where the services of the distribution run
lvs/table                                            # which servers serve which port
lvs/port lvs/relay lvs/ipvs                          # who listens on registered ports; forwarding without IPVS, and with it
lvs                                                  # the director of the virtual addresses
vproc/place vproc/socket vproc/uring vproc/served vproc/postcopy   # where processes live; the state of a socket; of an io_uring; a file of another node; memory that comes later
vproc/loadlist vproc/balance                         # the programs that are levelled; where they should run
ipc/dsm                                              # memory that nodes share
ipc/shm ipc/devshm                                   # segments of System V in it; the files of /dev/shm
vproc/trampoline                                     # the first program of a remote command
vproc/internal/poll                                  # waits for channels, descriptors and processes
vproc/adoption vproc/jobs                                       # reserves the IDs of processes that have no surrogate; which processes belong together
vproc/image vproc/surrogate vproc/steer vproc/window vproc/ptrace vproc/remote vproc/standin vproc/procfs vproc/proctab vproc/locktab   # the process space: its parts
vproc/rexec/protocol                                 # messages of remote execution and migration
vproc/rexec/lifecycle vproc/checkpoint               # when remote commands start, run and end; the images of jobs
vproc/rexec/persist                                  # the state of remote commands that survives rexecd
vproc/rexec/stdio                                    # standard streams and terminals of remote commands
vproc/migrate                                        # process migration
vproc/spawn vproc/rexec vproc/leveller vproc/launch  # creates processes here; and there; moves them where there is room; has them begin there
vproc                                                # the process space: its front door
init/boot                                            # from power-on to the roles
init/world init/bootdisk                             # the services of the distribution; kernels on the boot disk
node/host                                            # what a node does for its machine
libcluster                                           # the cluster's system calls, for programs of users
applet applet/early                                  # commands; onnode before the other packages are initialised
init init/install lab                                # PID 1; onto a Debian machine; a cluster on one machine
node                                                 # puts a node together
.                                                    # main: commands and roles
test internal/tools/*                                # tests of whole clusters; programs for the maintainers
`

// testOnly are packages that only tests may import; they may import anything
// below the ends.
const testOnly = "internal/simnet internal/lincheck internal/testkit internal/vmtest cfs/cfstest cfs/reserve/reservetest test/harness"

// layer is where a package stands, from 1; 0 is nowhere.
func layer(pkg string) int {
	n := 0
	for line := range strings.Lines(strings.TrimSpace(layers)) {
		n++
		line, _, _ = strings.Cut(line, "#")
		for pattern := range strings.FieldsSeq(line) {
			if ok, err := path.Match(pattern, pkg); ok && err == nil {
				return n
			}
		}
	}
	return 0
}

// schema reports whether a package is only generated protobuf code; it belongs
// to the package above it and to those that wire it.
func schema(pkg string) bool { return strings.HasSuffix(path.Base(pkg), "pb") }

// mayImport returns why from may not import to, or nil.
func mayImport(from, to string) error {
	switch {
	case from == "test/harness": // it drives labs and uses the other test helpers
		return nil
	case to == "applet/early" && from != ".":
		return fmt.Errorf("it acts when it is imported, so only main may")
	case schema(to):
		if from == path.Dir(to) || layer(from) > layer(path.Dir(to)) {
			return nil
		}
		return fmt.Errorf("the schema %s belongs to %s", to, path.Dir(to))
	case schema(from):
		return fmt.Errorf("a schema imports nothing of ssi")
	case slices.Contains(strings.Fields(testOnly), to):
		return fmt.Errorf("%s is for tests only", to)
	case slices.Contains(strings.Fields(testOnly), from):
		if layer(to) < layer("lab") {
			return nil
		}
		return fmt.Errorf("%s is too high for a test helper", to)
	case layer(from) == 0 || layer(to) == 0:
		return fmt.Errorf("give both a place in layers_test.go")
	case layer(to) == layer(from):
		return fmt.Errorf("they are siblings: declare a small interface and let main pass the other one")
	case layer(to) > layer(from):
		return fmt.Errorf("it is higher: declare a small interface and let main pass it")
	}
	return nil
}

func TestLayers(t *testing.T) {
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		if !schema(s.dir) && layer(s.dir) == 0 && !slices.Contains(strings.Fields(testOnly), s.dir) {
			t.Errorf("%s: package %s has no place in layers_test.go", s.path, s.dir)
		}
		own, _ := s.imports()
		for _, to := range own {
			if err := mayImport(s.dir, to); err != nil {
				t.Errorf("%s imports %s: %v", s.path, to, err)
			}
		}
	}
}

// Each place is that of a package.
func TestLayersExist(t *testing.T) {
	var dirs []string
	for _, s := range sources(t) {
		dirs = append(dirs, s.dir)
	}
	for line := range strings.Lines(layers + testOnly) {
		line, _, _ = strings.Cut(line, "#")
		for pattern := range strings.FieldsSeq(line) {
			if !slices.ContainsFunc(dirs, func(dir string) bool { ok, _ := path.Match(pattern, dir); return ok }) {
				t.Errorf("no package is %s", pattern)
			}
		}
	}
}

// The rule itself can fail.
func TestMayImport(t *testing.T) {
	for _, c := range []struct {
		from, to string
		ok       bool
	}{
		{"internal/errno", "internal/id", true},
		{"internal/id", "internal/errno", false},
		{"cluster/core", "cluster/member", true},
		{"cluster/member", "cluster/registry", false},
		{"cluster/core", "cluster/ics", false},
		{"vproc/rexec", "vproc/spawn", false},
		{"vproc/rexec", "cluster", true},
		{"cluster", "vproc/rexec", false},
		{"applet", "lab", false},
		{"lab", "applet", true},
		{".", "applet", true},
		{"applet", ".", false},
		{"internal/tools/man", "applet", true},
		{"cluster/core", "cluster/core/corepb", true},
		{"cluster/member", "cluster/core/corepb", false},
		{"cluster", "cluster/ics/icspb", true},
		{"cluster/core/corepb", "internal/id", false},
		{"cluster/core", "internal/simnet", false},
		{"internal/simnet", "internal/id", true},
		{"nosuch", "internal/id", false},
	} {
		if err := mayImport(c.from, c.to); (err == nil) != c.ok {
			t.Errorf("%s imports %s: %v, want ok %v", c.from, c.to, err, c.ok)
		}
	}
}

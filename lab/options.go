package lab

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
)

const (
	// MaxNodes is how many nodes a lab has at most.
	MaxNodes = int(id.MaxNode)
	// DefaultName names a lab when nothing else does.
	DefaultName = "lab"
	// DefaultDisk is the size of a node's disk in bytes.
	DefaultDisk = 512 << 20
	// minDisk leaves room for what the lab itself writes to a disk.
	minDisk = 1 << 20
	// DefaultTimeout is how long Start waits for all nodes to be UP.
	DefaultTimeout = 30 * time.Second
	// nodeTimeout is the default for each node of a lab for which that gives more.
	nodeTimeout = 3 * time.Second
	// VMTimeout is the same for machines: an emulated one takes about ten seconds
	// of a processor to boot.
	VMTimeout = 5 * time.Minute
	// maxFast is how many nodes have the profile "fast" by default: each takes 2% of a
	// processor when it does nothing.
	maxFast = 20
	// maxShares limits Options.Share.
	maxShares = 16
)

// Options describe a lab. The zero value is a lab of three nodes.
type Options struct {
	Name  string `json:"name"`  // letters, digits, '-', '_'; default DefaultName
	Nodes int    `json:"nodes"` // 1 to MaxNodes; default 3
	// timing profile of the cluster; default "fast", of machines and of more than maxFast nodes "lan"
	Profile string `json:"profile"`
	Disk    int64  `json:"disk"` // size of each node's disk in bytes; default DefaultDisk
	// directories of the host that nodes see at the same path, as private copies
	Share []string `json:"share"`
	// a directory that is the root of all nodes together, which write to a layer of their own; "": each has that of
	// the host
	Root string `json:"root"`
	// each node has a copy of Root instead, as machines have that are installed one by one
	Apart bool `json:"apart"`
	// node 1 serves the one root by CFS: Root, or that of the host; the default of machines with a Root
	CFS bool `json:"cfs"`
	// with CFS and without VM, each node has its own /tmp, as in a cluster that an earlier release has created
	LocalTmp bool `json:"local_tmp,omitempty"`
	// machines have their Root by NFS instead
	NFS bool `json:"nfs"`
	// those of the distribution in Root run, each where the cluster places it
	Services bool   `json:"services"`
	Binary   string `json:"binary"` // what the nodes and the supervisor run; default this program
	// what the nodes run until Upgrade, a binary of another version; default Binary
	Former  string        `json:"former"`
	Seed    uint64        `json:"seed"`         // of the random losses
	Detach  bool          `json:"-"`            // the lab outlives this process
	NoWait  bool          `json:"-"`            // do not wait until the nodes are UP
	Timeout time.Duration `json:"-"`            // for the nodes to be UP; default DefaultTimeout, or VMTimeout
	VM      *VM           `json:"vm,omitempty"` // the nodes are machines; Disk and Share are not used
}

// complete fills in the defaults and checks the rest.
func (o *Options) complete() error {
	if o.Name == "" {
		o.Name = DefaultName
	}
	if err := checkName(o.Name); err != nil {
		return err
	}
	if o.Nodes == 0 {
		o.Nodes = 3
	}
	if o.Nodes < 1 || o.Nodes > MaxNodes {
		return errno.New(errno.Invalid, "lab", 0, "%d nodes: a lab must have 1 to %d", o.Nodes, MaxNodes)
	}
	if o.Profile == "" {
		o.Profile = "fast"
		if o.VM != nil || o.Nodes > maxFast { // which are too slow for that
			o.Profile = "lan"
		}
	}
	if o.Disk == 0 {
		o.Disk = DefaultDisk
	}
	if o.Disk < minDisk {
		return errno.New(errno.Invalid, "lab", 0, "a disk of %d bytes is too small: at least %d", o.Disk, minDisk)
	}
	o.Timeout = o.timeout()
	if len(o.Share) > maxShares {
		return errno.New(errno.Invalid, "lab", 0, "%d shared directories: at most %d", len(o.Share), maxShares)
	}
	for _, dir := range o.Share {
		if fi, err := os.Stat(dir); err != nil || !fi.IsDir() || !filepath.IsAbs(dir) ||
			filepath.Clean(dir) != dir || own(dir) {
			return errno.New(errno.Invalid, "lab", 0,
				"cannot share %q: give the clean absolute path of a directory outside of %s", dir,
				strings.Join(ownDirs(), ", "))
		}
	}
	if o.Root != "" {
		if fi, err := os.Stat(filepath.Join(o.Root, "/usr/bin")); err != nil || !fi.IsDir() ||
			!filepath.IsAbs(o.Root) || filepath.Clean(o.Root) != o.Root || len(o.Share) > 0 {
			return errno.New(errno.Invalid, "lab", 0, "%q cannot be the root of the nodes: "+
				"give the clean absolute path of the root of a distribution, and share nothing else", o.Root)
		}
	}
	if (o.Services || o.Apart) && o.Root == "" {
		return errno.New(errno.Invalid, "lab", 0, "services require the root of a distribution")
	}
	if o.VM != nil && o.Root != "" && !o.NFS {
		o.CFS = true
	}
	if o.NFS && (o.CFS || o.VM == nil || o.Root == "") {
		return errno.New(errno.Invalid, "lab", 0,
			"NFS requires virtual machines with a distribution, and cannot be combined with CFS")
	}
	if o.CFS && (o.Apart || len(o.Share) > 0 || o.VM != nil && o.Root == "") {
		return errno.New(errno.Invalid, "lab", 0,
			"CFS cannot be combined with separate roots or shared directories, "+
				"and virtual machines need a distribution for it")
	}
	if o.CFS && o.VM == nil {
		if err := CheckCFS(cmp.Or(o.Root, "/")); err != nil {
			return err
		}
	}
	if o.Apart && o.VM != nil {
		return errno.New(errno.Invalid, "lab", 0,
			"separate roots cannot be used with --vm: virtual machines share the root of node 1")
	}
	if o.Binary == "" {
		exe, err := os.Executable()
		if err != nil {
			return fmt.Errorf("lab: find the ssi binary: %w", err)
		}
		o.Binary = exe
	}
	if o.Former == "" {
		o.Former = o.Binary
	}
	if o.VM != nil {
		return o.VM.complete(o.Nodes)
	}
	return checkPIDMax()
}

// timeout returns Timeout or its default.
func (o *Options) timeout() time.Duration {
	if o.VM != nil {
		return cmp.Or(o.Timeout, VMTimeout)
	}
	return cmp.Or(o.Timeout, max(DefaultTimeout, time.Duration(o.Nodes)*nodeTimeout))
}

// oneRoot reports whether all nodes have one root file system from their start.
func (o *Options) oneRoot() bool { return o.Root != "" && !o.Apart && !o.CFS }

// ownDirs are what every node has of its own and cannot be shared.
func ownDirs() []string { return []string{"/run", "/dev", "/proc", "/sys", configDir, stateDir} }

// own reports whether dir is in a node's own part of the tree, or holds all of it.
func own(dir string) bool {
	return dir == "/" ||
		slices.ContainsFunc(ownDirs(), func(d string) bool { return strings.HasPrefix(dir+"/", d+"/") })
}

func checkName(name string) error {
	// 32 bytes keep the control socket's path within its limit of 107.
	if ok, err := regexp.MatchString(`^[A-Za-z0-9_-]{1,32}$`, name); err != nil || !ok {
		return errno.New(errno.Invalid, "lab", 0,
			"%q is not a valid lab name: use 1 to 32 letters, digits, '-' or '_'", name)
	}
	return nil
}

// Address plan: the same in every lab, since labs do not see each other.
const (
	subnet  = "10.85.0."
	icsPort = "1985"
)

// Addr is the address of node n in every lab.
func Addr(n id.Node) string { return subnet + n.String() }

// Host is the host name of node n.
func Host(n id.Node) string { return "node" + n.String() }

package cfsd

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
)

const (
	// Dir has the mounts of the role, outside of what users see: each file system under its name, and the disks.
	Dir = keeper.RunDir + "/cfs"
	// MaxMounts is how many file systems a node has. PID 1 keeps nine files of each.
	MaxMounts = 16

	diskSuffix = ".disk"
	maxPlan    = 1 << 20
	socket     = keeper.CFSSocket

	methodHeed   = "ssi.cfsd.Heed"   // nothing → nothing, once fence and evictions of the plan are carried out
	methodFollow = "ssi.cfsd.Follow" // nothing → unserved, once its servers were started and ended, too
	methodMute   = "ssi.cfsd.Mute"   // muteParams → nothing
	methodSync   = "ssi.cfsd.Sync"   // syncParams → syncResult
	methodStatus = "ssi.cfsd.Status" // statusParams → api.CFSStatus
	methodWho    = "ssi.cfsd.Who"    // api.CFSWhoParams → api.CFSUsers
	methodAccept = "ssi.cfsd.Accept" // upgrades; a byte with the connection → a frame with the reason of a refusal
)

type statusParams struct {
	Servers bool `json:"servers"` // ask them, too
}

// unserved is why servers could not be started, by the names of their file systems. A name with diskSuffix is
// that of a server that has left the plan but still runs.
type unserved map[string]string

// Plan is what the role has to do.
type Plan struct {
	Self   id.Node `json:"self"`
	Fenced bool    `json:"fenced"`
	Nodes  []Node  `json:"nodes"` // none: the node has not served yet, and knows of nobody whether it is alive
	Mounts []Mount `json:"mounts"`

	// Narrow lists the nodes whose paths drop large packets.
	Narrow []id.Node `json:"narrow,omitempty"`
	// Confirmed is the latest incarnation of this node in which the registry confirmed that it still has all the
	// reserved disks that it serves. Earlier releases leave it 0.
	Confirmed id.Incarnation `json:"confirmed,omitempty"`
	// Marks says that the node daemon calls WriteMark. Earlier releases do not.
	Marks bool `json:"marks,omitempty"`
}

// Node is one of the cluster.
type Node struct {
	Node    id.Node   `json:"node"`
	Alive   bool      `json:"alive"`
	Addrs   []string  `json:"addrs"`
	Revoked time.Time `json:"revoked,omitzero"` // up to which beginning its certificates are
}

// Mount is a file system that this node has, or serves.
type Mount struct {
	Node id.Node `json:"node"` // that serves it
	Dir  string  `json:"dir"`  // where users see it
	// On that node: where the role finds the disk, its MAJOR:MINOR, the options of its mount with commas between,
	// and whether it is served to others alone.
	Disk     string `json:"disk,omitempty"`
	Dev      string `json:"dev,omitempty"`
	Options  string `json:"options,omitempty"`
	Draining bool   `json:"draining,omitempty"`

	// Source is its name, if Node and Dir do not give that: it keeps the one that it had with its first server.
	Source string         `json:"source,omitempty"`
	Shared api.SharedDisk `json:"shared,omitzero"`
	To     id.Node        `json:"to,omitempty"`  // where its server moves now
	Due    bool           `json:"due,omitempty"` // users here have not had it yet, so none has unmounted it

	// Number replaces the minor device number that follows from the name, if another disk has that one.
	Number uint32 `json:"number,omitempty"`
}

// Name is the same on all nodes, and the source in /proc/mounts.
func (m Mount) Name() string {
	if m.Source != "" {
		return m.Source
	}
	if m.Dir == "/" {
		return "cfs-root"
	}
	return fmt.Sprintf("cfs-%d-%08x", m.Node, crc32.ChecksumIEEE([]byte(m.Dir)))
}

// Path is where the role attaches it.
func (m Mount) Path() string { return filepath.Join(Dir, m.Name()) }

// DiskPath is where it has the disk, unless the machine runs from that.
func (m Mount) DiskPath() string { return m.Path() + diskSuffix }

func (p Plan) node(n id.Node) Node {
	if i := slices.IndexFunc(p.Nodes, func(o Node) bool { return o.Node == n }); i >= 0 {
		return p.Nodes[i]
	}
	return Node{}
}

func (p Plan) narrow(n id.Node) bool { return slices.Contains(p.Narrow, n) }

// fences reports whether the client of a file system must not go on. Its own server does not take this node for dead,
// but another one may take over.
func (p Plan) fences(m Mount) bool { return p.Fenced && (m.Node != p.Self || m.Shared.Reserved()) }

// mayHaveLost reports whether another node may have taken over a file system from this one, whose lease is that of the
// given incarnation. The old server would then serve stale data from its cache, because only writes are fenced.
func (p Plan) mayHaveLost(name string, incarnation id.Incarnation) bool {
	m, _ := p.Mount(name)
	return m.Shared.Reserved() && (m.Node != p.Self || p.Confirmed != 0 && p.Confirmed != incarnation)
}

// Mount finds a file system by its name.
func (p Plan) Mount(name string) (Mount, bool) {
	if i := slices.IndexFunc(p.Mounts, func(m Mount) bool { return m.Name() == name }); i >= 0 {
		return p.Mounts[i], true
	}
	return Mount{}, false
}

// readPlan is what PID 1 keeps; the zero value if there is none.
func readPlan(keep *keeper.Client) (p Plan, err error) {
	f, err := keep.Take(keeper.CFSPlan)
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	}
	if err == nil {
		err = errors.Join(json.NewDecoder(io.NewSectionReader(f, 0, maxPlan)).Decode(&p), f.Close())
	}
	if err != nil {
		return Plan{}, fmt.Errorf("read the configuration of the cfs daemon: %w", err)
	}
	return p, nil
}

// Attach attaches a mount that is nowhere yet at a path in Dir, unless something is there.
func Attach(mount int, path string) error {
	if attached(path) {
		return nil
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	if err := unix.MoveMount(mount, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("attach %s: %w", path, err)
	}
	return nil
}

// Detach undoes that, if it was done.
func Detach(path string) {
	_ = unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	_ = unix.Rmdir(path)
}

// attached reports whether something is mounted at a path, without asking that.
func attached(path string) bool {
	text, _ := os.ReadFile("/proc/self/mountinfo") // then the mount fails, and says why
	return slices.ContainsFunc(proc.Mounts(string(text)), func(m proc.Mount) bool { return m.Dir == path })
}

// makeDir makes Dir a mount that is not shared: users do not see what is attached there.
func makeDir() error {
	err := os.MkdirAll(Dir, 0o700)
	if err == nil && !attached(Dir) {
		err = unix.Mount("tmpfs", Dir, "tmpfs", 0, "mode=700")
	}
	if err == nil {
		err = unix.Mount("", Dir, "", unix.MS_PRIVATE, "")
	}
	if err != nil {
		return fmt.Errorf("%s: %w", Dir, err)
	}
	return nil
}

package api

import (
	"net/netip"

	"ssi/internal/id"
)

// Where nodes that share a root have what is their own.
const (
	// NodesDir is in that root: below it are the number of a node, then the paths of its files.
	NodesDir = "/var/lib/ssi-nodes"
	// RootMark is a file that is there once users of a machine without a disk live in that root. It says whether
	// services run there.
	RootMark = "/run/ssi/root"
	// SharedTmpMark exists on a node whose users have the cluster's shared /tmp.
	SharedTmpMark = "/run/ssi/shared-tmp"
	// InitiatorFile exists on a machine that logs in to the iSCSI target of that root, and so has its own iscsid. It
	// has the format of initiatorname.iscsi.
	InitiatorFile = "/run/ssi/initiatorname.iscsi"
)

// Keys of the registry that tell where the files of the cluster are, as JSON.
const (
	KeyRoot = "/sys/root" // RootInfo
	// KeyRootSecret is the key of the user that mounts a CephFS as root, which is shown to nobody.
	KeyRootSecret = "/sys/secret/root"
	KeyMounts     = "/sys/mounts" // []MountInfo
)

// RootInfo is where the root is that machines without a disk have.
type RootInfo struct {
	Node     id.Node      `json:"node"`               // that says so, and serves it unless Outside
	Outside  bool         `json:"outside,omitempty"`  // it is no node's own; with CFS, KeyMounts has its server
	Ceph     bool         `json:"ceph,omitempty"`     // it is a CephFS, of which Hosts are the monitors; otherwise NFS
	Device   string       `json:"device,omitempty"`   // it is the GFS2 on this shared disk: Outside, without Hosts
	CFS      bool         `json:"cfs,omitempty"`      // by CFS; it has no Hosts, so earlier versions refuse it
	Tunnel   bool         `json:"tunnel,omitempty"`   // it is reached by the tunnel between the nodes
	Hosts    []netip.Addr `json:"hosts"`              // addresses of the server, the preferred one first
	Path     string       `json:"path"`               // there, absolute
	Services bool         `json:"services,omitempty"` // the distribution's services run on machines that have it
	Disks    []string     `json:"disks,omitempty"`    // directories where the server has other disks, which all see

	LocalFiles []string  `json:"local_files,omitempty"` // what each node has for itself, beside the usual
	Storage    []Storage `json:"storage,omitempty"`
}

// MountInfo is a file system that every node can reach, and that all have mounted.
type MountInfo struct {
	Dir     string   `json:"dir"`
	Kind    string   `json:"kind"` // nfs4, gfs2, KindCFS …
	Source  string   `json:"source"`
	Options []string `json:"options"` // as mountinfo has them
	Node    id.Node  `json:"node"`    // where somebody mounted it; of KindCFS, which serves it

	// Of KindCFS, once somebody has asked for a move: the disk, and the last move.
	Shared SharedDisk `json:"shared,omitzero"`
	Move   DiskMove   `json:"move,omitzero"`

	// Minor is the minor device number of KindCFS, unless it follows from Source.
	Minor uint32 `json:"minor,omitempty"`
}

// LocksFile is an empty file of the shared root. A lock of `ssi lock` is one of fcntl(2) on a byte of it, so a name
// leaves nothing behind.
const LocksFile = NodesDir + "/locks"

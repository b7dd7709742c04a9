package api

import "ssi/internal/id"

const (
	// DevicesDir is where users have the devices of other nodes. It is not below /dev, which LVM and others search.
	DevicesDir = "/run/ssi/dev"
	// DevicesMark is a file that is there once they have. It holds the number of this node.
	DevicesMark = "/run/ssi/dev.node"

	// MethodDevices is one of the role iod, for all users: DevicesParams → DeviceList.
	MethodDevices = "ssi.devices.List"
)

// DevicesOf is what /cluster/nodeN/dev leads to on the other nodes.
func DevicesOf(n id.Node) string { return DevicesDir + "/node" + n.String() }

// DevicesParams says whose devices are asked for.
type DevicesParams struct {
	Node id.Node `json:"node,omitempty"` // 0: of all
}

// DeviceList is in the order of nodes and names.
type DeviceList struct {
	Devices []Device `json:"devices"`
	Errors  []string `json:"errors,omitempty"` // about nodes that have not told theirs
}

// Device is one of a node.
type Device struct {
	Node    id.Node   `json:"node"`
	Name    string    `json:"name"` // below /dev
	Path    string    `json:"path"` // on all nodes
	Class   string    `json:"class"`
	Major   uint32    `json:"major"`
	Minor   uint32    `json:"minor"`
	Mode    uint32    `json:"mode"` // the permissions
	UID     uint32    `json:"uid"`
	GID     uint32    `json:"gid"`
	Size    uint64    `json:"size,omitempty"`    // of a disk, in bytes
	Links   []string  `json:"links,omitempty"`   // its other names below /dev
	UsedBy  []id.Node `json:"used_by,omitempty"` // other nodes that have it open
	Refused string    `json:"refused,omitempty"` // why other nodes cannot use it
}

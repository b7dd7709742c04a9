package api

import "ssi/internal/id"

// The methods for ssi.toml, all for root. Each is about one node.
const (
	MethodConfigCheck  = "ssi.config.Check"  // ConfigParams → ConfigStatus
	MethodConfigReload = "ssi.config.Reload" // ConfigParams → nothing, when the reload has begun
)

// ConfigParams names a node and, for a reload, the file that was checked.
type ConfigParams struct {
	Node   id.Node `json:"node"`
	SHA256 string  `json:"sha256,omitempty"`
}

// ConfigStatus compares a node's file with the configuration that it runs with.
type ConfigStatus struct {
	SHA256  string         `json:"sha256,omitempty"`
	Error   string         `json:"error,omitempty"` // what is wrong with the file
	Changes []ConfigChange `json:"changes,omitempty"`
	Busy    bool           `json:"busy,omitempty"`    // the node is starting, reloading or being upgraded
	Failure string         `json:"failure,omitempty"` // why the last reload did not apply the file
}

// ConfigChange is one setting that differs. The values are in TOML syntax.
type ConfigChange struct {
	Key   string `json:"key"`
	Old   string `json:"old"`
	New   string `json:"new"`
	Needs string `json:"needs"`
}

// What a change needs to take effect.
const (
	NeedsReload     = "reload"
	NeedsReboot     = "reboot"
	NeedsBoth       = "reload+reboot" // a reload publishes it, and each node applies it when it boots
	NeedsNewCluster = "new-cluster"
)

// Reloads reports whether a reload acts on the change.
func (c ConfigChange) Reloads() bool { return c.Needs == NeedsReload || c.Needs == NeedsBoth }

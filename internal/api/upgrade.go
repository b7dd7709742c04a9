package api

import "ssi/internal/id"

// The methods of a rolling upgrade, all for root. Each is about one node.
const (
	MethodUpgradeStatus = "ssi.upgrade.Status" // UpgradeParams → UpgradeStatus
	// MethodUpgradeStage gives it a program: UpgradeParams → nothing. It upgrades; the caller sends the file, and gets
	// an UpgradeStaged.
	MethodUpgradeStage = "ssi.upgrade.Stage"
	// MethodUpgradeSwitch has it go over to that: UpgradeParams → nothing, when it has begun.
	MethodUpgradeSwitch = "ssi.upgrade.Switch"
)

// MaxProgram is how many bytes ssi, or a package of it, may have.
const MaxProgram = 256 << 20

// UpgradeParams names a node and a program.
type UpgradeParams struct {
	Node   id.Node `json:"node"`
	SHA256 string  `json:"sha256,omitempty"` // in hexadecimal
	Size   int64   `json:"size,omitempty"`
	DryRun bool    `json:"dry_run,omitempty"` // the node tries the program, and does not keep it
	Drain  bool    `json:"drain,omitempty"`   // it is SHUTDOWN during the switch
	Force  bool    `json:"force,omitempty"`   // its new daemon may take longer than its lease allows
}

// UpgradeStaged is what a program says of itself on a node.
type UpgradeStaged struct {
	Version string `json:"version,omitempty"`
	Formats []int  `json:"formats,omitempty"` // of the state of PID 1, that it can go on with
	Error   string `json:"error,omitempty"`   // why it cannot run there
}

// UpgradeStatus is what a node runs.
type UpgradeStatus struct {
	Version string `json:"version"` // of its daemon
	SHA256  string `json:"sha256"`
	// Behind is the roles that run another program, with the SHA-256 of that.
	Behind    map[string]string `json:"behind,omitempty"`
	Switching bool              `json:"switching,omitempty"`
	Error     string            `json:"error,omitempty"` // why the last switch has failed
}

// KeyUpgrade is the key of the registry that has an UpgradeTurn, as JSON, while a node switches.
const KeyUpgrade = "/sys/upgrade"

// UpgradeTurn says which node that is. It counts as long as that life of it.
type UpgradeTurn struct {
	Node id.Node        `json:"node"`
	Life id.Incarnation `json:"life,string"`
	Init bool           `json:"init"` // it held init, and is going to again
}

package config

import "time"

// Devices is the table [devices]: of those that are used by /cluster/nodeN/dev.
type Devices struct {
	Wait string `toml:"wait"` // how long an open one waits for its node when that has died; "" is not at all
	// Context is whose /dev a process has that moves away from this node.
	Context string `toml:"context"`
}

// The values of Devices.Context.
const (
	ContextOrigin  = "origin"  // that of this node, wherever it goes
	ContextCurrent = "current" // that of the node where it arrives
)

// KeepsContext reports whether Context is ContextOrigin.
func (d Devices) KeepsContext() bool { return d.Context != ContextCurrent }

// WaitTime is Wait.
func (d Devices) WaitTime() time.Duration {
	t, _ := time.ParseDuration(d.Wait) // check refused what is none
	return t
}

// check returns the first setting that is wrong.
func (d Devices) check() (key string, err error) {
	return firstWrong(setting{"wait", optional(d.Wait, func(s string) error {
		return checkTime(s, `such as "90s" or "10m"; leave it empty for EIO at once`, 0, 24*time.Hour)
	})}, setting{"context", optional(d.Context, func(s string) error {
		return oneOf("context", s, ContextOrigin, ContextCurrent)
	})})
}

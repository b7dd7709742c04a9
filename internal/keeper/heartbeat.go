package keeper

import (
	"context"
	"errors"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"ssi/internal/retry"
)

const (
	// HeartbeatInterval is how often a daemon tells PID 1 that it makes progress.
	HeartbeatInterval = 3 * time.Second
	// HungFile is the name, in RunDir, of PID 1's list of the daemons whose heartbeats are overdue.
	HungFile = "hung"
	// StacksDir holds the goroutine stacks from each daemon's last crash or hang, under the daemon's name.
	StacksDir = RunDir + "/stacks/"
)

// A Probe returns once a part of the daemon has shown that it is not stuck, or when ctx ends. It must not wait for
// another daemon, another node or a user's process.
type Probe func(ctx context.Context)

// heartbeat is the state of Client.StartHeartbeat.
type heartbeat struct {
	accepted atomic.Bool

	mu     sync.Mutex
	probes []Probe
}

// StartHeartbeat asks PID 1 to restart this daemon if it hangs. Heartbeats continue until the connection ends. Close
// does not wait for a probe, because a deadlocked daemon must be able to exit.
//
// The heartbeats also make an idle daemon free its garbage (trim.go).
func (c *Client) StartHeartbeat() {
	beat := func() {
		if _, err := c.ask(OpHeartbeat, "", nil); !errors.Is(err, ErrLost) {
			c.heartbeat.accepted.Store(err == nil)
		}
	}
	beat()
	beats := make(chan struct{}, 1)
	go trimAt(beats) // a collection must not delay a heartbeat
	go func() {
		defer close(beats)
		for retry.Pause(c.connected, HeartbeatInterval) == nil {
			c.heartbeat.mu.Lock()
			probes := c.heartbeat.probes
			c.heartbeat.mu.Unlock()
			for _, probe := range probes {
				probe(c.connected)
			}
			beat()
			select {
			case beats <- struct{}{}:
			default:
			}
		}
	}()
}

// OlderInit reports whether PID 1 refused the last heartbeat. It then runs release e6d5524d or earlier, and may roll
// the daemons back to that release.
func (c *Client) OlderInit() bool { return !c.heartbeat.accepted.Load() }

// AddProbe makes each later heartbeat wait for p. Without probes, a heartbeat shows only that goroutines run.
func (c *Client) AddProbe(p Probe) {
	c.heartbeat.mu.Lock()
	defer c.heartbeat.mu.Unlock()
	c.heartbeat.probes = append(c.heartbeat.probes, p)
}

// SaveStacks publishes the stacks that the daemon's predecessor left, and makes the runtime save those of this
// process if it crashes. They also go to standard error, which on a machine is only the console.
func SaveStacks(daemon string) error {
	if err := os.MkdirAll(StacksDir, 0o700); err != nil {
		return err
	}
	pending := StacksDir + "." + daemon
	if info, err := os.Stat(pending); err == nil && info.Size() > 0 {
		if err := os.Rename(pending, StacksDir+daemon); err != nil {
			return err
		}
	}
	f, err := os.Create(pending)
	if err != nil {
		return err
	}
	return errors.Join(debug.SetCrashOutput(f, debug.CrashOptions{}), f.Close())
}

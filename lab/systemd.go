package lab

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"ssi/internal/id"
)

const (
	systemdPoll = 200 * time.Millisecond
	// systemdState prints the state of systemd. A root that has none runs its inittab, and is ready at once.
	systemdState = "if [ -e /lib/systemd/systemd ]; then systemctl is-system-running; else echo running; fi"
)

// startReady is Start for the commands: with Options.Services it also waits for systemd on every node.
func startReady(ctx context.Context, o Options) (*Lab, error) {
	l, err := Start(ctx, o)
	if err != nil || !o.Services || o.NoWait {
		return l, err
	}
	for n := range id.Node(o.Nodes) {
		if err := l.waitSystemd(ctx, n+1, o.timeout()); err != nil {
			return nil, errors.Join(err, l.Down(context.WithoutCancel(ctx)))
		}
	}
	return l, nil
}

// waitSystemd waits until systemd on node n answers and is past early boot. Services may still be starting.
func (l *Lab) waitSystemd(ctx context.Context, n id.Node, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return awaitUp(ctx, systemdPoll, func(ctx context.Context) (string, error) {
		out, _, err := l.Exec(ctx, n, "sh", "-c", systemdState)
		for word := range strings.FieldsSeq(string(out)) {
			if word == "starting" || word == "running" || word == "degraded" || word == "maintenance" {
				return "", err
			}
		}
		return fmt.Sprintf("systemd on node %d is not ready: %q", n, strings.TrimSpace(string(out))), err
	})
}

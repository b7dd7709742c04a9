package monitor

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const maxOutput = 256 << 10

// Command runs a program on node n as a login of root would, and returns the last maxOutput bytes of its output and
// errors. The daemon cannot start it directly: it has another root, and must not block on the shared one.
// If n is 0, Command chooses an UP node, preferably this one.
func (m *Monitor) Command(ctx context.Context, n id.Node, argv ...string) (string, error) {
	if n == 0 {
		n = upNode(m.c.Status())
	}
	var out tail
	cmd := exec.CommandContext(ctx, "/proc/self/exe", append([]string{"onnode", n.String()}, argv...)...)
	cmd.Args[0], cmd.Dir = "ssi", "/"
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8"}
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &out, time.Second
	err := sys.RunOrdinary(cmd)
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("%s did not finish in time: %w", argv[0], ctx.Err())
	}
	return string(out), err
}

func upNode(s *api.ClusterStatus) (up id.Node) {
	for _, n := range s.Nodes {
		if n.State == api.Up && n.Role != api.RoleWitness && up != s.Self {
			up = n.Node
		}
	}
	return cmp.Or(up, s.Self)
}

// tail keeps the last maxOutput bytes written to it.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p...)
	*t = (*t)[max(len(*t)-maxOutput, 0):]
	return len(p), nil
}

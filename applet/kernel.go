package applet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// kernelTime is how long `ssi kernel --update` waits for the nodes.
const kernelTime = 30 * time.Minute

func newKernel(env *Env) *cobra.Command {
	var p api.KernelParams
	cmd := &cobra.Command{
		Use: "kernel [--update | --retry]",
		Long: `kernel lists the kernel that each node runs, the one that it starts at its next
boot, and the one that it falls back to. Requires root.

A machine that boots from its own disk and uses a shared root copies the newest
kernel from that root when it starts, and every ten minutes. --update does so
now, rebuilds the network boot files, and waits for all nodes that are up. With
a root on a shared disk or a mirror, apt runs it after installing a kernel.

A machine on which a new kernel fails returns to the previous one. After
--retry, it tries the new one again at its next boot.`,
		Example: `  ssi kernel
  ssi kernel --update`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := Status(cmd.Context(), env)
			if err != nil {
				return err
			}
			p.Update = p.Update || p.Retry
			var all []*nodeKernel
			for _, info := range s.Nodes {
				n := &nodeKernel{Node: info.Node, Name: info.Name, Skipped: !info.Works()}
				all = append(all, n)
				n.ask(cmd.Context(), env, p)
			}
			if p.Update {
				awaitKernels(cmd.Context(), env, all)
			}
			var failed []string
			for _, n := range all {
				if n.Error != "" {
					failed = append(failed, fmt.Sprintf("%s (%d): %s", n.Name, n.Node, n.Error))
				}
			}
			if err = output(cmd, env, all, func(w io.Writer) { printKernels(w, all) }); err == nil && failed != nil {
				err = errors.New(strings.Join(failed, "; "))
			}
			return err
		},
	}
	f := cmd.Flags()
	f.BoolVar(&p.Update, "update", false, "copy the newest kernel now, and wait")
	f.BoolVar(&p.Retry, "retry", false, "like --update, and try a failed kernel again")
	f.Bool("json", false, "print the result as JSON")
	return Manual(cmd, ExitPlain, "ssi-status(1)", "ssi-upgrade(1)")
}

// nodeKernel is one line of the list.
type nodeKernel struct {
	Node    id.Node `json:"node"`
	Name    string  `json:"name"`
	Skipped bool    `json:"skipped,omitempty"` // the node is not up
	api.KernelStatus
}

func (n *nodeKernel) ask(ctx context.Context, env *Env, p api.KernelParams) {
	if n.Skipped {
		return
	}
	p.Node = n.Node
	status, err := Call[api.KernelStatus](ctx, env, api.MethodKernelStatus, p)
	if errno.Is(err, errno.NotFound) {
		err = errors.New("runs a version without `ssi kernel`: upgrade it")
	}
	if n.KernelStatus = status; err != nil {
		n.Error = message(err)
	}
}

// awaitKernels waits until no node is busy.
func awaitKernels(ctx context.Context, env *Env, all []*nodeKernel) {
	limited, cancel := context.WithTimeout(ctx, kernelTime)
	defer cancel()
	for _, n := range all {
		done := meanwhile(env, fmt.Sprintf("%s (%d) is updating its kernel", n.Name, n.Node))
		for range retry.Until(limited, 50*time.Millisecond, 2*time.Second) {
			if n.ask(ctx, env, api.KernelParams{}); !n.Busy {
				break
			}
		}
		if done(); n.Busy {
			n.Error = "the update has not finished; see `ssi status`"
		}
	}
	for _, n := range all {
		if n.Diskless && n.Error == "" { // a later node may have built its kernel
			n.ask(ctx, env, api.KernelParams{})
		}
	}
}

func printKernels(w io.Writer, all []*nodeKernel) {
	fmt.Fprintln(w, "NODE\tNAME\tRUNNING\tNEXT BOOT\tFALLBACK")
	for _, n := range all {
		running, next := cmp.Or(n.Running, "-"), cmp.Or(n.Next, "-")
		if n.Skipped {
			running = "not up"
		} else if n.Diskless {
			next += " (network)"
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\n", n.Node, n.Name, running, next, cmp.Or(n.Fallback, "-"))
	}
}

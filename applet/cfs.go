package applet

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/human"
	"ssi/internal/proc"
)

func newCFS(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "cfs COMMAND",
		Long: `cfs shows and manages the cluster file system (CFS), which gives all nodes the
same root and disks. To enable it, set root = "cfs" in ssi.toml on the first node.`,
		Example: `  ssi cfs status
  ssi cfs who /var/lib/dpkg/lock
  ssi cfs move /srv/big 3`,
		Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return answer(cmd, env, api.MethodCFSStatus, struct{}{}, writeCFS)
		},
	}
	cmd.AddCommand(cfsStatus(env), cfsWho(env), cfsMove(env))
	return Manual(cmd, ExitPlain, "ssi-mounts(1)", "ssi-status(1)")
}

func cfsStatus(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "show the mounts of this node, their servers and their clients",
		Long: `status lists this node's CFS mounts. For each it shows the server, the number of
cached inodes and tokens, the share of requests answered locally (HITS), the bytes
read and written, and the bytes not yet on the server's disk (UNSTORED). It then
lists the clients of each server and the slowest operations on this node. Counters
start when the cfs daemon starts. /proc/cluster/cfs has the same data.`,
		Example: `  ssi cfs status
  onnode 2 ssi cfs status --json | jq '.mounts[0].journal'`,
		Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return answer(cmd, env, api.MethodCFSStatus, struct{}{}, writeCFS)
		},
	}
	cmd.Flags().Bool("json", false, "print all details as JSON")
	return Manual(cmd, ExitPlain, "ssi-cfs(1)")
}

func writeCFS(w io.Writer, s api.CFSStatus) {
	if len(s.Mounts) == 0 {
		fmt.Fprintln(w, "This node has no CFS; `root = \"cfs\"` in ssi.toml of the first node turns it on.")
		return
	}
	fmt.Fprintln(w, "DIRECTORY\tSERVER\tINODES\tTOKENS\tREQUESTS\tHITS\tREAD\tWRITTEN\tUNSTORED\tSTATE")
	var clients, slowest strings.Builder
	for _, m := range s.Mounts {
		hits := "-"
		if m.Requests > 0 {
			hits = fmt.Sprintf("%.1f%%", 100*float64(m.Hits)/float64(m.Requests))
		}
		fmt.Fprintf(w, "%s\tnode %d\t%d\t%d\t%d\t%s\t%s\t%s\t%s\t%s\n", m.Dir, m.Node, m.Inodes, m.Tokens, m.Requests,
			hits, shortBytes(m.BytesRead), shortBytes(m.BytesWritten), shortBytes(uint64(m.Journal)), cfsState(m))
		for _, c := range cmp.Or(m.Server, &api.CFSServer{}).Clients {
			state := "connected"
			if !c.Connected {
				state = "away"
			}
			fmt.Fprintf(&clients, "%s\tnode %d\t%d\t%d\t%d\t%s\t%s\t%s\n", m.Dir, c.Node, c.Tokens, c.Locks,
				c.Requests, shortBytes(c.BytesRead), shortBytes(c.BytesWritten), state)
		}
		for _, slow := range m.Slowest {
			fmt.Fprintf(&slowest, "%s\t%s\t%v\n", m.Dir, slow.Op, slow.Took.Round(time.Microsecond))
		}
	}
	if clients.Len() > 0 {
		fmt.Fprint(w, "\nDIRECTORY\tCLIENT\tTOKENS\tLOCKS\tREQUESTS\tREAD\tWRITTEN\tSTATE\n", clients.String())
	}
	if slowest.Len() > 0 {
		fmt.Fprint(w, "\nDIRECTORY\tSLOWEST\tTOOK\n", slowest.String())
	}
}

// cfsState is how a client is, in words.
func cfsState(m api.CFSMount) string {
	state := "connected"
	switch {
	case !m.Ready && len(m.Sessions) > 0:
		state = fmt.Sprintf("unmounted here, still used by nodes %v", m.Sessions)
	case !m.Ready:
		state = "not mounted" + human.Prefixed(": ", m.Error)
	case !m.Connected:
		state = "not connected" + human.Prefixed(": ", m.Error)
	case m.Server == nil:
		state = "the server does not answer"
	case m.Server.Recovering:
		state = "the server is waiting for clients to reconnect"
	}
	if m.MovesTo != 0 {
		state += fmt.Sprintf("; moving to node %d", m.MovesTo)
	}
	if m.Waiting >= time.Second {
		state += "; programs blocked for " + age(m.Waiting)
	}
	if m.Evictions > 0 {
		state += fmt.Sprintf("; evictions: %d", m.Evictions)
	}
	return state
}

// shortBytes is bytes as ls -h has them.
func shortBytes(bytes uint64) string { return human.Bytes(bytes) }

func cfsWho(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "who FILE", Short: "list the nodes that have a file open, cached or locked",
		Long: `who lists the nodes that use a CFS file or directory. For each node it shows the
cache token, whether the server knows the file to be open there, and any locks
with their byte ranges and PIDs. Requires root.`,
		Example: `  ssi cfs who /var/lib/dpkg/lock`,
		Args:    Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := findInCFS(args[0])
			if err != nil {
				return err
			}
			return answer(cmd, env, api.MethodCFSWho, p, writeUsers)
		},
	}
	cmd.Flags().Bool("json", false, "print all details as JSON")
	return Manual(cmd, ExitPlain, "ssi-cfs(1)")
}

// findInCFS says in which file system a file lies, and where there.
func findInCFS(file string) (p api.CFSWhoParams, err error) {
	f, err := os.OpenFile(file, unix.O_PATH, 0)
	if err != nil {
		return p, err
	}
	defer func() { _ = f.Close() }()
	var st unix.Statx_t
	if err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID,
		&st); err != nil {
		return p, fmt.Errorf("%s: %w", file, err)
	}
	path, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
	if err != nil {
		return p, err
	}
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return p, err
	}
	for _, m := range proc.Mounts(string(table)) {
		if m.ID == strconv.FormatUint(st.Mnt_id, 10) && m.Kind == api.KindCFS {
			inside := filepath.Join(m.Root, strings.TrimPrefix(path, m.Dir))
			return api.CFSWhoParams{Name: m.Source, Path: []byte(inside)}, nil
		}
	}
	return p, fmt.Errorf("%s: not in CFS; `ssi cfs status` lists the CFS mounts", file)
}

func writeUsers(w io.Writer, all api.CFSUsers) {
	if len(all.Users) == 0 {
		fmt.Fprintln(w, "No node has it open, cached or locked.")
		return
	}
	fmt.Fprintln(w, "NODE\tTOKEN\tOPEN\tLOCKS")
	for _, u := range all.Users {
		open := "-"
		switch {
		case u.Writing:
			open = "write"
		case u.Executing:
			open = "run"
		case u.Open:
			open = "read"
		}
		var locks []string
		for _, l := range u.Locks {
			locks = append(locks, lockText(l))
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\n", u.Node, cmp.Or(u.Token, "-"), open, cmp.Or(strings.Join(locks, ", "), "-"))
	}
}

func lockText(l api.CFSLock) string {
	how, what := "read", fmt.Sprintf("%d-%d", l.Start, l.End)
	if l.Write {
		how = "write"
	}
	if l.Flock {
		what = "flock"
	} else if l.End >= math.MaxInt64 {
		what = fmt.Sprintf("%d-end", l.Start)
	}
	return fmt.Sprintf("%s %s by PID %d", how, what, l.PID)
}

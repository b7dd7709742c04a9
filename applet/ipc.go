package applet

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/id"
)

// bouncing is from how many hand-overs a second on a page counts as one that bounces: each takes some 100 µs of a
// program's time.
const bouncing = 50

func newIPC(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ipc [COMMAND]",
		Long: `ipc lists the IPC objects of all nodes: System V objects, POSIX message queues and
files in /dev/shm, each with its node; sockets and FIFOs in use between nodes; and
memory mapped on several nodes, with the pages per second that each node recently
waited for.

A page that two nodes write in turn bounces between them, which is a thousand
times slower than local access. ipc reports such pages and prints a command that
moves their programs to one node.`,
		Example: `  ssi ipc
  ssi ipc --json | jq '.nodes[].memory'`,
		Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := Call[api.IPC](cmd.Context(), iodEnv(env), api.MethodIPC, struct{}{})
			if err != nil {
				return err
			}
			err = output(cmd, env, all, func(w io.Writer) { printIPC(w, all.Nodes) })
			if err == nil && len(all.Errors) > 0 {
				err = errors.New(strings.Join(all.Errors, "; "))
			}
			return err
		},
	}
	cmd.Flags().Bool("json", false, "print all details as JSON")
	cmd.AddCommand(newIPCShm(env))
	return Manual(cmd, ExitPlain, "migrate(1)")
}

func printIPC(w io.Writer, nodes []api.NodeIPC) {
	memory := sharedMemory(nodes)
	var parts []string
	for _, part := range [][2]string{
		{"NODE\tKIND\tNAME\tOWNER\tMODE\tHAS\n", objectRows(nodes)},
		{"SOCKET\tKIND\tFROM\tTO\n", socketRows(nodes)},
		{"MEMORY\tSIZE\tNODE\tHAS\tPAGES/S\tPIDS\n", memoryRows(memory)},
		{"", advice(memory)},
	} {
		if part[1] != "" {
			parts = append(parts, part[0]+part[1])
		}
	}
	fmt.Fprint(w, cmp.Or(strings.Join(parts, "\n"), "No IPC objects are in use.\n"))
}

func objectRows(nodes []api.NodeIPC) string {
	var rows strings.Builder
	users := psView{users: map[uint32]string{}}
	for _, n := range nodes {
		row := func(kind, name string, uid, mode uint32, has string, args ...any) {
			fmt.Fprintf(&rows, "%d\t%s\t%s\t%s\t%03o\t%s\n", n.Node, kind, printable(name), users.user(uid),
				mode&0o777, fmt.Sprintf(has, args...))
		}
		for _, o := range n.SysV {
			name := strconv.Itoa(int(o.ID))
			if o.Key != 0 {
				name += fmt.Sprintf(", key 0x%08x", uint32(o.Key))
			}
			switch o.Kind {
			case "sem":
				row(o.Kind, name, o.UID, o.Mode, "semaphores: %d", o.Count)
			case "msg":
				row(o.Kind, name, o.UID, o.Mode, "messages: %d", o.Count)
			default:
				row(o.Kind, name, o.UID, o.Mode, "%s, attached: %d", shortBytes(uint64(o.Bytes)), o.Count)
			}
		}
		for _, q := range n.Queues {
			row("mqueue", q.Name, q.UID, q.Mode, "messages: %d of %d", q.Messages, q.MaxMessages)
		}
		for _, f := range n.Files {
			row("file", "/dev/shm/"+f.Name, f.UID, f.Mode, "%s", shortBytes(f.Size))
		}
	}
	return rows.String()
}

func socketRows(nodes []api.NodeIPC) string {
	var rows strings.Builder
	end := func(n id.Node, pid int) string {
		if pid == 0 {
			return fmt.Sprintf("node %d", n)
		}
		return fmt.Sprintf("%d on node %d", pid, n)
	}
	for _, n := range nodes {
		for _, s := range n.Sockets {
			if s.Client { // its peer tells of it, too
				fmt.Fprintf(&rows, "%s\t%s\t%s\t%s\n", printable(s.Name), s.Kind, end(n.Node, s.PID),
					end(s.Peer, s.PeerPID))
			}
		}
	}
	return rows.String()
}

// memoryOn is shared memory as a node sees it.
type memoryOn struct {
	node id.Node
	api.SharedMemory
}

// sharedMemory is the objects by the names that users know.
func sharedMemory(nodes []api.NodeIPC) map[string][]memoryOn {
	names := map[string]string{}
	for _, n := range nodes {
		for _, f := range n.Files {
			names[f.Object] = "/dev/shm/" + printable(f.Name)
		}
	}
	all := map[string][]memoryOn{}
	for _, n := range nodes {
		for _, m := range n.Memory {
			name := cmp.Or(names[m.Object], strings.Replace(m.Object, "sysv/", "shm ", 1))
			all[name] = append(all[name], memoryOn{n.Node, m})
		}
	}
	return all
}

func memoryRows(memory map[string][]memoryOn) string {
	const page = 4096
	var rows strings.Builder
	for _, name := range slices.Sorted(maps.Keys(memory)) {
		for _, m := range memory[name] {
			has := shortBytes(uint64(m.Pages) * page)
			if m.Lost > 0 {
				has += ", lost: " + shortBytes(uint64(m.Lost)*page)
			}
			fmt.Fprintf(&rows, "%s\t%s\t%d\t%s\t%.0f\t%s\n", name, shortBytes(uint64(m.Size)), m.node, has,
				m.Handovers, cmp.Or(pidList(m.PIDs), "-"))
		}
	}
	return rows.String()
}

func pidList(pids []int32) string { return strings.Trim(fmt.Sprint(pids), "[]") }

// advice names the pages that bounce, and where their programs should run: on the node that has most of them.
func advice(memory map[string][]memoryOn) string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(memory)) {
		rates := map[int64]float64{}
		var waiting []memoryOn
		for _, m := range memory[name] {
			for _, p := range m.Hottest {
				rates[p.Offset] += p.Handovers
			}
			if len(m.Hottest) > 0 && len(m.PIDs) > 0 {
				waiting = append(waiting, m)
			}
		}
		if len(waiting) < 2 {
			continue
		}
		hottest := slices.MaxFunc(slices.Sorted(maps.Keys(rates)), func(a, b int64) int {
			return cmp.Compare(rates[a], rates[b])
		})
		if rates[hottest] < bouncing {
			continue
		}
		to := slices.MaxFunc(waiting, func(a, b memoryOn) int { return cmp.Compare(len(a.PIDs), len(b.PIDs)) }).node
		fmt.Fprintf(&text, "The page at %#x of %s bounces %.0f times a second. Move its programs to one node:\n",
			hottest, name, rates[hottest])
		for _, m := range waiting {
			if m.node != to {
				fmt.Fprintf(&text, "  migrate %d %s\n", to, pidList(m.PIDs))
			}
		}
	}
	return text.String()
}

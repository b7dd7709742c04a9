package applet

import (
	"slices"

	"github.com/spf13/cobra"
)

// Group is a chapter of the overview that `ssi help` prints.
type Group string

// The groups.
const (
	GroupCluster Group = "The cluster"
	GroupNode    Group = "Nodes"
	GroupRun     Group = "Running programs"
	GroupProcess Group = "Processes"
	GroupTools   Group = "Tools"
	GroupRole    Group = "Daemons and subprocesses (started by the system)"
)

// Groups lists all groups in the order of the overview.
func Groups() []Group {
	return []Group{GroupCluster, GroupNode, GroupRun, GroupProcess, GroupTools, GroupRole}
}

// Entry is one command of the program.
type Entry struct {
	Name  string
	Short string // one line, lower case, no full stop
	Group Group

	// New makes the command. It is called only for the command that runs, and
	// for all of them by help, completion and the man pages.
	New func(*Env) *cobra.Command
	// Run, when set instead of New, gets the arguments as they are: roles.
	Run func(env *Env, args []string) int

	Stock  bool // a distribution has a program of this name: linked only with --all
	NoLink bool // reached as `ssi NAME` only
}

// command makes the command, with its one line of the overview.
func (e Entry) command(env *Env) *cobra.Command {
	cmd := e.New(env)
	cmd.Short = e.Short
	return cmd
}

// Table is the commands of this package; the program adds its own.
func Table() []Entry {
	return slices.Concat(clusterEntries(), machineEntries(), endEntries(), runEntries(), processEntries(),
		toolEntries())
}

func clusterEntries() []Entry {
	return []Entry{
		{Name: "cluster", Short: "show and manage the cluster", Group: GroupCluster, New: newCluster},
		{Name: "status", Short: "summarise the cluster and its problems", Group: GroupCluster, New: newStatus,
			NoLink: true},
		{Name: "web", Short: "manage the web view and Prometheus metrics", Group: GroupCluster, New: newWeb,
			NoLink: true},
		{Name: "clustername", Short: "print the name of the cluster", Group: GroupCluster, New: newClusterName},
		{Name: "mounts", Short: "list the clusterwide file systems", Group: GroupCluster, New: newMounts,
			NoLink: true},
		{Name: "cfs", Short: "show the cluster file system, and move its servers", Group: GroupCluster, New: newCFS,
			NoLink: true},
		{Name: "ipc", Short: "list IPC objects and contended shared pages", Group: GroupCluster, New: newIPC,
			NoLink: true},
		{Name: "dev", Short: "list the devices of all nodes", Group: GroupCluster, New: newDev, NoLink: true},
		{Name: "service", Short: "show and change where services run", Group: GroupCluster, New: newService,
			NoLink: true},
		{Name: "port", Short: "manage the ports of the cluster's virtual addresses", Group: GroupCluster, New: newPort,
			NoLink: true},
		{Name: "setport_weight", Short: "register ports for the cluster's address", Group: GroupCluster,
			New: newSetPortWeight},
		{Name: "socket", Short: "share node-local sockets with all nodes", Group: GroupCluster, New: newSocket,
			NoLink: true},
		{Name: "telinit", Short: "change the run level of all nodes", Group: GroupCluster, New: newTelinit,
			NoLink: true},
		{Name: "journal", Short: "print the journals of all nodes as one", Group: GroupCluster, New: newJournal,
			NoLink: true},
		{Name: "journalctl", Short: "journalctl for login shells: a unit's log from all nodes", Group: GroupCluster,
			New: newJournalctl, NoLink: true},
		{Name: "mklocalfile", Short: "give each node its own copy of a file",
			Group: GroupCluster, New: newMkLocalFile},
		{Name: "mkglobalfile", Short: "make a file the same on all nodes again", Group: GroupCluster,
			New: newMkGlobalFile},
		{Name: "clreg", Short: "read, write and watch the registry of the cluster", Group: GroupCluster,
			New: newClreg},
		{Name: "snapshot", Short: "take a point-in-time backup of the root and the registry", Group: GroupCluster,
			New: newSnapshot, NoLink: true},
		{Name: "restore", Short: "make a new cluster from a snapshot", Group: GroupCluster, New: newRestore,
			NoLink: true},
		{Name: "drain", Short: "move all jobs off a node", Group: GroupCluster, New: newDrain, NoLink: true},
		{Name: "undrain", Short: "let a drained node take work again, and bring its jobs back", Group: GroupCluster,
			New: newUndrain, NoLink: true},
		{Name: "upgrade", Short: "upgrade ssi on all nodes while processes keep running", Group: GroupCluster,
			New: newUpgrade, NoLink: true},
		{Name: "kernel", Short: "show and update the kernels that machines boot", Group: GroupCluster, New: newKernel,
			NoLink: true},
		{Name: "config", Short: "check the configuration", Group: GroupCluster, New: newConfig, NoLink: true},
		{Name: "reload", Short: "apply ssi.toml on all nodes", Group: GroupCluster, New: newReload, NoLink: true},

		{Name: "clusternode_num", Short: "print the number of this node", Group: GroupNode, New: newNodeNum},
		{Name: "clusternode_getstate", Short: "print the state of a node", Group: GroupNode, New: newGetState},
		{Name: "clusternode_setstate", Short: "change the state of a node", Group: GroupNode, New: newSetState},
		{Name: "clusternode_avail", Short: "test whether a node is available", Group: GroupNode,
			New: newAvail},
		{Name: "clusternode_shutdown", Short: "halt or reboot a node cleanly", Group: GroupNode, New: newShutdown},
	}
}

// machineEntries is the table of machines; the names with ssi- are OpenSSI's.
func machineEntries() []Entry {
	var entries []Entry
	for _, prefix := range []string{"", "ssi-"} {
		add, ch, rm := prefix+"addnode", prefix+"chnode", prefix+"rmnode"
		entries = append(entries,
			Entry{Name: add, Short: "let a machine boot from the network and join", Group: GroupNode,
				New: func(env *Env) *cobra.Command { return newAddNode(env, add) }},
			Entry{Name: ch, Short: "change a machine's network boot settings", Group: GroupNode,
				New: func(env *Env) *cobra.Command { return newChNode(env, ch) }},
			Entry{Name: rm, Short: "forget a machine and revoke its certificates", Group: GroupNode,
				New: func(env *Env) *cobra.Command { return newRmNode(env, rm) }},
		)
	}
	return append(entries,
		Entry{Name: "clustertab", Short: "list the machines that the cluster boots", Group: GroupNode,
			New: newClusterTab},
		Entry{Name: "node", Short: "approve or deny machines that want to join", Group: GroupNode, New: newNode,
			NoLink: true},
	)
}

func runEntries() []Entry {
	return []Entry{
		{Name: "onnode", Short: "run a program on a node", Group: GroupRun, New: newOnNode},
		{Name: "onall", Short: "run a program on all nodes", Group: GroupRun, New: newOnAll},
		{Name: "onclass", Short: "run a program on the nodes of a class", Group: GroupRun, New: newOnClass},
		{Name: "fast", Short: "run a program on the least loaded node", Group: GroupRun, New: newFast},
		{Name: "fastnode", Short: "print the number of the least loaded node", Group: GroupRun, New: newFastNode},
		{Name: "services", Short: "run a command in the namespace of this node's services",
			Group: GroupRun, New: newServices,
			NoLink: true},
		{Name: "slurmconf", Short: "print a Slurm configuration for the cluster", Group: GroupRun, New: newSlurmConf,
			NoLink: true},
		{Name: "localview", Short: "run a program that sees its own node only", Group: GroupRun, New: newLocalView},
		{Name: "lock", Short: "run a program under a clusterwide lock", Group: GroupRun, New: newLock, NoLink: true},
		{Name: "bash-ll", Short: "run bash with load levelling for its programs", Group: GroupRun, New: newBashLL},
	}
}

func toolEntries() []Entry {
	return []Entry{
		{Name: "doctor", Short: "check this machine or all nodes, and suggest fixes", Group: GroupTools,
			New: newDoctor, NoLink: true},
		{Name: "support", Short: "collect diagnostic data, without secrets", Group: GroupTools,
			New: newSupport, NoLink: true},
		{Name: "completion", Short: "print the completion script of a shell", Group: GroupTools, New: newCompletion,
			NoLink: true},
		{Name: "version", Short: "print the version", Group: GroupTools, New: newVersion, NoLink: true},
		{Name: "help", Short: "explain a command", Group: GroupTools, New: newHelp, NoLink: true},
	}
}

// find gives the entry of this name.
func find(table []Entry, name string) (Entry, bool) {
	i := slices.IndexFunc(table, func(e Entry) bool { return e.Name == name })
	if i < 0 {
		return Entry{}, false
	}
	return table[i], true
}

// findRole gives the role of this name, for a name that is a command as well:
// without arguments, `ssi node` is the daemon.
func findRole(table []Entry, name string) (Entry, bool) {
	i := slices.IndexFunc(table, func(e Entry) bool { return e.Name == name && e.Run != nil })
	if i < 0 {
		return Entry{}, false
	}
	return table[i], true
}

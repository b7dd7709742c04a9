package applet

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
)

// slurmSettings is slurm.conf without its nodes. It takes the cluster's name and the controller's address.
const slurmSettings = `# Written by ssi slurmconf.
ClusterName=%s
# "localhost" lets slurmctld start on any node. The address follows it.
SlurmctldHost=localhost(%s)
SlurmUser=slurm
StateSaveLocation=/var/lib/slurm/slurmctld
# The root is shared, so each node needs its own directory.
SlurmdSpoolDir=/var/lib/slurm/slurmd/%%n
SlurmctldPidFile=/run/slurmctld.pid
SlurmdPidFile=/run/slurmd.pid
SlurmctldSyslogDebug=info
SlurmdSyslogDebug=info
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
# The jobs of a dead node run again, and the node gets jobs when it returns.
SlurmdTimeout=30
JobRequeue=1
ReturnToService=2
PartitionName=all Nodes=ALL Default=YES MaxTime=INFINITE
`

// slurmMemoryPercent is the share of a node's memory that is declared. Slurm drains a node that has less than that,
// and the total varies with the kernel.
const slurmMemoryPercent = 95

func newSlurmConf(env *Env) *cobra.Command {
	return Manual(&cobra.Command{
		Use: "slurmconf ADDRESS",
		Long: `slurmconf prints a slurm.conf for a cluster with a shared root. It lists the nodes
that are UP with their CPUs and memory, and names the others on standard error.
ADDRESS is an unused IPv4 address in the network of the nodes. Place slurmctld with
the same address.`,
		Example: `  ssi slurmconf 10.0.0.50/24 >/etc/slurm/slurm.conf
  ssi service place slurmctld any --address 10.0.0.50/24`,
		Args: Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := config.CheckHostPart(args[0]); err != nil {
				return Usagef("%v", err)
			}
			controller, err := config.ParseIP(args[0])
			if err != nil || !controller.Is4() || !controller.IsGlobalUnicast() {
				return Usagef("%q is not an IPv4 address such as 10.0.0.50/24", args[0])
			}
			status, err := Call[api.ClusterStatus](cmd.Context(), env, api.MethodClusterStatus, api.StatusParams{})
			if err != nil {
				return err
			}
			loads, err := Call[api.Loads](cmd.Context(), env, api.ProcessLoads, api.ListLoads{})
			if err != nil {
				return err
			}
			text, omitted, err := slurmConf(&status, loads.Loads, controller)
			if err != nil {
				return err
			}
			if _, err := fmt.Fprint(env.Stdout, text); err != nil {
				return err
			}
			return complain(env, "slurmconf", omitted)
		},
	}, "0 success\n1 failure, or a node is left out; stderr says which and why\n2 usage error", "ssi-service(1)")
}

// slurmConf returns the text of slurm.conf, and a message for each node that it omits.
func slurmConf(s *api.ClusterStatus, loads []api.Load, controller netip.Addr) (string, []string, error) {
	var b strings.Builder
	var omitted []string
	named := map[string]id.Node{}
	isController := func(addr string) bool { return strings.HasPrefix(addr, controller.String()+":") }
	fmt.Fprintf(&b, slurmSettings, strings.ToLower(s.Name), controller)
	for _, n := range s.Nodes {
		host, _, _ := net.SplitHostPort(n.Addr) // only a node that never joined has none
		i := slices.IndexFunc(loads, func(l api.Load) bool { return l.Node == n.Node })
		name, _, _ := strings.Cut(n.Name, ".") // slurmd looks for its short host name
		switch {
		case slices.ContainsFunc(append([]string{n.Addr}, n.Others...), isController):
			return "", nil, fmt.Errorf("%s belongs to node %d; the controller needs an unused address", controller,
				n.Node)
		case n.Role == api.RoleWitness:
		case i < 0:
			omitted = append(omitted, fmt.Sprintf("node %d is left out: it is %s", n.Node, n.State))
		case loads[i].Error != "":
			omitted = append(omitted, fmt.Sprintf("node %d is left out: %s", n.Node, loads[i].Error))
		case named[name] != 0:
			omitted = append(omitted, fmt.Sprintf("node %d is left out: node %d has the same short name, %q", n.Node,
				named[name], name))
		default:
			named[name] = n.Node
			fmt.Fprintf(&b, "NodeName=%s NodeAddr=%s CPUs=%d RealMemory=%d\n", name, host, loads[i].CPUs,
				(loads[i].MemTotal>>20)*slurmMemoryPercent/100)
		}
	}
	return b.String(), omitted, nil
}

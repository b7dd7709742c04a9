package applet

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func newPort(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "port [COMMAND]",
		Long: `port shows and changes the ports served at the cluster's virtual addresses ([cvip]
in ssi.toml). As soon as a program listens on a registered port, its node receives
a share of the connections, until the program closes the port or the node leaves.
PORT is a number or a range, TCP by default: 80, 5000-5100, 53/udp. Without a
command, port lists the registered ports.`,
		Example: `  ssi port add 80 443 5000-5100 53/udp
  ssi port
  ssi port rm 443`,
		Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error { return listPorts(cmd, env, nil) },
	}
	cmd.Flags().Bool("json", false, "print all details as JSON")
	cmd.AddCommand(portList(env), portAdd(env), portRemove(env))
	return Manual(cmd, ExitPlain, "setport_weight(1)", "ssi-service(1)")
}

func portList(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls [PORT...]", Short: "list the registered ports and the nodes that serve them",
		Long: `ls lists the registered ports and the nodes that listen on them. For each node it
shows the current weight, which depends on load; open connections (ACTIVE); total
connections since the director started; and the rates per second of new
connections, bytes from clients (IN) and bytes to clients (OUT). With direct
routing, the director cannot measure OUT.`,
		Example: `  ssi port ls 80
  ssi port ls --json | jq .servers`,
		Args: Args(0, -1),
		RunE: func(cmd *cobra.Command, args []string) error { return listPorts(cmd, env, args) },
	}
	cmd.Flags().Bool("json", false, "print all details as JSON")
	return Manual(cmd, ExitPlain, "ssi-port(1)")
}

func listPorts(cmd *cobra.Command, env *Env, args []string) error {
	ranges, err := parsePorts(args)
	if err != nil {
		return err
	}
	return answer(cmd, env, api.MethodPortList, api.PortListParams{Ranges: ranges}, writePorts)
}

func writePorts(w io.Writer, list api.PortList) {
	if len(list.Registered) == 0 {
		fmt.Fprintln(w, "No such port is registered; `ssi port add PORT` registers one.")
		return
	}
	fmt.Fprintln(w, "REGISTERED\tNODE\tWEIGHT\tCHECK\tSERVICE")
	for _, r := range list.Registered {
		node, check := "all", "-"
		if r.Node != 0 {
			node = r.Node.String()
		}
		if r.Check {
			check = "connect"
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\n", r.PortRange, node, r.Weight, check, cmp.Or(r.Service, "-"))
	}
	if len(list.Servers) == 0 {
		fmt.Fprintln(w, "\nNo program listens on these ports, other than on loopback.")
		return
	}
	fmt.Fprintln(w, "\nPORT\tNODE\tADDRESS\tWEIGHT\tACTIVE\tCONNS\tCONNS/S\tIN/S\tOUT/S")
	for _, s := range list.Servers {
		address, weight := "*", strconv.Itoa(s.Weight)
		if s.Bound.IsValid() {
			address = s.Bound.String()
		}
		if s.Failing {
			weight = "failing"
		}
		fmt.Fprintf(w, "%d/%s\t%d\t%s\t%s\t%d\t%d\t%d\t%d\t%d\n", s.Port, s.Proto, s.Node, address, weight, s.Active,
			s.Conns, s.ConnRate, s.InRate, s.OutRate)
	}
	if list.Omitted > 0 {
		fmt.Fprintf(w, "%d more are left out; name the ports that you want to see.\n", list.Omitted)
	}
}

func portAdd(env *Env) *cobra.Command {
	var p api.PortAddParams
	cmd := &cobra.Command{
		Use: "add [OPTION…] PORT...", Short: "register ports",
		Long: `add registers ports, or changes the weight or health check of registered ports. A
node receives new connections according to its weight and spare capacity. With
weight 0 it keeps its connections but receives no new ones. A setting for one node
overrides the setting for all nodes. Requires root.`,
		Example: `  ssi port add 80 443 5000-5100
  ssi port add 53 53/udp --check
  ssi port add 80 --node 3 --weight 0`,
		Args: Args(1, -1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if p.Ranges, err = parsePorts(args); err != nil {
				return err
			}
			return addPorts(cmd, env, p)
		},
	}
	portFlags(cmd, &p)
	cmd.Flags().BoolVar(&p.Check, "check", false, "skip listeners that do not accept connections")
	return Manual(cmd, ExitPlain, "ssi-port(1)")
}

func portFlags(cmd *cobra.Command, p *api.PortAddParams) {
	cmd.Flags().IntVar(&p.Weight, "weight", 1, fmt.Sprintf("`WEIGHT` from 0 to %d", api.MaxPortWeight))
	cmd.Flags().StringP("node", "n", "", "only for this `NODE`, by number or name")
}

func addPorts(cmd *cobra.Command, env *Env, p api.PortAddParams) (err error) {
	if p.Weight < 0 || p.Weight > api.MaxPortWeight {
		return Usagef("the weight must be 0 to %d, not %d", api.MaxPortWeight, p.Weight)
	}
	if p.Node, err = optionalNode(cmd.Context(), env, cmd.Flag("node").Value.String()); err != nil {
		return err
	}
	_, err = Call[struct{}](cmd.Context(), env, api.MethodPortAdd, p)
	return err
}

func portRemove(env *Env) *cobra.Command {
	var node string
	cmd := &cobra.Command{
		Use: "rm [-n NODE] PORT...", Short: "unregister ports",
		Long: `rm unregisters ports, which may be part of a registered range. Programs that
listen on them keep running. With --node, it removes only that node's settings.
Requires root.`,
		Example: `  ssi port rm 443 5050-5100
  ssi port rm --node 3 80`,
		Args: Args(1, -1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			var p api.PortRemoveParams
			if p.Ranges, err = parsePorts(args); err != nil {
				return err
			}
			if p.Node, err = optionalNode(cmd.Context(), env, node); err != nil {
				return err
			}
			_, err = Call[struct{}](cmd.Context(), env, api.MethodPortRemove, p)
			return err
		},
	}
	cmd.Flags().StringVarP(&node, "node", "n", "", "only for this `NODE`, by number or name")
	return Manual(cmd, ExitPlain, "ssi-port(1)")
}

func newSetPortWeight(env *Env) *cobra.Command {
	var p api.PortAddParams
	var first, last string
	cmd := &cobra.Command{
		Use: "setport_weight --start-port=PORT [--end-port=PORT] [--weight=WEIGHT] [-n NODE]",
		Long: `setport_weight is OpenSSI's name for "ssi port add". It registers a range of ports
for TCP and for UDP. Requires root.`,
		Example: `  setport_weight --start-port=80 --end-port=80 --weight=1`,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if first == "" {
				return Usagef("--start-port is missing")
			}
			ports := first + "-" + cmp.Or(last, first)
			if p.Ranges, err = parsePorts([]string{ports, ports + "/udp"}); err != nil {
				return err
			}
			return addPorts(cmd, env, p)
		},
	}
	cmd.Flags().StringVar(&first, "start-port", "", "the first `PORT`")
	cmd.Flags().StringVar(&last, "end-port", "", "the last `PORT` (default: the first)")
	portFlags(cmd, &p)
	return Manual(cmd, ExitPlain, "ssi-port(1)")
}

// parsePorts reads arguments like 80, 5000-5100 and 53/udp.
func parsePorts(args []string) (ranges []api.PortRange, err error) {
	for _, arg := range args {
		ports, proto, named := strings.Cut(arg, "/")
		if !named {
			proto = "tcp"
		}
		from, to, isRange := strings.Cut(ports, "-")
		if !isRange {
			to = from
		}
		first, err1 := strconv.ParseUint(from, 10, 16)
		last, err2 := strconv.ParseUint(to, 10, 16)
		if err1 != nil || err2 != nil || first == 0 || first > last || proto != "tcp" && proto != "udp" {
			return nil, Usagef("%.40q is not a port: write 80, 5000-5100 or 53/udp, with numbers from 1 to 65535", arg)
		}
		ranges = append(ranges, api.PortRange{Proto: proto, First: uint16(first), Last: uint16(last)})
	}
	return ranges, nil
}

package applet

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/netboot/machine"
)

// maxMachineList is the size limit of a list of machines in bytes.
const maxMachineList = 1 << 20

// machineFlags are the options that say what a machine is.
type machineFlags struct {
	flags                                  *pflag.FlagSet
	node                                   uint16
	name, class, arch, address, boot, args string
}

func addMachineFlags(cmd *cobra.Command) *machineFlags {
	m := &machineFlags{flags: cmd.Flags()}
	f := m.flags
	f.Uint16Var(&m.node, "node", 0, "node `NUMBER` (default: the lowest free number)")
	f.StringVar(&m.name, "name", "", "node `NAME` (default: nodeN)")
	f.StringVar(&m.class, "class", "", "hardware `CLASS`, which selects the drivers in the initramfs")
	f.StringVar(&m.arch, "arch", "", "CPU `ARCH`: amd64 or arm64 (default: as the machine reports)")
	f.StringVar(&m.address, "address", "", "fixed `IPV4` address (default: an address from the pool)")
	f.StringVar(&m.boot, "boot", "", "boot method: auto, ipxe, pxelinux, uki or http (default: auto)")
	f.StringVar(&m.args, "args", "", "`WORDS` to add to the kernel command line; anyone can read them")
	_ = cmd.RegisterFlagCompletionFunc("boot", cobra.FixedCompletions([]string{"auto", "ipxe", "pxelinux", "uki",
		"http"}, cobra.ShellCompDirectiveNoFileComp))
	_ = cmd.RegisterFlagCompletionFunc("arch",
		cobra.FixedCompletions(machine.Archs(), cobra.ShellCompDirectiveNoFileComp))
	return m
}

// change is what was given on the command line.
func (m *machineFlags) change() (api.MachineChange, error) {
	var c api.MachineChange
	if m.flags.Changed("node") {
		n := id.Node(m.node)
		if !n.Valid() {
			return c, Usagef("--node %d: node numbers are 1 to %d", m.node, id.MaxNode)
		}
		c.Node = &n
	}
	for _, f := range []struct {
		flag  string
		value *string
		to    **string
	}{
		{"name", &m.name, &c.Name}, {"class", &m.class, &c.Class}, {"arch", &m.arch, &c.Arch},
		{"address", &m.address, &c.Address}, {"boot", &m.boot, &c.Boot}, {"args", &m.args, &c.Args},
	} {
		if m.flags.Changed(f.flag) {
			*f.to = f.value
		}
	}
	return c, nil
}

// any reports whether one of the options was given.
func (m *machineFlags) any() bool {
	return slices.ContainsFunc([]string{"node", "name", "class", "arch", "address", "boot", "args"}, m.flags.Changed)
}

// spec is the machine that the command line describes.
func (m *machineFlags) spec() (api.MachineSpec, error) {
	_, err := m.change() // checks the number
	return api.MachineSpec{Node: id.Node(m.node), Name: m.name, Class: m.class, Arch: m.arch, Address: m.address,
		Boot: m.boot, Args: m.args}, err
}

func newAddNode(env *Env, name string) *cobra.Command {
	var next bool
	var count int
	var window time.Duration
	var list string
	cmd := &cobra.Command{
		Use: name + " MAC[,MAC…] [--node N] [--name NAME] | --next [--count N] [--for DURATION] | --list FILE",
		Long: name + ` adds a machine to the network boot table (see clustertab).
When the machine is switched on, it boots from the network and becomes a node.

A machine is identified by the MAC address of its boot interface. The addresses of
its other interfaces may follow, separated by commas. --next adds the next unknown
machines that try to boot within the time given by --for, so do not switch on
other machines during that time. --next --count 0 cancels this.

--list adds all machines in a file (- is stdin), or none if a line is invalid.
Each line is: MAC[,MAC…] [node=N] [name=NAME] [class=CLASS] [arch=ARCH]
[address=IPV4] [boot=KIND] [args=…]. args takes the rest of the line, and # starts
a comment. A CSV file is also accepted if its first line names the columns: mac,
node, name (or hostname), class, arch, address (or ip), boot, args. Other columns
are ignored with a warning. Requires root.`,
		Example: `  ` + name + ` 52:54:00:77:00:02
  ` + name + ` 52:54:00:77:00:03 --node 3 --name db1 --address 10.0.0.3
  ` + name + ` --next --count 4 --for 15m
  ` + name + ` --list rack7.txt`,
		Args: Args(0, 1),
	}
	flags := addMachineFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		spec, err := flags.spec()
		if err != nil {
			return err
		}
		given := 0
		for _, ok := range []bool{next, list != "", len(args) > 0} {
			if ok {
				given++
			}
		}
		switch {
		case given != 1:
			return Usagef("give exactly one of a MAC address, --next and --list")
		case !next && (cmd.Flags().Changed("count") || cmd.Flags().Changed("for")):
			return Usagef("--count and --for require --next")
		case next:
			return addNext(cmd, env, api.MachineNextParams{Count: count, For: window, Spec: spec})
		}
		specs := []api.MachineSpec{spec}
		if list != "" {
			if flags.any() {
				return Usagef("with --list, put each machine's settings on its line of the file")
			}
			if specs, err = readMachineList(env, list); err != nil {
				return err
			}
		} else {
			specs[0].MACs = strings.Split(args[0], ",")
		}
		return answer(cmd, env, api.MethodMachineAdd, api.MachineAddParams{Specs: specs},
			func(w io.Writer, res api.MachineAddReply) {
				for _, m := range res.Machines {
					fmt.Fprintf(w, "%s is node %d, %s.\n", m.MACs[0], m.Node, m.Name)
				}
			})
	}
	f := cmd.Flags()
	f.BoolVar(&next, "next", false, "add the next unknown machines that try to boot")
	f.IntVar(&count, "count", 1, "with --next: the `NUMBER` of machines to add")
	f.DurationVar(&window, "for", 10*time.Minute, "with --next: how long to accept machines, at most 24h")
	f.StringVar(&list, "list", "", "add the machines listed in `FILE`")
	f.Bool("json", false, "print the result as JSON")
	return Manual(cmd, ExitPlain, "clustertab(1)", "chnode(1)", "rmnode(1)", "ssi-node(1)")
}

func addNext(cmd *cobra.Command, env *Env, p api.MachineNextParams) error {
	return answer(cmd, env, api.MethodMachineNext, p, func(w io.Writer, res api.MachineNext) {
		if res.Left == 0 {
			fmt.Fprintln(w, "Unknown machines are not added; they wait for approval.")
			return
		}
		fmt.Fprintf(w, "The next %d unknown machine(s) that try to boot will be added, until %s.\n",
			res.Left, stamp(res.Until))
	})
}

func readMachineList(env *Env, path string) ([]api.MachineSpec, error) {
	from := inputName(path)
	text, err := readText(env, path, maxMachineList)
	if err != nil {
		return nil, err
	}
	specs, ignored, err := machine.ParseList(from, text)
	if err == nil && len(ignored) > 0 {
		fmt.Fprintf(env.Stderr, "%s: ignoring unknown columns: %s\n", from, strings.Join(ignored, ", "))
	}
	return specs, err
}

package applet

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func newDev(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "dev [ls] [NODE]",
		Long: `dev lists the devices of all nodes, or of one. Each appears on every node as
/cluster/nodeN/dev/NAME, with its original owner and permissions. A device that
needs mmap or DMA, or acts on the caller's kernel, cannot be opened from other
nodes. The list gives the reason and shows how to run a program on its node.

Without --all, dev omits devices that every machine has: null and similar devices,
virtual consoles, pseudoterminals, empty drives and kernel interfaces.`,
		Example: `  ssi dev
  ssi dev ls 2 --all
  mount /cluster/node2/dev/disk/by-label/photos /mnt`,
		Args: Args(0, 2),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if len(args) > 0 && args[0] == "ls" {
				args = args[1:]
			}
			var p api.DevicesParams
			if len(args) > 1 {
				return Usagef("unknown command %q: use ls, with at most one node", args[0])
			} else if len(args) == 1 {
				if p.Node, err = nodeArg(cmd.Context(), env, args[0]); err != nil {
					return err
				}
			}
			list, err := Call[api.DeviceList](cmd.Context(), iodEnv(env), api.MethodDevices, p)
			if err != nil {
				return err
			}
			if all, _ := cmd.Flags().GetBool("all"); !all {
				list.Devices = slices.DeleteFunc(list.Devices, commonplace)
			}
			err = output(cmd, env, list, func(w io.Writer) { printDevices(w, list.Devices) })
			if err == nil && len(list.Errors) > 0 {
				err = errors.New(strings.Join(list.Errors, "; "))
			}
			return err
		},
	}
	cmd.Flags().BoolP("all", "a", false, "include devices that every machine has")
	cmd.Flags().Bool("json", false, "print all details as JSON")
	return Manual(cmd, ExitPlain, "onnode(1)", "ssi-mounts(1)")
}

// commonplace reports whether a device is one that every machine has, and no other node has open.
func commonplace(d api.Device) bool {
	console := d.Major == 4 && d.Minor < 64 || d.Major == 5 || strings.HasPrefix(d.Name, "pts/")
	return len(d.UsedBy) == 0 && (slices.Contains([]string{"local", "kernel", "memory"}, d.Class) ||
		d.Class == "terminal" && console || d.Class == "disk" && d.Size == 0)
}

func printDevices(w io.Writer, devices []api.Device) {
	fmt.Fprintln(w, "NODE\tNAME\tCLASS\tSIZE\tUSED BY\tNOTE")
	for _, d := range devices {
		size, users, note := "-", "-", ""
		if d.Class == "disk" {
			size = diskSize(d.Size)
		}
		if len(d.UsedBy) > 0 {
			users = strings.ReplaceAll(strings.Trim(fmt.Sprint(d.UsedBy), "[]"), " ", ",")
		}
		for _, kind := range []string{"/by-label/", "/by-id/", "/by-uuid/", ""} { // the name that says most
			if at := slices.IndexFunc(d.Links, func(l string) bool { return strings.Contains(l, kind) }); at >= 0 {
				note = cmp.Or(note, d.Links[at])
			}
		}
		if d.Refused != "" {
			note = fmt.Sprintf("only by `onnode %d PROGRAM`: %s", d.Node, d.Refused)
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\n", d.Node, d.Name, d.Class, size, users, cmp.Or(note, "-"))
	}
}

// diskSize is as lsblk(8) prints it.
func diskSize(bytes uint64) string {
	size, units := float64(bytes), "BKMGTPE"
	for ; size >= 1024; size /= 1024 {
		units = units[1:]
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", size), ".0") + units[:1]
}

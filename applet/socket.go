package applet

import (
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"ssi/internal/api"
)

func newSocket(env *Env) *cobra.Command {
	list := func(cmd *cobra.Command, _ []string) error {
		return answer(cmd, env, api.MethodSocketList, struct{}{}, writeSharedSockets)
	}
	cmd := &cobra.Command{
		Use: "socket [COMMAND]",
		Long: `socket shows and changes which sockets with node-local names are reachable from
all nodes. NAME is a path in /run or /tmp, an abstract name starting with @, a
pattern for either with *, ? and [a-z], or a TCP port on 127.0.0.1 and ::1.
Without a command, it lists the shared sockets.`,
		Example: `  ssi socket share 6379 '/run/php/*.sock'
  ssi socket
  ssi socket unshare /run/docker.sock`,
		Args: Args(0, 0), RunE: list,
	}
	ls := &cobra.Command{
		Use: "ls", Short: "list the rules, and the sockets that are shared",
		Long: `ls lists the rules, then the sockets that are currently shared. The last rule that
matches a name applies. HERE shows whether this node has the socket itself or a
proxy, or why it has neither.`,
		Example: `  ssi socket ls --json | jq .sockets`,
		Args:    Args(0, 0), RunE: list,
	}
	for _, c := range []*cobra.Command{cmd, ls} {
		c.Flags().Bool("json", false, "print all details as JSON")
	}
	share := &cobra.Command{
		Use: "share NAME...", Short: "make sockets reachable from all nodes",
		Long: `share makes sockets with these names reachable from all nodes, including sockets
created later. A name that several nodes serve stays node-local. Requires root.`,
		Example: `  ssi socket share 6379 '/run/php/*.sock' @events`,
		Args:    Args(1, -1), RunE: shareSockets(env, true),
	}
	unshare := &cobra.Command{
		Use: "unshare NAME...", Short: "keep sockets node-local",
		Long: `unshare removes a share rule, or adds an exception to a rule or a default.
Existing connections stay open. Requires root.`,
		Example: `  ssi socket unshare /run/docker.sock '@*'`,
		Args:    Args(1, -1), RunE: shareSockets(env, false),
	}
	for _, c := range []*cobra.Command{ls, share, unshare} {
		cmd.AddCommand(Manual(c, ExitPlain, "ssi-socket(1)"))
	}
	return Manual(cmd, ExitPlain, "localview(1)", "ssi-port(1)")
}

func shareSockets(env *Env, shared bool) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, names []string) error {
		var rules []api.SocketRule
		for _, name := range names {
			rules = append(rules, api.SocketRule{Name: name, Shared: shared})
		}
		_, err := Call[struct{}](cmd.Context(), env, api.MethodSocketShare, rules)
		return err
	}
}

func writeSharedSockets(w io.Writer, list api.SocketList) {
	fmt.Fprintln(w, "RULE\tSHARED")
	for _, r := range list.Rules {
		shared := "no"
		if r.Default {
			shared = "by default"
		} else if r.Shared {
			shared = "yes"
		}
		fmt.Fprintf(w, "%s\t%s\n", r.Name, shared)
	}
	if len(list.Sockets) == 0 {
		fmt.Fprintln(w, "\nNo server socket matches these rules.")
		return
	}
	fmt.Fprintln(w, "\nSOCKET\tTYPE\tNODE\tUID\tPID\tHERE")
	for _, s := range list.Sockets {
		name, pid := strconv.Quote(s.Name), "-" // any user chooses one, of any bytes
		if s.PID != 0 {
			pid = strconv.Itoa(int(s.PID))
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%s\t%s\n", name[1:len(name)-1], s.Type, s.Node, s.UID, pid, s.Here)
	}
}

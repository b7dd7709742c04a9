package applet

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"ssi/internal/config"
	"ssi/internal/errno"
	"ssi/internal/id"

	"ssi/internal/api"
)

// maxTokens is how many tokens one `cluster init` issues: one for each further
// node number.
const maxTokens = int(id.MaxNode) - 1

func newInit(env *Env) *cobra.Command {
	var opts InitOptions
	var node uint16
	var out string
	cmd := &cobra.Command{
		Use:   "init [--name NAME] [--node N] [--addr HOST:PORT]",
		Short: "create a cluster with this machine as its first node",
		Long: `init creates the certificate authority of a new cluster and a certificate for this
machine, its first node. The node daemon loads them automatically; if it is
running, init waits until it is ready. Other machines join with a one-time token;
see cluster token.

init fails if the machine is already a node. --force abandons the old cluster and
moves its files, including the keys, to aside.TIME in the state directory.`,
		Example: `  cluster init --name web
  cluster init --name web --addr 10.0.0.1:1985 --tokens 2 --tokens-out /root/tokens`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			opts.Node = id.Node(node)
			switch {
			case !opts.Node.Valid():
				return Usagef("--node %d: node numbers are 1 to %d", node, id.MaxNode)
			case opts.Tokens < 0 || opts.Tokens > maxTokens:
				return Usagef("--tokens %d: must be 0 to %d", opts.Tokens, maxTokens)
			case out != "" && !cmd.Flags().Changed("tokens"):
				return Usagef("--tokens-out requires --tokens N")
			}
			if opts.Profile != "" {
				if err := config.CheckProfile(opts.Profile); err != nil {
					return Usagef("--profile: %v", err)
				}
			}
			if err := checkAddr("--addr", opts.Addr); err != nil {
				return err
			}
			res, err := env.Bootstrap.Init(cmd.Context(), opts)
			if err != nil {
				return err
			}
			if out != "" {
				if err := writeSecret(out, strings.Join(res.Tokens, "\n")+"\n"); err != nil {
					return err
				}
			}
			sayPending(env, res.Pending)
			return output(cmd, env, res, func(w io.Writer) {
				fmt.Fprintf(w, "This machine is node %d of cluster %s (%s), at %s.\n", res.Node, res.Name, res.ID,
					res.Addr)
				if out == "" {
					for _, token := range res.Tokens {
						fmt.Fprintln(w, token)
					}
				}
			})
		},
	}
	f := cmd.Flags()
	f.StringVar(&opts.Name, "name", "ssi", "`NAME` of the cluster")
	f.Uint16Var(&node, "node", 1, "node `NUMBER` of this machine")
	f.StringVar(&opts.Addr, "addr", "",
		"`HOST[:PORT]` where other nodes reach this one (default: the address of the default route, port 1985)")
	f.StringVar(&opts.Profile, "profile", "", "timing profile: fast, lan or wan (default: from ssi.toml, or lan)")
	f.IntVar(&opts.Tokens, "tokens", 0, "also issue this many one-time tokens")
	f.StringVar(&out, "tokens-out", "", "write the tokens to `FILE`, one per line, readable by root only")
	f.BoolVar(&opts.Force, "force", false, "forget the cluster this machine belongs to")
	f.Bool("json", false, "print the result as JSON, without the tokens")
	return Manual(cmd, ExitPlain, "cluster-token(1)", "cluster-join(1)")
}

// sayPending tells why the next command may find no node here.
func sayPending(env *Env, why string) {
	if why != "" {
		fmt.Fprintf(env.Stderr, "The node daemon is not ready as this node yet: %s. See ssi status.\n",
			why)
	}
}

// checkAddr refuses what cannot be an address before anything is written.
func checkAddr(what, addr string) error {
	if addr == "" {
		return nil
	}
	if err := config.CheckAddr(addr); err != nil {
		return Usagef("%s: %v", what, err)
	}
	return nil
}

// writeSecret makes a new file that only its owner can read.
func writeSecret(path, text string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return fmt.Errorf("%s exists: choose a new file for the tokens", path)
	}
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

func newJoin(env *Env) *cobra.Command {
	cmd := joinCommand(env, false)
	cmd.Short = "make this machine a node of a cluster"
	cmd.Long = `join presents a one-time token to a node of the cluster, verifies that the token
was issued for that cluster, and stores the certificate that it receives. The node
daemon loads it automatically; if it is running, join waits until it is ready.

The token is a secret, so it cannot be an argument. It is read from --token-file,
from stdin, or at a prompt on the terminal. Addresses that follow the token in the
file are used if the command line has none.

--name sets the node name, and fails if another node has that name. Otherwise the
name comes from ssi.toml or the host name, with the node number appended if the
name is taken.`
	cmd.Example = `  cluster join 10.0.0.1                         asks for the token
  cluster join --name db9 10.0.0.1
  cluster join --token-file /root/token 10.0.0.1:1985
  ssh node1 cluster token | cluster join        token and address in one`
	return Manual(cmd, ExitPlain, "cluster-token(1)", "cluster-init(1)", "cluster-witness(1)")
}

func newWitness(env *Env) *cobra.Command {
	cmd := joinCommand(env, true)
	cmd.Short = "make this machine the tie-breaker of a cluster"
	cmd.Long = `witness joins a cluster as join does, but only to vote. With a witness, a two-node
cluster keeps its quorum when one node fails. A witness is not a node: it runs no
programs and no clusterwide tasks. Use any small machine that both nodes reach by
separate network paths. Create its token with cluster token --witness. A witness
can join only while the cluster has a quorum.`
	cmd.Example = `  node1# cluster token --witness
  small# cluster witness 10.0.0.1               asks for the token`
	return Manual(cmd, ExitPlain, "cluster-token(1)", "cluster-force(1)")
}

// joinCommand is what join and witness have in common.
func joinCommand(env *Env, witness bool) *cobra.Command {
	use := "join"
	if witness {
		use = "witness"
	}
	opts := JoinOptions{Witness: witness}
	var file string
	cmd := &cobra.Command{
		Use:  use + " [--token-file FILE] [HOST[:PORT]…]",
		Args: Args(0, config.MaxJoinAddrs),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkAddr("--addr", opts.Addr); err != nil {
				return err
			}
			if opts.Name != "" {
				if err := config.CheckNodeName(opts.Name); err != nil {
					return Usagef("--name: %v", err)
				}
			}
			for _, arg := range args {
				if strings.HasPrefix(arg, config.TokenPrefix) {
					return Usagef("a token is a secret, and all local users can see arguments: " +
						"create a new token and pass it with --token-file or on stdin")
				}
				addr, err := config.CompleteAddr(arg)
				if err != nil {
					return Usagef("%v", err)
				}
				opts.Addrs = append(opts.Addrs, addr)
			}
			join, err := readToken(env, file)
			if err != nil {
				return err
			}
			opts.Token = join.Token
			if len(opts.Addrs) == 0 {
				opts.Addrs = join.Addrs
			}
			res, err := env.Bootstrap.Join(cmd.Context(), opts)
			if err != nil {
				return err
			}
			sayPending(env, res.Pending)
			return output(cmd, env, res, func(w io.Writer) {
				what := fmt.Sprintf("node %d", res.Node)
				if witness {
					what = "a witness"
				}
				fmt.Fprintf(w, "This machine is %s of cluster %s (%s).\n", what, res.Name, res.ID)
			})
		},
	}
	f := cmd.Flags()
	f.StringVar(&file, "token-file", "", "read the token from `FILE`; - is stdin")
	f.StringVar(&opts.Name, "name", "", "`NAME` of this machine (default: from ssi.toml, or the host name)")
	f.StringVar(&opts.Addr, "addr", "",
		"`HOST[:PORT]` where other nodes reach this one (default: the address that reaches the cluster, port 1985)")
	f.BoolVar(&opts.Force, "force", false,
		"forget the cluster this machine belongs to; its files move to aside.TIME in the state directory")
	f.Bool("json", false, "print the result as JSON")
	return cmd
}

// readToken gets the token from the file, from stdin or from the terminal,
// which does not show it.
func readToken(env *Env, file string) (config.Join, error) {
	if file != "" && file != "-" {
		return config.ReadJoin(file)
	}
	if file == "" && env.onTerminal() {
		fmt.Fprint(env.Stderr, "Token: ")
		b, err := term.ReadPassword(int(env.Stdin.(*os.File).Fd()))
		fmt.Fprintln(env.Stderr)
		if err != nil {
			return config.Join{}, fmt.Errorf("read the token from the terminal: %w", err)
		}
		return config.ParseJoin("the terminal", string(b))
	}
	b, err := io.ReadAll(io.LimitReader(env.Stdin, config.MaxJoinFile+1))
	if err != nil {
		return config.Join{}, fmt.Errorf("read the token from stdin: %w", err)
	}
	text, err := config.Text("stdin", b)
	if err != nil {
		return config.Join{}, err
	}
	return config.ParseJoin("stdin", text)
}

func newRejoin(env *Env) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "rejoin [--yes]",
		Short: "set this node's state aside and rejoin with the same number",
		Long: `rejoin repairs a node whose copy of the cluster state is damaged or was made
obsolete by cluster force. It moves the copy aside without deleting it. The node
then rejoins with the same number and certificate, and fetches the state from the
other nodes, which must have a quorum. If this node was the only voter, it has the
only copy: restore the state directory from a backup instead.

On a terminal, rejoin asks for confirmation unless --yes is given.`,
		Example: `  cluster rejoin`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !yes && env.onTerminal() {
				if err := env.ask("This node's copy of the cluster state will be moved aside. " +
					"Changes that only this node has will be lost.\nContinue?"); err != nil {
					return err
				}
			}
			res, err := Call[api.RejoinReply](cmd.Context(), env, api.MethodClusterRejoin, api.RejoinParams{})
			if errno.Is(err, errno.Unavailable) { // no daemon: the files are ours
				res.Aside, err = env.Bootstrap.Rejoin(cmd.Context())
			}
			if err != nil {
				return err
			}
			return output(cmd, env, res, func(w io.Writer) {
				if res.Aside == "" {
					fmt.Fprintln(w, "This node had no state; it joins again when its daemon runs.")
					return
				}
				fmt.Fprintf(w, "The old state is in %s; this node will rejoin with empty state.\n", res.Aside)
			})
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().Bool("json", false, "print the result as JSON")
	return Manual(cmd, ExitPlain, "cluster-force(1)", "cluster-join(1)")
}

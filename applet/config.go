package applet

import (
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"ssi/internal/config"
)

func newConfig(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "config COMMAND",
		Long:    `config examines the configuration, which each node has in /etc/ssi/ssi.toml.`,
		Example: `  ssi config check`,
		Args:    cobra.ArbitraryArgs,
		RunE:    NeedSubcommand,
	}
	cmd.AddCommand(configCheck(env))
	return Manual(cmd, ExitPlain, "ssi-reload(1)", "ssi-doctor(1)")
}

func configCheck(env *Env) *cobra.Command {
	var nodes []string
	cmd := &cobra.Command{
		Use: "check [--node NODE]… | FILE", Short: "check ssi.toml without applying it",
		Long: `check has every node check its ssi.toml, and lists what ssi reload would change.
A mistake is reported with its file, line and column. Requires root.

With FILE (- is stdin), it checks only the syntax and values of that file, and
needs neither root nor a cluster. If the node daemon is not running, it checks
this machine's file in that way.`,
		Example: `  ssi config check
  ssi config check new.toml`,
		Args: Args(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) > 0 && len(nodes) > 0:
				return Usagef("give either --node or a file")
			case len(args) > 0:
				return checkConfigFile(cmd, env, args[0])
			}
			s, err := Status(cmd.Context(), env)
			if err != nil && len(nodes) == 0 {
				fmt.Fprintf(env.Stderr, "Checking only this machine: %s\n", message(err))
				return checkConfigFile(cmd, env, config.Path)
			} else if err != nil {
				return err
			}
			all, err := checkConfigs(cmd.Context(), env, s, nodes)
			return reportConfigs(cmd, env, all, err)
		},
	}
	cmd.Flags().StringSliceVar(&nodes, "node", nil, "check only this `NODE`; may be repeated")
	cmd.Flags().Bool("json", false, "print the result as JSON")
	return Manual(cmd, "0 the configuration is valid\n1 it is invalid, or could not be checked\n2 usage error",
		"ssi-reload(1)", "ssi-doctor(1)")
}

func checkConfigFile(cmd *cobra.Command, env *Env, path string) error {
	result := &nodeConfig{File: path}
	text, err := readText(env, path, config.MaxFile)
	if err == nil {
		_, err = config.Parse(inputName(path), text)
	}
	if err != nil {
		result.Error = err.Error()
	}
	return reportConfigs(cmd, env, []*nodeConfig{result}, err)
}

func inputName(path string) string {
	if path == "-" {
		return "stdin"
	}
	return path
}

// readText reads a text file of at most limit bytes; - is stdin.
func readText(env *Env, path string, limit int) (string, error) {
	in := env.Stdin
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return "", err
		}
		defer f.Close()
		in = f
	}
	b, err := io.ReadAll(io.LimitReader(in, int64(limit)+1))
	if err != nil {
		return "", err
	} else if len(b) > limit {
		return "", fmt.Errorf("%s: longer than %d bytes", inputName(path), limit)
	}
	return config.Text(inputName(path), b)
}

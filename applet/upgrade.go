package applet

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"regexp"

	"github.com/spf13/cobra"

	"ssi/upgrade/release"
)

// upgradeKey is the public key that releases must be signed by, if it is there.
const upgradeKey = "/etc/ssi/upgrade.pub"

func newUpgrade(env *Env) *cobra.Command {
	source, r := release.Source{Client: &http.Client{}}, rollout{env: env}
	var nodes []string
	cmd := &cobra.Command{
		Use: "upgrade [--sha256 SUM] [--key FILE] [--node NODE…] [--drain] [-n] FILE|URL",
		Long: `upgrade replaces ssi on all nodes, one at a time, while their processes go on. It
takes the program itself, a .deb or a .tar.gz. Only root may, on any node.

With --key, or if there is ` + upgradeKey + `, FILE.minisig must be a
signature of that key. Else the checksum must be that of --sha256, of FILE.sha256,
or of SHA256SUMS beside it.

First all nodes get the program and try it with their ssi.toml. Then each starts
its roles from it, and if they work, its PID 1 follows. If they do not, the node
goes back by itself and the upgrade stops. Typed again, it goes on where it was.

The roles rexecd and iod are replaced when no process depends on them any more.`,
		Example: `  ssi upgrade ssi_1.3_amd64.deb
  ssi upgrade --node 3 --key ssi.pub https://example.org/ssi-1.3-linux-amd64.tar.gz`,
		Args: Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if cmd.Flags().Changed("sha256") && !regexp.MustCompile(`^[[:xdigit:]]{64}$`).MatchString(source.SHA256) {
				return Usagef("--sha256 has 64 hexadecimal digits, as sha256sum prints them")
			}
			if _, err := os.Lstat(upgradeKey); !errors.Is(err, fs.ErrNotExist) && source.Key == "" {
				source.Key = upgradeKey
			}
			if r.says = env.Stdout; cmd.Flags().Changed("json") {
				r.says = env.Stderr
			}
			if err := r.choose(cmd.Context(), nodes); err != nil {
				return err
			}
			m := startMeter(cmd, env, 0)
			source.Name, source.Progress = args[0], m
			r.program, err = source.Program(cmd.Context())
			if m.stop(); err != nil {
				return err
			}
			r.sum = fmt.Sprintf("%x", sha256.Sum256(r.program))
			err = r.run(cmd.Context())
			return errors.Join(err, output(cmd, env, r.nodes, func(io.Writer) {}))
		},
	}
	f := cmd.Flags()
	f.StringVar(&source.SHA256, "sha256", "", "the file must have this `SUM`")
	f.StringVar(&source.Key, "key", "", "it must be signed by the public key of minisign in `FILE`")
	f.StringSliceVar(&nodes, "node", nil, "upgrade only this `NODE`; may be repeated")
	f.BoolVar(&r.drain, "drain", false, "move the processes and services of each node to others first")
	f.BoolVarP(&r.dryRun, "dry-run", "n", false, "have the nodes try the program, and replace nothing")
	f.BoolVar(&r.force, "force", false, "though a voter is away, roles are behind, or daemons start slowly")
	f.Bool("json", false, "print what the nodes run in the end as JSON, and all else to stderr")
	return Manual(cmd, ExitPlain, "ssi-doctor(1)", "ssi-version(1)")
}

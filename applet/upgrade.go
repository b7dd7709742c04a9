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
		Long: `upgrade replaces ssi on all nodes, one at a time, while processes keep running. It
accepts an ssi binary, a .deb or a .tar.gz. Run it as root on any node.

With --key, or a key in ` + upgradeKey + `, FILE.minisig or --signature must be
a signature made with that key. Otherwise the file's checksum must match --sha256,
FILE.sha256, or SHA256SUMS in the same directory.

First, every node receives the binary and tests it with its ssi.toml. Each node
then restarts its daemons from the new binary and, if they work, upgrades PID 1.
If they fail, the node rolls back and the upgrade stops. Run the command again to
resume.

A busy rexecd or iod is replaced last. If that could disturb a process, it is
postponed; ssi doctor --cluster lists such daemons.`,
		Example: `  ssi upgrade ssi_1.3_amd64.deb
  ssi upgrade --node 3 --key ssi.pub https://example.org/ssi-1.3-linux-amd64.tar.gz`,
		Args: Args(1, 1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if cmd.Flags().Changed("sha256") && !regexp.MustCompile(`^[[:xdigit:]]{64}$`).MatchString(source.SHA256) {
				return Usagef("--sha256 must be 64 hexadecimal digits, as sha256sum prints them")
			}
			if _, err := os.Lstat(upgradeKey); !errors.Is(err, fs.ErrNotExist) && source.Key == "" {
				source.Key = upgradeKey
			}
			if source.Signature != "" && source.Key == "" {
				return Usagef("--signature needs a public key: use --key, or install %s", upgradeKey)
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
	f.StringVar(&source.SHA256, "sha256", "", "expected SHA-256 `SUM` of the file")
	f.StringVar(&source.Key, "key", "", "verify the signature with the minisign public key in `FILE`")
	f.StringVar(&source.Signature, "signature", "", "read the signature from this `FILE` or URL")
	f.StringSliceVar(&nodes, "node", nil, "upgrade only this `NODE`; may be repeated")
	f.BoolVar(&r.drain, "drain", false, "move the processes and services of each node to others first")
	f.BoolVarP(&r.dryRun, "dry-run", "n", false, "test the binary on the nodes without installing it")
	f.BoolVar(&r.force, "force", false, "proceed even if a voter is down, or daemons are outdated or slow to start")
	f.Bool("json", false, "print the final versions as JSON, and other output to stderr")
	return Manual(cmd, ExitPlain, "ssi-doctor(1)", "ssi-version(1)")
}

package lab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"

	"github.com/spf13/cobra"

	"ssi/applet"
)

const debianPackages = "systemd-sysv,dbus,libpam-systemd,cron,procps,psmisc,iproute2,less"

func (c *commands) debian() *cobra.Command {
	var release string
	cmd := manual(&cobra.Command{
		Use:   "debian [--release NAME] DIR [PACKAGE…]",
		Short: "build a small Debian for --root and --services",
		Long: `debian downloads a small Debian with systemd and the given packages, and installs
it in DIR, which must be new or empty. It needs mmdebstrap(1). Nodes cannot reach
the Internet, so name all the packages that you want to try.`,
		Example: `  ssi lab debian /var/tmp/debian nginx redis-server
  ssi lab run --root /var/tmp/debian --cfs --services --profile lan`,
		Args: applet.Args(1, -1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := precheck(); err != nil {
				return plain(err)
			}
			dir := args[0]
			if entries, err := os.ReadDir(dir); len(entries) > 0 {
				return fmt.Errorf("%s is not empty", dir)
			} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			build := exec.CommandContext(cmd.Context(), "mmdebstrap", "--variant=minbase", "--format=directory",
				"--include="+strings.Join(append([]string{debianPackages}, args[1:]...), ","), "--", release, dir)
			build.Stdout, build.Stderr = c.env.Err, c.env.Err
			if err := build.Run(); errors.Is(err, exec.ErrNotFound) {
				return errors.New("mmdebstrap is missing: run `apt install mmdebstrap`")
			} else if err != nil {
				return fmt.Errorf("mmdebstrap: %w; remove %s before you try again", err, dir)
			}
			_, err := fmt.Fprintf(c.env.Out, "next: `ssi lab run --root %s --cfs --services --profile lan`\n", dir)
			return err
		},
	}, applet.ExitPlain)
	cmd.Flags().StringVar(&release, "release", "bookworm", "`NAME` of the Debian release")
	return cmd
}

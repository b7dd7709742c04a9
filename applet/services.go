package applet

import (
	"errors"
	"os"
	"os/exec"
	"syscall"

	"github.com/spf13/cobra"

	"ssi/init/world"
	"ssi/internal/api"
)

func newServices(*Env) *cobra.Command {
	var start bool
	cmd := &cobra.Command{
		Use: "services [COMMAND [ARGUMENT…]]",
		Long: `services runs a command in the namespace of this node's services, which the
distribution's systemd manages if "services = true" is set in [machine] of
ssi.toml. Like the services, the command sees only this node's processes. Without
a command, it lists the services. Requires root.`,
		Example: `  ssi services
  onnode 2 ssi services pgrep nginx
  ssi services --start`,
		Args: Args(0, -1),
		RunE: func(_ *cobra.Command, args []string) error {
			if start && len(args) > 0 {
				return Usagef("--start takes no command")
			}
			if start {
				return world.Resume()
			}
			if len(args) == 0 {
				args = []string{"systemctl", "list-units", "--type=service", "--no-pager"}
			}
			if err := os.Setenv(api.LocalUnitsEnv, "1"); err != nil {
				return err
			}
			err := world.Execute(args)
			if exit := new(exec.ExitError); errors.As(err, &exit) {
				return StatusError(exitStatus(exit))
			}
			if errors.Is(err, exec.ErrNotFound) {
				status, err := notReplaced(args[0], err)
				return &failed{status: status, err: err}
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&start, "start", false, "start systemd again after it has crashed too often")
	cmd.Flags().SetInterspersed(false)
	return Manual(cmd, "N the program's own exit status\n128+S the program was killed by signal S\n"+
		"1 no services run here; stderr says why\n127 the program was not found\n2 usage error",
		"onnode(1)", "ssi-status(1)")
}

// exitStatus is what a shell would show.
func exitStatus(e *exec.ExitError) int {
	if ws, ok := e.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		return 128 + int(ws.Signal())
	}
	return e.ExitCode()
}

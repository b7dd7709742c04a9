package applet

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/api"
	"ssi/vproc/loadlist"
)

// shellTime is how long bash-ll waits for the daemon. One that starts anew finds it by itself.
const shellTime = 2 * time.Second

func newBashLL(env *Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "bash-ll [ARGUMENT…]",
		Long: `bash-ll runs bash with load levelling for every program that it starts, as if the
program were listed in /cluster/etc/loadlevellist. A program starts on or migrates
to another node if that node has a free CPU and this one does not. Arguments are
passed to bash. "ulimit -Sx unlimited" turns levelling off for a shell and the
programs that it starts later.`,
		Example: `  bash-ll
  bash-ll -c 'make -j8'`,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 && (args[0] == "--help" || args[0] == "-h") {
				return cmd.Help()
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), shellTime)
			defer cancel()
			err := loadlist.MarkShell()
			if err == nil {
				_, err = Call[struct{}](ctx, env, api.ProcessShell, struct{}{})
			}
			if err != nil { // it may be somebody's login shell
				fmt.Fprintf(env.Stderr, "bash-ll: programs can start only on this node: %v\n", err)
			}
			name := "bash"
			if strings.HasPrefix(env.Args[0], "-") {
				name = "-bash"
			}
			status, err := notReplaced("bash", env.Replace("bash", append([]string{name}, args...), os.Environ()))
			return &failed{status: status, err: err}
		},
	}
	return Manual(cmd, "N the exit status of bash\n126 bash could not be run\n"+
		"127 bash was not found", "loadlevel(1)", "loads(1)")
}

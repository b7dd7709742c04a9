package applet

import (
	"errors"
	"io"
	"os/exec"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"ssi/internal/api"
	"ssi/internal/errno"
)

// Machines that have a root of their own each have unit files of their own, too: what one of them is told about a
// service, all are told.

const here = "here"

func hereFlag(cmd *cobra.Command) {
	cmd.Flags().Bool(here, false, "apply to this node only, if each machine has its own root")
}

func onlyHere(cmd *cobra.Command) bool { return cmd.Flags().Lookup(here).Changed }

// notThere passes over that a service, or its program, is not installed on a node that another one has told about it.
func notThere(cmd *cobra.Command, err error) error {
	if onlyHere(cmd) && (errno.Is(err, errno.NotFound) || errors.Is(err, exec.ErrNotFound)) {
		return nil
	}
	return err
}

// alsoThere repeats a command on the other nodes with a root of their own, if this one has one. done says that there
// is no more to do here: another node waits for the end.
func alsoThere(cmd *cobra.Command, env *Env, s *api.ServiceState, args []string) (done bool, err error) {
	if onlyHere(cmd) {
		return true, nil
	}
	status, err := Status(cmd.Context(), env)
	if err != nil {
		return false, err
	}
	if _, own := s.Own[status.Self]; !own {
		return false, nil
	}
	others := slices.DeleteFunc(upNodes(status), func(n api.NodeInfo) bool {
		_, own := s.Own[n.Node]
		return !own || n.Node == status.Self
	})
	argv := []string{"ssi", "service", cmd.Name(), "--" + here}
	cmd.Flags().Visit(func(f *pflag.Flag) { argv = append(argv, "--"+f.Name+"="+f.Value.String()) })
	argv = append(append(argv, "--"), args...)
	ends := runOn(cmd.Context(), env, "service", others, argv, func(int) io.WriteCloser { return new(closer) })
	return false, reportEnds(env, "service", ends)
}

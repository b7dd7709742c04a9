package applet

import (
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"ssi/cfs"
)

func newMkLocalFile(*Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "mklocalfile FILE...",
		Long: `mklocalfile makes files or directories in the shared root node-local. Each node,
including nodes that join later, starts with a copy of the current contents.
The path becomes a link to ` + cfs.OwnDir + `,
where each node sees its own copy. The copies of node 2 are in /cluster/node2.
Some paths are node-local by default: /var/tmp, /etc/hostname, /etc/machine-id …
With /tmp as FILE, each node has an empty /tmp of its own from its next boot.

mkglobalfile reverses the change. Requires root.`,
		Example: `  mklocalfile /etc/fancontrol
  mklocalfile /var/lib/docker`,
		Args: Args(1, -1),
		RunE: eachFile(cfs.MakeLocal),
	}
	return Manual(cmd, ExitPlain, "mkglobalfile(1)", "ssi-mounts(1)")
}

func newMkGlobalFile(*Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "mkglobalfile FILE...",
		Long: `mkglobalfile reverses mklocalfile, so that all nodes share the files or
directories again. This node's copy is kept, and the other copies are removed.
With /tmp as FILE, the nodes of a CFS root share /tmp from their next boot.
Requires root.`,
		Example: `  mkglobalfile /etc/fancontrol
  mkglobalfile /tmp
  onnode 2 mkglobalfile /etc/fancontrol`,
		Args: Args(1, -1),
		RunE: eachFile(cfs.MakeGlobal),
	}
	return Manual(cmd, ExitPlain, "mklocalfile(1)", "onnode(1)")
}

// eachFile does something with each file that is named, until that fails.
func eachFile(do func(path string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, files []string) error {
		for _, f := range files {
			path, err := filepath.Abs(f)
			if err == nil {
				err = do(path)
			}
			if err != nil {
				return err
			}
			if path == cfs.TmpDir {
				fmt.Fprintln(cmd.OutOrStdout(), "The change to /tmp applies to each node from its next boot.")
			}
		}
		return nil
	}
}
